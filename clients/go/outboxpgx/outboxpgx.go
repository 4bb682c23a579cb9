// Package outboxpgx connects package outbox to pgx 5, in each of its query modes.
//
// A handler gets a [pgx.Tx], with savepoints, batches and COPY. Its Commit does nothing, and neither does a Rollback
// right after that. Any other Rollback fails the attempt. The worker cannot guard what goes through its Conn or
// LargeObjects, so it closes the connection after an attempt that calls one of them.
//
// Handlers use the connections of the pool. Each running queue opens one more like them, outside the pool.
package outboxpgx

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/internal/driver"
	"pgoutbox.invalid/outbox/v2/internal/pgxconn"
	"pgoutbox.invalid/outbox/v2/internal/producer"
)

// New returns the driver for [outbox.NewQueue].
func New(pool *pgxpool.Pool) outbox.Driver[pgx.Tx] {
	return poolDriver{pool}
}

// NewListener returns an [outbox.Options.Listener] that connects with this URL or DSN, which must lead past any
// pooler. It also serves a queue of outboxsql. [outbox.Queue.Run] reports a string that cannot be parsed.
func NewListener(connString string) outbox.Listener {
	// The pool's parser also accepts the pool's own settings.
	config, err := pgxpool.ParseConfig(connString)
	if err != nil {
		return &pgxconn.Source{Err: fmt.Errorf("%w: the listener's address: %w", outbox.ErrInvalid, err)}
	}
	return &pgxconn.Source{Config: config.ConnConfig}
}

// Enqueue adds an event to the transaction, and returns its id. The event is published if the transaction commits.
// A handler must pass its own transaction, or a savepoint of it.
func Enqueue(ctx context.Context, tx pgx.Tx, event outbox.Outgoing) (id string, err error) {
	return transaction(ctx, tx).Enqueue(ctx, event)
}

// EnqueueMany is like [Enqueue] for several events, in one round trip. It adds all of them in order, or none.
func EnqueueMany(ctx context.Context, tx pgx.Tx, events []outbox.Outgoing) (ids []string, err error) {
	return transaction(ctx, tx).EnqueueMany(ctx, events)
}

func transaction(ctx context.Context, tx pgx.Tx) producer.Transaction {
	return producer.Transaction{
		Handle:   tx,
		IsBehind: func(seal *driver.Seal) bool { return sealOf(ctx, tx) == seal },
		Query: func(sql string, args []any) (value string, err error) {
			err = tx.QueryRow(ctx, sql, args...).Scan(&value)
			return value, err
		},
	}
}
