// This program uses bun. With an id and a total it places an order, and without arguments it makes the invoices.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxsql"
)

// Order is a row of orders.
type Order struct {
	ID    int
	Total string
}

// Invoice is a row of invoices.
type Invoice struct {
	OrderID int
	Total   string
}

// Placed is the payload of a new order. A json.Number keeps all digits of the total.
type Placed struct {
	ID    int         `json:"id"`
	Total json.Number `json:"total"`
}

// Issued is the payload of a new invoice.
type Issued struct {
	Total json.Number `json:"total"`
}

var (
	orderPlaced   = outbox.Kind[Placed]{AggregateType: "order", Type: "placed"}
	invoiceIssued = outbox.Kind[Issued]{AggregateType: "invoice", Type: "issued"}
)

func placeOrder(ctx context.Context, db *bun.DB, order Placed) (eventID string, err error) {
	err = db.RunInTx(ctx, nil, func(ctx context.Context, tx bun.Tx) error {
		if _, err := tx.NewInsert().Model(&Order{ID: order.ID, Total: order.Total.String()}).Exec(ctx); err != nil {
			return err
		}
		event := orderPlaced.New(strconv.Itoa(order.ID), order)
		event.Headers = map[string]string{"ce-producer": "bun"}
		eventID, err = outboxsql.Enqueue(ctx, tx.Tx, event)
		return err
	})
	return eventID, err
}

// A joiner runs work in a savepoint of a handler's transaction. The work gets a bun.IDB, which it cannot end.
type joiner func(ctx context.Context, tx *sql.Tx, work func(bun.IDB) error) error

// newJoiner copies a bun.Tx that has ended, because only bun can make one. The savepoint gives it the handler's context.
func newJoiner(ctx context.Context, db *bun.DB) (joiner, error) {
	ended, err := db.BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context, tx *sql.Tx, work func(bun.IDB) error) error {
		joined := ended
		joined.Tx = tx
		savepoint, err := joined.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		if err := work(savepoint); err != nil {
			return errors.Join(err, savepoint.Rollback())
		}
		return savepoint.Commit()
	}, ended.Rollback()
}

func makeInvoices(ctx context.Context, db *bun.DB) error {
	join, err := newJoiner(ctx, db)
	if err != nil {
		return err
	}
	queue := outbox.NewQueue("invoicing", outboxsql.New(db.DB), outbox.Options{})
	outbox.OnKind(queue, orderPlaced, func(ctx context.Context, tx *sql.Tx, e outbox.Event[Placed]) error {
		return join(ctx, tx, func(joined bun.IDB) error { // A query on db would commit by itself.
			invoice := Invoice{OrderID: e.Payload.ID, Total: e.Payload.Total.String()}
			if _, err := joined.NewInsert().Model(&invoice).Exec(ctx); err != nil {
				return err
			}
			_, err := outboxsql.Enqueue(ctx, tx, invoiceIssued.New(e.AggregateID, Issued{Total: e.Payload.Total}))
			return err
		})
	})
	return queue.Run(ctx)
}

func run(ctx context.Context, args []string) error {
	pool, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	if err != nil {
		return err
	}
	db := bun.NewDB(pool, pgdialect.New())

	switch len(args) {
	case 0:
		return makeInvoices(ctx, db)
	case 2:
		id, err := strconv.Atoi(args[0])
		if err != nil {
			return err
		}
		eventID, err := placeOrder(ctx, db, Placed{ID: id, Total: json.Number(args[1])})
		if err != nil {
			return err
		}
		fmt.Println("enqueued", eventID)
		return nil
	default:
		return errors.New("pass an order's id and total, or no argument to run the handler")
	}
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	if err := run(ctx, os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}
