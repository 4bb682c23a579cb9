package outboxpgx_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/jackc/pgx/v5"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"
)

func ExampleEnqueueMany() {
	ctx := context.Background()
	conn, err := pgx.Connect(ctx, databaseURL())
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = conn.Close(ctx) }()

	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		ids, err := outboxpgx.EnqueueMany(ctx, tx, []outbox.Outgoing{
			{AggregateType: "order", AggregateID: "42", Type: "placed", Payload: map[string]int{"cents": 9950}},
			{AggregateType: "order", AggregateID: "42", Type: "paid", Payload: map[string]string{"by": "card"}},
		})
		fmt.Println(len(ids), "events")
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: 2 events
}

func databaseURL() string {
	url := os.Getenv("OUTBOX_TEST_DATABASE")
	if url == "" {
		log.Fatal("the examples need OUTBOX_TEST_DATABASE, the URL of a test database with outbox")
	}
	return url
}
