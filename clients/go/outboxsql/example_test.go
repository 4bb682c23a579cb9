package outboxsql_test

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"

	_ "github.com/jackc/pgx/v5/stdlib"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxsql"
	"pgoutbox.invalid/outbox/v2/outboxtest"
)

// A test enqueues an event, and passes it to a handler.
func Example() {
	ctx := context.Background()
	db, err := sql.Open("pgx", databaseURL())
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = db.Close() }()

	type Placed struct{ Cents int64 }
	billing := outbox.NewQueue("billing", outboxsql.New(db), outbox.Options{})
	outbox.On(billing, "placed", func(ctx context.Context, tx *sql.Tx, e outbox.Event[Placed]) error {
		var tax int64
		err := tx.QueryRowContext(ctx, "SELECT $1::bigint / 5", e.Payload.Cents).Scan(&tax)
		fmt.Println("tax:", tax)
		return err
	})

	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = tx.Rollback() }()
	_, err = outboxsql.Enqueue(ctx, tx, outbox.Outgoing{
		AggregateType: "order", AggregateID: "42", Type: "placed", Payload: Placed{Cents: 9950},
	})
	if err != nil {
		log.Fatal(err)
	}
	events, err := outboxtest.Enqueued(ctx, tx)
	if err != nil {
		log.Fatal(err)
	}
	if err := outboxtest.Handle(ctx, billing, tx, events...); err != nil {
		log.Fatal(err)
	}
	// Output: tax: 1990
}

func databaseURL() string {
	url := os.Getenv("OUTBOX_TEST_DATABASE")
	if url == "" {
		log.Fatal("the examples need OUTBOX_TEST_DATABASE, the URL of a test database with outbox")
	}
	return url
}
