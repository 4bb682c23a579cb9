package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/jackc/pgx/v5"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"
	"pgoutbox.invalid/outbox/v2/outboxtest"
)

type Placed struct {
	Cents int64 `json:"cents"`
}

var OrderPlaced = outbox.Kind[Placed]{AggregateType: "order", Type: "placed"}

// A worker handles a queue until its context ends. A service would get that from signal.NotifyContext.
func Example() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	pool := openPool(ctx)
	defer pool.Close()

	// A migration creates the queue, and NATS fills it. Here, put_message() stands in for NATS.
	_, err := pool.Exec(ctx, `
		SELECT outbox.subscribe_queue('OUTBOX', 'example');
		SELECT outbox.put_message('example', 'order', '42', 'placed', '{"cents": 9950}')`)
	if err != nil {
		log.Fatal(err)
	}

	billing := outbox.NewQueue("example", outboxpgx.New(pool), outbox.Options{})
	outbox.On(billing, "placed", func(ctx context.Context, tx pgx.Tx, e outbox.Event[Placed]) error {
		defer stop()
		fmt.Println("order", e.AggregateID, "costs", e.Payload.Cents)

		// This event commits together with the removal of the message, and so does any other write through tx.
		_, err := outboxpgx.Enqueue(ctx, tx, outbox.Outgoing{
			AggregateType: "invoice", AggregateID: e.AggregateID, Type: "issued", Payload: e.Payload,
			ID: e.DeriveID("billing issued"), AcceptDuplicate: true,
		})
		return err
	})
	if err := billing.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: order 42 costs 9950
}

// A producer and a handler that share a Kind cannot disagree about the payload.
func ExampleKind() {
	ctx := context.Background()
	tx, rollBack := begin(ctx)
	defer rollBack()

	if _, err := outboxpgx.Enqueue(ctx, tx, OrderPlaced.New("42", Placed{Cents: 9950})); err != nil {
		log.Fatal(err)
	}

	billing := outbox.NewQueue("billing", outboxpgx.New(nil), outbox.Options{})
	outbox.OnKind(billing, OrderPlaced, func(ctx context.Context, tx pgx.Tx, e outbox.Event[Placed]) error {
		fmt.Println("order", e.AggregateID, "costs", e.Payload.Cents)
		return nil
	})

	// A test passes the one's events to the other.
	events, err := outboxtest.Enqueued(ctx, tx)
	if err != nil {
		log.Fatal(err)
	}
	if err := outboxtest.Handle(ctx, billing, tx, events...); err != nil {
		log.Fatal(err)
	}
	// Output: order 42 costs 9950
}

func ExampleOnBatch() {
	ctx := context.Background()
	tx, rollBack := begin(ctx)
	defer rollBack()

	revenue := outbox.NewQueue("revenue", outboxpgx.New(nil), outbox.Options{BatchSize: 500})
	outbox.OnBatch(revenue, "placed", func(ctx context.Context, tx pgx.Tx, events []outbox.Event[Placed]) error {
		var cents int64
		for _, e := range events {
			cents += e.Payload.Cents
		}
		fmt.Println(len(events), "orders cost", cents)
		return nil
	})

	err := outboxtest.Handle(ctx, revenue, tx, OrderPlaced.New("1", Placed{100}), OrderPlaced.New("2", Placed{250}))
	if err != nil {
		log.Fatal(err)
	}
	// Output: 2 orders cost 350
}

// This hook chooses the tenant for the transaction of each handler.
func ExampleQueue_Use() {
	ctx := context.Background()
	tx, rollBack := begin(ctx)
	defer rollBack()

	billing := outbox.NewQueue("billing", outboxpgx.New(nil), outbox.Options{})
	billing.Use(func(ctx context.Context, tx pgx.Tx, messages []outbox.Message, next func(context.Context) error) error {
		_, err := tx.Exec(ctx, "SELECT set_config('app.tenant', $1, true)", messages[0].Headers["tenant"])
		if err != nil {
			return err
		}
		return next(ctx)
	})
	outbox.On(billing, "placed", func(ctx context.Context, tx pgx.Tx, e outbox.Event[Placed]) error {
		var tenant string
		err := tx.QueryRow(ctx, "SELECT current_setting('app.tenant')").Scan(&tenant)
		fmt.Println("tenant:", tenant)
		return err
	})

	event := OrderPlaced.New("42", Placed{Cents: 9950})
	event.Headers = map[string]string{"tenant": "acme"}
	if err := outboxtest.Handle(ctx, billing, tx, event); err != nil {
		log.Fatal(err)
	}
	// Output: tenant: acme
}

func ExampleSnooze() {
	ctx := context.Background()
	tx, rollBack := begin(ctx)
	defer rollBack()

	billing := outbox.NewQueue("billing", outboxpgx.New(nil), outbox.Options{})
	outbox.On(billing, "placed", func(ctx context.Context, tx pgx.Tx, e outbox.Event[Placed]) error {
		return fmt.Errorf("the bank is closed: %w", outbox.Snooze(time.Hour))
	})

	err := outboxtest.Handle(ctx, billing, tx, OrderPlaced.New("42", Placed{Cents: 9950}))
	if snooze, ok := errors.AsType[*outbox.SnoozeError](err); ok {
		fmt.Println("again in", snooze.Wait)
	}
	// Output: again in 1h0m0s
}

func ExampleMessage_DeriveID() {
	m := outbox.Message{ID: "0190f5fe-7d4e-7cc1-a5cf-6f0e5f1d2c3b"}
	fmt.Println(m.DeriveID("billing issued"))
	// Output: 4c016271-c4a2-97bf-1a87-6749717d2c81
}

func ExampleProbes() {
	billing := outbox.NewQueue("billing", outboxpgx.New(nil), outbox.Options{})
	mux := http.NewServeMux()
	mux.Handle("/health/", outbox.Probes(billing))

	// The queue is not running.
	answer := httptest.NewRecorder()
	mux.ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/health/readyz", nil))
	fmt.Println(answer.Code)
	// Output: 503
}
