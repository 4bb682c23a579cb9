package outbox

import (
	"context"
	"crypto/md5"
	"fmt"
	"strconv"
	"time"

	"pgoutbox.invalid/outbox/v2/internal/codec"
	"pgoutbox.invalid/outbox/v2/internal/core"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// Outgoing is an event to enqueue. It needs AggregateType, AggregateID and Type.
type Outgoing struct {
	// The events of one aggregate are delivered in order.
	AggregateType string
	AggregateID   string
	Type          string

	// Payload is encoded with encoding/json. Pass a json.RawMessage for JSON that you have already.
	// What would not arrive as it is gets [ErrPayload]: a []byte, NaN, invalid UTF-8, or a struct whose fields are
	// all unexported.
	Payload any
	// Data is a body that arrives byte for byte, in place of Payload. EnqueueMany does not accept it.
	Data []byte

	// Headers become NATS headers. The context's trace is added, unless they name one.
	Headers map[string]string

	// ID is a UUID. The default is a new one. See [Message.DeriveID].
	ID string
	// AcceptDuplicate makes the call succeed without a new event if the ID exists.
	AcceptDuplicate bool

	Subject          string    // replaces the default NATS subject
	ContentType      string    // the body's media type
	DataSchema       string    // the absolute URI of the payload's schema
	OccurredAt       time.Time // The default is now.
	NotBefore        time.Time // holds the event back, and the later ones of its aggregate
	Priority         int32     // A higher one goes before the events of other aggregates.
	AggregateVersion *int64    // your own version number of the aggregate
}

// Kind ties an event type to its payload's type, so that producers and handlers cannot disagree. See [OnKind].
type Kind[T any] struct {
	AggregateType string
	Type          string
}

// New returns an event of this kind.
func (k Kind[T]) New(aggregateID string, payload T) Outgoing {
	return Outgoing{AggregateType: k.AggregateType, AggregateID: aggregateID, Type: k.Type, Payload: payload}
}

// Message is an event as a queue has received it. What a foreign publisher has left out is empty.
type Message struct {
	ID               string // a UUID. Pass it to other services as the idempotency key.
	Type             string
	AggregateType    string
	AggregateID      string
	AggregateVersion *int64
	Subject          string
	Attempt          int               // 1 for the first
	Headers          map[string]string // They include the attributes of a structured CloudEvent.
	Data             []byte            // the body, or the data of a structured CloudEvent
}

// DeriveID returns an id for an event that this message's handler enqueues. It is the same each time the message
// is handled, so with [Outgoing.AcceptDuplicate], not even a restore repeats that event.
//
// The label should name the queue and the new event. In SQL, the id is md5(label || ' ' || event_id)::uuid.
func (m Message) DeriveID(label string) string {
	return core.FormatUUID(md5.Sum([]byte(label + " " + m.ID)))
}

// Event is a message with its decoded payload. Each call of a handler gets a fresh one.
//
// The payload is read with encoding/json, and a number in an any becomes a json.Number. The attempt fails with
// [ErrPayload] if the payload does not fit, or names no field of a struct. A T of []byte gets the body as it is.
type Event[T any] struct {
	Message
	Payload T
}

// Outside returns a context with which a handler may enqueue in another transaction than its own.
// Such an event outlasts the handler's rollback, so a retry repeats it.
func Outside(ctx context.Context) context.Context {
	if ctx == nil {
		return nil
	}
	return driver.WithSeal(ctx, nil)
}

func parseMessage(row core.Message) (Message, error) {
	m := Message{
		ID: row.ID, Type: row.Type, AggregateType: row.AggregateType, AggregateID: row.AggregateID,
		Subject: row.Subject, Attempt: row.Attempt,
	}
	if version, err := strconv.ParseInt(row.AggregateVersion, 10, 64); err == nil {
		m.AggregateVersion = &version
	}
	var err error
	if m.Headers, m.Data, err = codec.Open(row); err != nil {
		return m, fmt.Errorf("event %s: %w", m.ID, err)
	}
	return m, nil
}
