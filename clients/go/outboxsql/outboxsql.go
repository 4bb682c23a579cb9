// Package outboxsql connects package outbox to database/sql, with pgx's stdlib or lib/pq.
//
// A handler gets a [*sql.Tx]. It must not call Commit, because a *sql.Tx cannot go on after that: the call fails
// the attempt, as Rollback does. The transaction belongs to a guard around your database, so its Stmt refuses a
// statement that was prepared on your [*sql.DB]. Prepare it on the transaction instead. For GORM, see [ForGORM].
//
// Handlers use the connections of the pool, and each running queue keeps one more of them.
// With lib/pq, a worker only polls, unless it gets an [outbox.Options.Listener].
package outboxsql

import (
	"context"
	"database/sql"
	"reflect"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/internal/driver"
	"pgoutbox.invalid/outbox/v2/internal/producer"
)

// mostWrappers ends the search of TxOf in a value that contains itself.
const mostWrappers = 10

// New returns the driver for [outbox.NewQueue].
func New(db *sql.DB) outbox.Driver[*sql.Tx] {
	return poolDriver{db}
}

// Enqueue adds an event to the transaction, and returns its id. The event is published if the transaction commits.
// A handler must pass its own transaction.
//
// With bun, pass tx.Tx. With GORM, pass TxOf(tx.Statement.ConnPool).
func Enqueue(ctx context.Context, tx *sql.Tx, event outbox.Outgoing) (id string, err error) {
	return transaction(ctx, tx).Enqueue(ctx, event)
}

// EnqueueMany is like [Enqueue] for several events, in one round trip. It adds all of them in order, or none.
func EnqueueMany(ctx context.Context, tx *sql.Tx, events []outbox.Outgoing) (ids []string, err error) {
	return transaction(ctx, tx).EnqueueMany(ctx, events)
}

// TxOf returns the transaction of a handle that is a [*sql.Tx], or has one in a field named Tx, as those of GORM,
// bun and sqlx do. For any other handle it returns nil, which [Enqueue] refuses with [outbox.ErrNoTransaction].
func TxOf(handle any) *sql.Tx {
	for range mostWrappers {
		if tx, ok := handle.(*sql.Tx); ok {
			return tx
		}
		wrapper := reflect.Indirect(reflect.ValueOf(handle))
		if wrapper.Kind() != reflect.Struct {
			break
		}
		field, ok := wrapper.Type().FieldByName("Tx")
		if !ok {
			break
		}
		inner, err := wrapper.FieldByIndexErr(field.Index)
		if err != nil || !inner.CanInterface() {
			break
		}
		handle = inner.Interface()
	}
	return nil
}

func transaction(ctx context.Context, tx *sql.Tx) producer.Transaction {
	return producer.Transaction{
		Handle:   tx,
		IsBehind: func(seal *driver.Seal) bool { return seal.Handle == tx },
		Query: func(query string, args []any) (value string, err error) {
			err = tx.QueryRowContext(ctx, query, args...).Scan(&value)
			return value, err
		},
	}
}
