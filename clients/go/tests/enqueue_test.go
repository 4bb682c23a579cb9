package tests

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"go.opentelemetry.io/otel/trace"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"
	"pgoutbox.invalid/outbox/v2/outboxtest"
)

func order(eventType string, payload any) outbox.Outgoing {
	return outbox.Outgoing{AggregateType: "order", AggregateID: "42", Type: eventType, Payload: payload}
}

func TestEventsArriveUnchanged(t *testing.T) {
	forEach(t, allClients, func(t *testing.T, f *fixture, c client) {
		at := time.Date(2100, 1, 2, 3, 4, 5, 6000, time.UTC)
		plain := outbox.Outgoing{AggregateType: "order", AggregateID: "NULL", Type: "placed", OccurredAt: at}
		plain.Payload = json.RawMessage(`null`)
		full := outbox.Outgoing{
			AggregateType: "order", AggregateID: `{é, "$1" \ ?'}`, Type: "placed", Subject: "outbox.x", Priority: -5,
			Payload: json.RawMessage(`{"n": 9007199254740993, "text": "? $1 ' \\ \" é 😀 {,}"}`),
			Headers: map[string]string{"a": `b "c"`}, ContentType: "application/x+json", DataSchema: "urn:x",
			OccurredAt: at, NotBefore: at, AggregateVersion: new(int64(0)),
		}
		binary := plain
		binary.Payload, binary.Data = nil, []byte{0, 0xff, '\\', '\''}
		want := []outbox.Outgoing{plain, full, binary, plain, full, plain}

		tx := c.begin()
		for i := range 3 {
			id, err := tx.enqueue(t.Context(), want[i])
			check(t, err)
			want[i].ID = id
		}
		ids, err := tx.enqueueMany(t.Context(), want[3:])
		check(t, err)
		for i, id := range ids {
			want[3+i].ID = id
		}
		got, err := outboxtest.Enqueued(t.Context(), tx.handle)
		check(t, err)
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got\n%+v\nwant\n%+v", got, want)
		}
	})
}

func TestBadEventsLeaveTheTransactionUsable(t *testing.T) {
	changed := func(change func(*outbox.Outgoing)) outbox.Outgoing {
		e := order("placed", nil)
		change(&e)
		return e
	}
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		tx := c.begin()
		for want, events := range map[error][]outbox.Outgoing{
			outbox.ErrPayload: {order("placed", []byte(`{"a": 1}`)), order("placed", func() {})},
			outbox.ErrInvalid: {
				{},
				order("a\x00", nil),
				changed(func(e *outbox.Outgoing) { e.ID = "42" }),
				changed(func(e *outbox.Outgoing) { e.AcceptDuplicate = true }),
				changed(func(e *outbox.Outgoing) { e.Headers = map[string]string{"a": "\xff"} }),
				changed(func(e *outbox.Outgoing) { e.Payload, e.Data = 1, []byte("1") }),
			},
		} {
			for _, e := range events {
				_, err := tx.enqueue(t.Context(), e)
				_, manyErr := tx.enqueueMany(t.Context(), []outbox.Outgoing{order("placed", nil), e})
				if !errors.Is(err, want) || !errors.Is(manyErr, want) {
					t.Errorf("%+v: got %v and %v", e, err, manyErr)
				}
			}
		}
		_, err := tx.enqueueMany(t.Context(), nil)
		check(t, err)
		events, err := outboxtest.Enqueued(t.Context(), tx.handle)
		check(t, err)
		equal(t, "events", len(events), 0)

		var server interface{ SQLState() string }
		_, err = tx.enqueue(t.Context(), changed(func(e *outbox.Outgoing) { e.Subject = "a.*" }))
		equal(t, "the server's error can be told", errors.As(err, &server), true)
	})
}

func TestADuplicateAddsNoEventAndTheTraceIsPassedOn(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		span := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1}, SpanID: trace.SpanID{2}})
		ctx, tx, e := trace.ContextWithSpanContext(t.Context(), span), c.begin(), order("placed", nil)
		e.ID, e.AcceptDuplicate, e.Headers = outbox.Message{}.DeriveID(f.name), true, map[string]string{}
		for range 2 {
			_, err := tx.enqueueMany(ctx, []outbox.Outgoing{e, order("paid", nil)})
			check(t, err)
		}
		events, err := outboxtest.Enqueued(ctx, tx.handle)
		check(t, err)
		equal(t, "events", len(events), 3)
		equal(t, "trace", events[0].Headers["traceparent"], fmt.Sprintf("00-%s-%s-00", span.TraceID(), span.SpanID()))
		equal(t, "the caller's headers", len(e.Headers), 0)
	})
}

func TestHandleRunsInASavepoint(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		q := c.newQueue("none", outbox.Options{}, func(ctx context.Context, tx transaction, e event) error {
			if _, err := tx.enqueue(ctx, order("issued", e.Payload)); err != nil || e.Payload == "snooze" {
				return errors.Join(err, outbox.Snooze(time.Hour))
			}
			if text, ok := e.Payload.(string); ok {
				_ = tx.exec(ctx, text)
			}
			return nil
		})
		tx := c.begin()
		handle := func(e outbox.Outgoing) error { return q.handleInTest(t.Context(), tx, e) }
		check(t, handle(order("run", 9007199254740993)))
		equal(t, "a snooze", errors.As(handle(order("run", "snooze")), new(*outbox.SnoozeError)), true)
		equal(t, "a commit", errors.Is(handle(order("run", "COMMIT")), outbox.ErrRefused), true)
		equal(t, "an ignored SQL error", handle(order("run", "SELECT 1 / 0")) != nil, true)
		equal(t, "another type", errors.Is(handle(order("other", nil)), outbox.ErrNoHandler), true)
		events, err := outboxtest.Enqueued(t.Context(), tx.handle)
		check(t, err)
		equal(t, "events", len(events), 1)
		equal(t, "payload", fmt.Sprintf("%s", events[0].Payload), "9007199254740993")
	})
}

func TestTypedHandlersGetTheirMessagesInOrder(t *testing.T) {
	type total struct{ Cents int }
	forEach(t, []string{"pgx"}, func(t *testing.T, f *fixture, c client) {
		var calls []string
		refunded := outbox.Kind[total]{AggregateType: "order", Type: "refunded"}
		q := outbox.NewQueue("none", outboxpgx.New(nil), outbox.Options{})
		outbox.OnBatch(q, "placed", func(_ context.Context, _ pgx.Tx, events []outbox.Event[total]) error {
			calls = append(calls, fmt.Sprint(len(events), " from ", events[0].Payload.Cents))
			return nil
		}, outbox.OrType("paid"))
		outbox.OnBatch(q, "refunded", func(_ context.Context, _ pgx.Tx, events []outbox.Event[total]) error {
			for _, e := range events {
				calls = append(calls, fmt.Sprint("refund ", e.Payload.Cents))
			}
			return nil
		}, outbox.OfAggregate("order"))
		tx := c.begin().handle.(pgx.Tx)
		check(t, outboxtest.Handle(t.Context(), q, tx, order("placed", total{1}), order("paid", total{2}),
			refunded.New("42", total{3}), refunded.New("42", total{4}), order("placed", total{5})))
		for _, payload := range []any{nil, map[string]int{"total": 1}} {
			err := outboxtest.Handle(t.Context(), q, tx, order("placed", payload))
			equal(t, fmt.Sprint(payload, " is refused"), errors.Is(err, outbox.ErrPayload), true)
		}
		equal(t, "calls", fmt.Sprintf("%q", calls), `["2 from 1" "refund 3" "refund 4" "1 from 5"]`)
	})
}
