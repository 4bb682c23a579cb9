// This program uses sqlc. With an id and a total it places an order, and without arguments it makes the invoices.
package main

//go:generate sqlc generate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"

	"examples/sqlc/shop"
)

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

func placeOrder(ctx context.Context, pool *pgxpool.Pool, order Placed) (eventID string, err error) {
	err = pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		row := shop.CreateOrderParams{ID: order.ID, Total: order.Total.String()}
		if err := shop.New(tx).CreateOrder(ctx, row); err != nil {
			return err
		}
		event := orderPlaced.New(strconv.Itoa(order.ID), order)
		event.Headers = map[string]string{"ce-producer": "sqlc"}
		eventID, err = outboxpgx.Enqueue(ctx, tx, event)
		return err
	})
	return eventID, err
}

func makeInvoices(ctx context.Context, pool *pgxpool.Pool) error {
	queries := shop.New(pool)
	queue := outbox.NewQueue("invoicing", outboxpgx.New(pool), outbox.Options{})
	outbox.OnKind(queue, orderPlaced, func(ctx context.Context, tx pgx.Tx, e outbox.Event[Placed]) error {
		row := shop.CreateInvoiceParams{OrderID: e.Payload.ID, Total: e.Payload.Total.String()}
		if err := queries.WithTx(tx).CreateInvoice(ctx, row); err != nil {
			return err
		}
		_, err := outboxpgx.Enqueue(ctx, tx, invoiceIssued.New(e.AggregateID, Issued{Total: e.Payload.Total}))
		return err
	})
	return queue.Run(ctx)
}

func run(ctx context.Context, args []string) error {
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		return err
	}
	defer pool.Close()

	switch len(args) {
	case 0:
		return makeInvoices(ctx, pool)
	case 2:
		id, err := strconv.Atoi(args[0])
		if err != nil {
			return err
		}
		eventID, err := placeOrder(ctx, pool, Placed{ID: id, Total: json.Number(args[1])})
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
