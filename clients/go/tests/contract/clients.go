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
	Driver() outbox.Driver[Tx]
	Begin(ctx context.Context) (Tx, error)
	Commit(ctx context.Context, tx Tx) error
	Rollback(ctx context.Context, tx Tx) error
	Nested(ctx context.Context, tx Tx, work func(Tx) error) error
	Exec(ctx context.Context, tx Tx, query string, args ...any) error
	ExecOnPool(ctx context.Context, query string, args ...any) error
	// LeaveUnread sends a query, and does not look at its results.
	LeaveUnread(ctx context.Context, tx Tx, query string) error
	Enqueue(ctx context.Context, tx Tx, event outbox.Outgoing) error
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

func (c pgxClient) Driver() outbox.Driver[pgx.Tx]                 { return outboxpgx.New(c.pool) }
func (c pgxClient) Begin(ctx context.Context) (pgx.Tx, error)     { return c.pool.Begin(ctx) }
func (c pgxClient) Commit(ctx context.Context, tx pgx.Tx) error   { return tx.Commit(ctx) }
func (c pgxClient) Rollback(ctx context.Context, tx pgx.Tx) error { return deferred(tx.Rollback(ctx)) }

// deferred ignores what a deferred rollback returns after a commit.
func deferred(err error) error {
	if errors.Is(err, pgx.ErrTxClosed) || errors.Is(err, sql.ErrTxDone) {
		return nil
	}
	return err
}

func (c pgxClient) Nested(ctx context.Context, tx pgx.Tx, work func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, tx, work)
}

func (c pgxClient) Exec(ctx context.Context, tx pgx.Tx, query string, args ...any) error {
	_, err := tx.Exec(ctx, query, args...)
	return err
}

func (c pgxClient) ExecOnPool(ctx context.Context, query string, args ...any) error {
	_, err := c.pool.Exec(ctx, query, args...)
	return err
}

func (c pgxClient) LeaveUnread(ctx context.Context, tx pgx.Tx, query string) error {
	_, err := tx.Query(ctx, query)
	return err
}

func (c pgxClient) Enqueue(ctx context.Context, tx pgx.Tx, event outbox.Outgoing) error {
	_, err := outboxpgx.Enqueue(ctx, tx, event)
	return err
}

type sqlClient struct{ db *sql.DB }

func openSQL(s settings) sqlClient {
	var db *sql.DB
	switch s.Client {
	case "stdlib":
		config := must(pgx.ParseConfig(s.url(s.Port)))
		s.adjust(config)
		db = stdlib.OpenDB(*config)
	default:
		db = must(sql.Open("postgres", s.url(s.Port)))
	}
	db.SetMaxOpenConns(s.PoolSize)
	return sqlClient{db}
}

func (c sqlClient) Driver() outbox.Driver[*sql.Tx]               { return outboxsql.New(c.db) }
func (c sqlClient) Begin(ctx context.Context) (*sql.Tx, error)   { return c.db.BeginTx(ctx, nil) }
func (c sqlClient) Commit(_ context.Context, tx *sql.Tx) error   { return tx.Commit() }
func (c sqlClient) Rollback(_ context.Context, tx *sql.Tx) error { return deferred(tx.Rollback()) }

func (c sqlClient) Nested(ctx context.Context, tx *sql.Tx, work func(*sql.Tx) error) error {
	err := c.Exec(ctx, tx, "BEGIN")
	if err == nil {
		err = work(tx)
	}
	if err != nil {
		return errors.Join(err, c.Exec(ctx, tx, "ROLLBACK"))
	}
	return c.Exec(ctx, tx, "COMMIT")
}

func (c sqlClient) Exec(ctx context.Context, tx *sql.Tx, query string, args ...any) error {
	_, err := tx.ExecContext(ctx, query, args...)
	return err
}

func (c sqlClient) ExecOnPool(ctx context.Context, query string, args ...any) error {
	_, err := c.db.ExecContext(ctx, query, args...)
	return err
}

func (c sqlClient) LeaveUnread(ctx context.Context, tx *sql.Tx, query string) error {
	_, err := tx.QueryContext(ctx, query)
	return err
}

func (c sqlClient) Enqueue(ctx context.Context, tx *sql.Tx, event outbox.Outgoing) error {
	_, err := outboxsql.Enqueue(ctx, tx, event)
	return err
}
