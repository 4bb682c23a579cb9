// Package producer writes the calls that enqueue events.
//
// All parameters are strings, which the server converts. No other type means the same in all of pgx's modes and
// in lib/pq.
package producer

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/internal/codec"
	"pgoutbox.invalid/outbox/v2/internal/core"
)

var uuid = regexp.MustCompile(`^[[:xdigit:]]{8}(-?[[:xdigit:]]{4}){3}-?[[:xdigit:]]{12}$`)

// argument is one of outbox.enqueue(). An empty value leaves it to its default.
type argument struct {
	name    string
	sqlType string
	value   string
}

// Message returns what a queue would have for the event. It has only the event's own id and headers.
func Message(ctx context.Context, e outbox.Outgoing) (core.Message, error) {
	m := core.Message{
		ID: e.ID, Type: e.Type, AggregateType: e.AggregateType, AggregateID: e.AggregateID, Subject: e.Subject,
		Attempt: 1, Hex: fmt.Sprintf("%x", e.Data),
	}
	if e.AggregateVersion != nil {
		m.AggregateVersion = strconv.FormatInt(*e.AggregateVersion, 10)
	}
	if err := check(e); err != nil {
		return m, err
	}
	if headers := withTrace(ctx, e.Headers); len(headers) > 0 {
		encoded, _ := json.Marshal(headers) // Strings cannot fail.
		m.Headers = string(encoded)
	}
	var err error
	if e.Data == nil {
		m.JSON, err = codec.Encode(e.Payload)
	}
	return m, err
}

func check(e outbox.Outgoing) error {
	texts := []string{e.AggregateType, e.AggregateID, e.Type, e.Subject, e.ContentType, e.DataSchema}
	for name, value := range e.Headers {
		texts = append(texts, name, value)
	}
	for _, text := range texts {
		if !core.IsText(text) {
			return fmt.Errorf("%w: %q has a NUL or invalid UTF-8", core.ErrInvalid, text)
		}
	}
	switch {
	case e.AggregateType == "" || e.AggregateID == "" || e.Type == "":
		return fmt.Errorf("%w: an event needs AggregateType, AggregateID and Type", core.ErrInvalid)
	case e.ID != "" && !uuid.MatchString(e.ID):
		return fmt.Errorf("%w: the ID %q is no UUID", core.ErrInvalid, e.ID)
	case e.AcceptDuplicate && e.ID == "":
		return fmt.Errorf("%w: AcceptDuplicate needs an ID", core.ErrInvalid)
	case e.Data != nil && e.Payload != nil:
		return fmt.Errorf("%w: an event can have Payload or Data, but not both", core.ErrInvalid)
	}
	return nil
}

// withTrace adds the context's trace to a copy of the headers, unless they name one.
func withTrace(ctx context.Context, headers map[string]string) map[string]string {
	if !trace.SpanContextFromContext(ctx).IsValid() {
		return headers
	}
	for name := range headers {
		if strings.EqualFold(name, "traceparent") || strings.EqualFold(name, "tracestate") {
			return headers
		}
	}
	traced := propagation.MapCarrier{}
	maps.Copy(traced, headers)
	propagation.TraceContext{}.Inject(ctx, traced)
	return traced
}

// argumentsOf returns the same names in the same order for every event.
func argumentsOf(ctx context.Context, e outbox.Outgoing) ([]argument, error) {
	m, err := Message(ctx, e)
	payload := argument{"payload", "jsonb", m.JSON}
	if e.Data != nil {
		payload = argument{"payload", "bytea", `\x` + m.Hex}
	}
	priority := ""
	if e.Priority != 0 {
		priority = strconv.Itoa(int(e.Priority))
	}
	return []argument{
		{"aggregate_type", "text", e.AggregateType},
		{"aggregate_id", "text", e.AggregateID},
		{"event_type", "text", e.Type},
		payload,
		{"headers", "jsonb", m.Headers},
		{"subject", "text", e.Subject},
		{"event_id", "uuid", e.ID},
		{"occurred_at", "timestamptz", timestamp(e.OccurredAt)},
		{"priority", "integer", priority},
		{"not_before", "timestamptz", timestamp(e.NotBefore)},
		{"content_type", "text", e.ContentType},
		{"dataschema", "text", e.DataSchema},
		{"aggregate_version", "bigint", m.AggregateVersion},
	}, err
}

func timestamp(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339Nano)
}
