package outbox_test

import (
	"context"
	"log"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// openPool connects to the database of the examples.
func openPool(ctx context.Context) *pgxpool.Pool {
	url := os.Getenv("OUTBOX_TEST_DATABASE")
	if url == "" {
		log.Fatal("the examples need OUTBOX_TEST_DATABASE, the URL of a test database with outbox")
	}
	pool, err := pgxpool.New(ctx, url)
	if err != nil {
		log.Fatal(err)
	}
	return pool
}

// begin returns a transaction for an example.
func begin(ctx context.Context) (tx pgx.Tx, rollBack func()) {
	pool := openPool(ctx)
	tx, err := pool.Begin(ctx)
	if err != nil {
		log.Fatal(err)
	}
	return tx, func() {
		_ = tx.Rollback(ctx) // Closing the pool ends the transaction anyway.
		pool.Close()
	}
}
