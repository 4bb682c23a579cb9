// This program uses GORM. With an id and a total it places an order, and without arguments it makes the invoices.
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

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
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
	ID      int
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

// enqueue adds an event to a transaction of GORM. It refuses a *gorm.DB that is in none.
// With a handler's context, it also refuses any transaction but the handler's.
func enqueue(ctx context.Context, tx *gorm.DB, event outbox.Outgoing) (string, error) {
	return outboxsql.Enqueue(ctx, outboxsql.TxOf(tx.Statement.ConnPool), event)
}

// inTx returns a session of GORM that runs in the handler's transaction.
func inTx(ctx context.Context, db *gorm.DB, tx *sql.Tx) *gorm.DB {
	session := db.WithContext(ctx)
	session.Statement.ConnPool = outboxsql.ForGORM(tx)
	return session
}

func placeOrder(ctx context.Context, db *gorm.DB, order Placed) (eventID string, err error) {
	err = db.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
		if err := tx.Create(&Order{ID: order.ID, Total: order.Total.String()}).Error; err != nil {
			return err
		}
		event := orderPlaced.New(strconv.Itoa(order.ID), order)
		event.Headers = map[string]string{"ce-producer": "gorm"}
		eventID, err = enqueue(ctx, tx, event)
		return err
	})
	return eventID, err
}

func makeInvoices(ctx context.Context, db *gorm.DB) error {
	pool, err := db.DB()
	if err != nil {
		return err
	}
	queue := outbox.NewQueue("invoicing", outboxsql.New(pool), outbox.Options{})
	outbox.OnKind(queue, orderPlaced, func(ctx context.Context, tx *sql.Tx, e outbox.Event[Placed]) error {
		session := inTx(ctx, db, tx)
		if err := session.Create(&Invoice{OrderID: e.Payload.ID, Total: e.Payload.Total.String()}).Error; err != nil {
			return err
		}
		_, err := enqueue(ctx, session, invoiceIssued.New(e.AggregateID, Issued{Total: e.Payload.Total}))
		return err
	})
	return queue.Run(ctx)
}

func run(ctx context.Context, args []string) error {
	db, err := gorm.Open(postgres.Open(os.Getenv("DATABASE_URL")))
	if err != nil {
		return err
	}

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
