package main

import (
	"context"
	"database/sql"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxsql"

	"examples/internal/fixture"
)

func open(t *testing.T, shop *fixture.Shop) *bun.DB {
	t.Helper()
	pool, err := sql.Open("pgx", shop.URL)
	fixture.Check(t, err)
	t.Cleanup(func() { fixture.Check(t, pool.Close()) })
	return bun.NewDB(pool, pgdialect.New())
}

func TestPlaceholdersInAPayloadArriveUnchanged(t *testing.T) {
	shop := fixture.New(t)
	const note = `why? ?0 ?TableName \? $1 'quoted'`

	fixture.Check(t, open(t, shop).RunInTx(t.Context(), nil, func(ctx context.Context, tx bun.Tx) error {
		event := outbox.Outgoing{AggregateType: "note", AggregateID: "?", Type: "left", Payload: map[string]string{"?": note}}
		_, err := outboxsql.Enqueue(ctx, tx.Tx, event)
		return err
	}))

	shop.ExpectEvents("aggregate_id || (payload->>'?')", "?"+note)
}

// bun writes values into the statement's text, where the library looks for statements that end the transaction.
func TestAHandlersQueriesCommitOnlyWithTheAttempt(t *testing.T) {
	shop := fixture.New(t)
	db := open(t, shop)

	queue := outbox.NewQueue(fixture.Queue, outboxsql.New(db.DB), outbox.Options{})
	outbox.OnKind(queue, orderPlaced, func(ctx context.Context, tx *sql.Tx, e outbox.Event[Placed]) error {
		_, err := db.NewInsert().Conn(tx).Model(&Invoice{OrderID: e.Payload.ID}).
			Value("total", "length(?)", `\'; COMMIT; SET x = 1`).Exec(ctx)
		if err == nil && e.Attempt == 1 {
			return outbox.RetryAfter(time.Millisecond, errors.New("a planned failure"))
		}
		return err
	})
	shop.Handle(2, queue.Run)

	shop.Expect("SELECT string_agg(order_id || ':' || total, ' ' ORDER BY order_id) FROM invoices", "1:21 2:21")
}

func TestANestedRunInTxFailsTheAttemptOnlyIfItsRollbackIsLost(t *testing.T) {
	shop := fixture.New(t)
	db := open(t, shop)
	join, err := newJoiner(t.Context(), db)
	fixture.Check(t, err)

	queue := outbox.NewQueue(fixture.Queue, outboxsql.New(db.DB), outbox.Options{})
	outbox.OnKind(queue, orderPlaced, func(ctx context.Context, tx *sql.Tx, e outbox.Event[Placed]) error {
		return join(ctx, tx, func(outer bun.IDB) error {
			limited, cancel := context.WithCancel(ctx)
			defer cancel()
			for total, outcome := range []error{nil, errors.New("a planned failure")} {
				_ = outer.RunInTx(limited, nil, func(ctx context.Context, inner bun.Tx) error {
					_, err := inner.NewInsert().Model(&Invoice{OrderID: e.Attempt, Total: strconv.Itoa(total)}).Exec(ctx)
					if outcome != nil && e.Attempt == 1 {
						cancel()
					}
					return errors.Join(err, outcome)
				})
			}
			return nil
		})
	})
	shop.Handle(1, queue.Run)

	shop.Expect("SELECT string_agg(order_id || ':' || total, ' ') FROM invoices", "2:0")
}

// bun gives the function of RunInTx the context of the outer bun.Tx, and not the one of the call.
func TestANestedRunInTxHasTheHandlersContext(t *testing.T) {
	shop := fixture.New(t)
	db := open(t, shop)
	join, err := newJoiner(t.Context(), db)
	fixture.Check(t, err)
	type tenant struct{}

	queue := outbox.NewQueue(fixture.Queue, outboxsql.New(db.DB), outbox.Options{})
	outbox.OnKind(queue, orderPlaced, func(ctx context.Context, tx *sql.Tx, _ outbox.Event[Placed]) error {
		ctx = context.WithValue(ctx, tenant{}, "7")
		return join(ctx, tx, func(outer bun.IDB) error {
			return outer.RunInTx(ctx, nil, func(ctx context.Context, inner bun.Tx) error {
				total, _ := ctx.Value(tenant{}).(string)
				_, err := inner.NewInsert().Model(&Invoice{OrderID: 1, Total: "0" + total}).Exec(ctx)
				return err
			})
		})
	})
	shop.Handle(1, queue.Run)

	shop.Expect("SELECT total FROM invoices", "7")
}

func TestAJoinLeavesNoSavepointToAContextThatEnds(t *testing.T) {
	shop := fixture.New(t)
	db := open(t, shop)
	join, err := newJoiner(t.Context(), db)
	fixture.Check(t, err)

	queue := outbox.NewQueue(fixture.Queue, outboxsql.New(db.DB), outbox.Options{})
	outbox.OnKind(queue, orderPlaced, func(ctx context.Context, tx *sql.Tx, e outbox.Event[Placed]) error {
		if e.Attempt == 1 {
			limited, cancel := context.WithCancel(ctx)
			defer cancel()
			ctx = limited
		}
		return join(ctx, tx, func(joined bun.IDB) error {
			_, err := joined.NewInsert().Model(&Invoice{OrderID: e.Attempt, Total: "0"}).Exec(ctx)
			return err
		})
	})
	shop.Handle(1, queue.Run)

	shop.Expect("SELECT order_id::text FROM invoices", "1")
}
