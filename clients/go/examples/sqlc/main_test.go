package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"

	"examples/internal/fixture"
	"examples/sqlc/shop"
)

func newQueue(t *testing.T, db *fixture.Shop) (*outbox.Queue[pgx.Tx], *pgxpool.Pool) {
	t.Helper()
	pool, err := pgxpool.New(t.Context(), db.URL)
	fixture.Check(t, err)
	t.Cleanup(pool.Close)
	return outbox.NewQueue(fixture.Queue, outboxpgx.New(pool), outbox.Options{}), pool
}

func TestBatchesAndCopyCommitOnlyWithTheAttempt(t *testing.T) {
	db := fixture.New(t)
	queue, pool := newQueue(t, db)
	queries := shop.New(pool)

	outbox.OnKind(queue, orderPlaced, func(ctx context.Context, tx pgx.Tx, e outbox.Event[Placed]) error {
		id, inTx := e.Payload.ID, queries.WithTx(tx)

		_, err := inTx.CopyInvoices(ctx, []shop.CopyInvoicesParams{{OrderID: id, Total: "1"}, {OrderID: id, Total: "2"}})
		batch := inTx.CreateInvoices(ctx, []shop.CreateInvoicesParams{{OrderID: id, Total: "3"}, {OrderID: id, Total: "4"}})
		batch.Exec(func(_ int, ofRow error) { err = errors.Join(err, ofRow) })
		if err == nil && e.Attempt == 1 {
			return outbox.RetryAfter(time.Millisecond, errors.New("a planned failure"))
		}
		return err
	})
	db.Handle(3, queue.Run)

	db.Expect("SELECT string_agg(total::text, '' ORDER BY order_id, id) FROM invoices", "123412341234")
}

func TestABatchThatFailsUnreadFailsTheAttempt(t *testing.T) {
	db := fixture.New(t)
	queue, pool := newQueue(t, db)
	queries := shop.New(pool)

	outbox.OnKind(queue, orderPlaced, func(ctx context.Context, tx pgx.Tx, e outbox.Event[Placed]) error {
		rows := []shop.CreateInvoicesParams{{OrderID: 1, Total: "1"}, {OrderID: 1, Total: "2"}}
		if e.Attempt == 1 {
			rows[1].Total = "no number"
		}
		queries.WithTx(tx).CreateInvoices(ctx, rows).Exec(nil)
		return nil
	})
	db.Handle(1, queue.Run)

	db.Expect("SELECT string_agg(total::text, '' ORDER BY id) FROM invoices", "12")
}

func TestHandlersLeaveConnectionsSpareInADefaultPool(t *testing.T) {
	db := fixture.New(t)
	queue, pool := newQueue(t, db)
	var running, failed atomic.Int32
	var fill sync.Once

	outbox.OnKind(queue, orderPlaced, func(ctx context.Context, _ pgx.Tx, _ outbox.Event[Placed]) error {
		running.Add(1)
		defer running.Add(-1)
		// All handlers wait here, until the worker has had time to start as many as it may.
		fill.Do(func() { time.Sleep(300 * time.Millisecond) })

		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		if pool.Ping(ctx) != nil || running.Load() >= pool.Config().MaxConns {
			failed.Add(1)
		}
		return nil
	})
	db.Handle(2*int(pool.Config().MaxConns), queue.Run)

	if n := failed.Load(); n > 0 {
		t.Errorf("%d handlers have found no spare connection", n)
	}
}
