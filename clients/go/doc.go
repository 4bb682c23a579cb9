// Package outbox enqueues events in a PostgreSQL transaction, and handles the messages of a queue exactly once.
// The database's outbox carries them through NATS JetStream, so a program needs only its database.
//
// This package imports no driver. Package outboxpgx connects it to pgx 5, and outboxsql to database/sql.
// Package outboxtest runs handlers without NATS.
//
// # Producing
//
// An event is published if its transaction commits, and only then:
//
//	_, err := outboxpgx.Enqueue(ctx, tx, outbox.Outgoing{
//		AggregateType: "order", AggregateID: "42", Type: "placed", Payload: Placed{Cents: 9950},
//	})
//
// # Consuming
//
// A handler's writes commit together with the removal of its message, or not at all. The messages of one aggregate
// are handled in order, on any number of replicas:
//
//	billing := outbox.NewQueue("billing", outboxpgx.New(pool), outbox.Options{})
//	outbox.On(billing, "placed", func(ctx context.Context, tx pgx.Tx, e outbox.Event[Placed]) error {
//		_, err := tx.Exec(ctx, "INSERT INTO invoices VALUES ($1, $2)", e.AggregateID, e.Payload.Cents)
//		return err
//	})
//	err := billing.Run(ctx)
//
// That promise covers what goes through tx. A write through the pool is outside the transaction, and a call to
// another service can be repeated, so pass [Message.ID] as its idempotency key.
//
// The worker refuses the statements that would end the transaction or outlast it, such as COMMIT, a plain SET and
// a session's advisory lock. Use a savepoint, SET LOCAL and a transaction's lock instead.
package outbox
