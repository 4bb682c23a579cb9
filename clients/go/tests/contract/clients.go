package main

import (
	"context"
	"database/sql"
	"errors"
	"log"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"
	"pgoutbox.invalid/outbox/v2/outboxsql"
)

// client does each thing in the usual way of its driver.
type client[Tx any] interface {
	driver() outbox.Driver[Tx]
	begin(ctx context.Context) (Tx, error)
	commit(ctx context.Context, tx Tx) error
	rollback(ctx context.Context, tx Tx) error
	nested(ctx context.Context, tx Tx, work func(Tx) error) error
	exec(ctx context.Context, tx Tx, query string, args ...any) error
	execOnPool(ctx context.Context, query string, args ...any) error
	// leaveUnread sends a query, and does not look at its results.
	leaveUnread(ctx context.Context, tx Tx, query string) error
	enqueue(ctx context.Context, tx Tx, event outbox.Outgoing) error
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func (s settings) adjust(config *pgx.ConnConfig) {
	if s.Pooler {
		config.DefaultQueryExecMode = pgx.QueryExecModeExec
	}
	if s.TraceDriver {
		config.Tracer = queryTracer{}
	}
}

type pgxClient struct{ pool *pgxpool.Pool }

func openPgx(s settings) pgxClient {
	config := must(pgxpool.ParseConfig(s.url(s.Port)))
	config.MaxConns = int32(s.PoolSize)
	s.adjust(config.ConnConfig)
	return pgxClient{must(pgxpool.NewWithConfig(context.Background(), config))}
}

func (c pgxClient) driver() outbox.Driver[pgx.Tx]                 { return outboxpgx.New(c.pool) }
func (c pgxClient) begin(ctx context.Context) (pgx.Tx, error)     { return c.pool.Begin(ctx) }
func (c pgxClient) commit(ctx context.Context, tx pgx.Tx) error   { return tx.Commit(ctx) }
func (c pgxClient) rollback(ctx context.Context, tx pgx.Tx) error { return deferred(tx.Rollback(ctx)) }

// deferred ignores what a deferred rollback returns after a commit.
func deferred(err error) error {
	if errors.Is(err, pgx.ErrTxClosed) || errors.Is(err, sql.ErrTxDone) {
		return nil
	}
	return err
}

func (c pgxClient) nested(ctx context.Context, tx pgx.Tx, work func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, tx, work)
}

func (c pgxClient) exec(ctx context.Context, tx pgx.Tx, query string, args ...any) error {
	_, err := tx.Exec(ctx, query, args...)
	return err
}

func (c pgxClient) execOnPool(ctx context.Context, query string, args ...any) error {
	_, err := c.pool.Exec(ctx, query, args...)
	return err
}

func (c pgxClient) leaveUnread(ctx context.Context, tx pgx.Tx, query string) error {
	_, err := tx.Query(ctx, query)
	return err
}

func (c pgxClient) enqueue(ctx context.Context, tx pgx.Tx, event outbox.Outgoing) error {
	_, err := outboxpgx.Enqueue(ctx, tx, event)
	return err
}

type sqlClient struct{ db *sql.DB }

func openSQL(s settings) sqlClient {
	var db *sql.DB
	switch {
	case s.Client == "stdlib":
		config := must(pgx.ParseConfig(s.url(s.Port)))
		s.adjust(config)
		db = stdlib.OpenDB(*config)
	default:
		db = must(sql.Open("postgres", s.url(s.Port)))
	}
	db.SetMaxOpenConns(s.PoolSize)
	return sqlClient{db}
}

func (c sqlClient) driver() outbox.Driver[*sql.Tx]               { return outboxsql.New(c.db) }
func (c sqlClient) begin(ctx context.Context) (*sql.Tx, error)   { return c.db.BeginTx(ctx, nil) }
func (c sqlClient) commit(_ context.Context, tx *sql.Tx) error   { return tx.Commit() }
func (c sqlClient) rollback(_ context.Context, tx *sql.Tx) error { return deferred(tx.Rollback()) }

func (c sqlClient) nested(ctx context.Context, tx *sql.Tx, work func(*sql.Tx) error) error {
	err := c.exec(ctx, tx, "BEGIN")
	if err == nil {
		err = work(tx)
	}
	if err != nil {
		return errors.Join(err, c.exec(ctx, tx, "ROLLBACK"))
	}
	return c.exec(ctx, tx, "COMMIT")
}

func (c sqlClient) exec(ctx context.Context, tx *sql.Tx, query string, args ...any) error {
	_, err := tx.ExecContext(ctx, query, args...)
	return err
}

func (c sqlClient) execOnPool(ctx context.Context, query string, args ...any) error {
	_, err := c.db.ExecContext(ctx, query, args...)
	return err
}

func (c sqlClient) leaveUnread(ctx context.Context, tx *sql.Tx, query string) error {
	_, err := tx.QueryContext(ctx, query)
	return err
}

func (c sqlClient) enqueue(ctx context.Context, tx *sql.Tx, event outbox.Outgoing) error {
	_, err := outboxsql.Enqueue(ctx, tx, event)
	return err
}
