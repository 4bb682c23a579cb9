// Package outboxtest tests producers and handlers inside a test's transaction. It needs a database with outbox,
// but no NATS, no worker and no queue there. Each tx is a pgx.Tx or a *sql.Tx.
package outboxtest

import (
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/internal/core"
	"pgoutbox.invalid/outbox/v2/internal/producer"
)

// Handle runs the queue's hooks and handlers for the events, as one first attempt in a savepoint of tx.
// It returns their error, such as an [*outbox.SnoozeError], and has then rolled their writes back.
//
// Payloads are encoded and decoded, and the transaction is guarded, as in a worker. A handler's panic is not
// caught, and only ctx limits its time. The queue's driver may have a nil pool.
func Handle[Tx any](ctx context.Context, q *outbox.Queue[Tx], tx Tx, events ...outbox.Outgoing) (err error) {
	if err := producer.Check(ctx, tx); err != nil {
		return err
	}
	messages := make([]core.Message, len(events))
	for i, e := range events {
		if e.ID == "" {
			e.ID = newID()
		}
		if messages[i], err = producer.Message(ctx, e); err != nil {
			return err
		}
	}
	const release = "RELEASE SAVEPOINT outboxtest"
	if err := exec(ctx, tx, "SAVEPOINT outboxtest"); err != nil {
		return err
	}
	if err = core.HandleInTest(ctx, q, tx, messages); err == nil {
		// This fails if the handler has ignored an SQL error.
		err = exec(ctx, tx, release)
	}
	if err == nil {
		return nil
	}
	if failure := exec(context.WithoutCancel(ctx), tx, "ROLLBACK TO SAVEPOINT outboxtest; "+release); failure != nil {
		return errors.Join(err, failure)
	}
	return err
}

func newID() string {
	var id [16]byte
	_, _ = rand.Read(id[:]) // It never fails.
	return core.FormatUUID(id)
}

const enqueuedEvents = `
SELECT coalesce(json_agg(json_build_object(
	'ID', event_id, 'Type', event_type, 'AggregateType', aggregate_type, 'AggregateID', aggregate_id,
	'AggregateVersion', aggregate_version, 'Subject', subject, 'Headers', headers, 'Priority', priority,
	'ContentType', content_type, 'DataSchema', dataschema, 'JSON', payload::text,
	'Data', encode(coalesce(payload_bytes, convert_to(payload_text, 'UTF8')), 'base64'),
	'OccurredAt', occurred_at, 'NotBefore', not_before) ORDER BY position), '[]')::text
FROM outbox.enqueued_events()`

// Enqueued returns the events that the transaction has enqueued, in order. Each Payload is a [json.RawMessage],
// unless the event has Data, so the events can go straight to [Handle]. The role needs outbox.grant_reader().
func Enqueued(ctx context.Context, tx any) ([]outbox.Outgoing, error) {
	if err := producer.Check(ctx, tx); err != nil {
		return nil, err
	}
	text, err := query(ctx, tx, enqueuedEvents)
	if core.SQLState(err) == core.InsufficientPrivilege {
		return nil, fmt.Errorf("outbox: a test's role needs outbox.grant_reader() to list its events: %w", err)
	} else if err != nil {
		return nil, err
	}
	var rows []struct {
		outbox.Outgoing
		JSON string
	}
	if err := json.Unmarshal([]byte(text), &rows); err != nil {
		return nil, fmt.Errorf("outbox: cannot read the enqueued events: %w", err)
	}
	events := make([]outbox.Outgoing, len(rows))
	for i, row := range rows {
		events[i] = row.Outgoing
		events[i].OccurredAt, events[i].NotBefore = row.OccurredAt.In(time.UTC), row.NotBefore.In(time.UTC)
		if row.JSON != "" {
			events[i].Payload = json.RawMessage(row.JSON)
		}
	}
	return events, nil
}

func exec(ctx context.Context, tx any, statement string) (err error) {
	switch tx := tx.(type) {
	case pgx.Tx:
		_, err = tx.Exec(ctx, statement)
	case *sql.Tx:
		_, err = tx.ExecContext(ctx, statement)
	default:
		err = notTransaction(tx)
	}
	return err
}

func query(ctx context.Context, tx any, statement string) (value string, err error) {
	switch tx := tx.(type) {
	case pgx.Tx:
		err = tx.QueryRow(ctx, statement).Scan(&value)
	case *sql.Tx:
		err = tx.QueryRowContext(ctx, statement).Scan(&value)
	default:
		err = notTransaction(tx)
	}
	return value, err
}

func notTransaction(tx any) error {
	return fmt.Errorf("%w: %T is neither a pgx.Tx nor a *sql.Tx", outbox.ErrNoTransaction, tx)
}
