package tests

import (
	"context"
	"database/sql"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"
	"pgoutbox.invalid/outbox/v2/outboxsql"
	"pgoutbox.invalid/outbox/v2/outboxtest"
)

const poolSize = 4

// transaction hides the differences between the clients.
type transaction struct {
	handle      any
	exec        func(ctx context.Context, query string, args ...any) error
	enqueue     func(context.Context, outbox.Outgoing) (string, error)
	enqueueMany func(context.Context, []outbox.Outgoing) ([]string, error)
}

type (
	event   = outbox.Event[any]
	handler = func(context.Context, transaction, event) error
	hook    = func(ctx context.Context, next func(context.Context) error) error
)

type runner interface {
	outbox.Prober
	Run(context.Context) error
}

type queue struct {
	runner
	handleInTest func(context.Context, transaction, ...outbox.Outgoing) error
}

// client is a pool of four connections.
type client struct {
	newQueue func(name string, options outbox.Options, handle handler, hooks ...hook) queue
	begin    func() transaction // The end of the test rolls it back.
	inUse    func() int
}

func queueMaker[Tx any](
	driver outbox.Driver[Tx], wrap func(Tx) transaction,
) func(string, outbox.Options, handler, ...hook) queue {
	return func(name string, options outbox.Options, handle handler, hooks ...hook) queue {
		q := outbox.NewQueue(name, driver, options)
		outbox.On(q, "run", func(ctx context.Context, tx Tx, e event) error { return handle(ctx, wrap(tx), e) })
		for _, each := range hooks {
			q.Use(func(ctx context.Context, _ Tx, _ []outbox.Message, next func(context.Context) error) error {
				return each(ctx, next)
			})
		}
		return queue{q, func(ctx context.Context, tx transaction, events ...outbox.Outgoing) error {
			return outboxtest.Handle(ctx, q, tx.handle.(Tx), events...)
		}}
	}
}

func wrapPgx(tx pgx.Tx) transaction {
	return transaction{
		handle: tx,
		exec: func(ctx context.Context, query string, args ...any) error {
			_, err := tx.Exec(ctx, query, args...)
			return err
		},
		enqueue: func(ctx context.Context, e outbox.Outgoing) (string, error) { return outboxpgx.Enqueue(ctx, tx, e) },
		enqueueMany: func(ctx context.Context, events []outbox.Outgoing) ([]string, error) {
			return outboxpgx.EnqueueMany(ctx, tx, events)
		},
	}
}

func wrapSQL(tx *sql.Tx) transaction {
	return transaction{
		handle: tx,
		exec: func(ctx context.Context, query string, args ...any) error {
			_, err := tx.ExecContext(ctx, query, args...)
			return err
		},
		enqueue: func(ctx context.Context, e outbox.Outgoing) (string, error) { return outboxsql.Enqueue(ctx, tx, e) },
		enqueueMany: func(ctx context.Context, events []outbox.Outgoing) ([]string, error) {
			return outboxsql.EnqueueMany(ctx, tx, events)
		},
	}
}

var pgxModes = map[string]pgx.QueryExecMode{
	"pgx":                 pgx.QueryExecModeCacheStatement,
	"pgx_cache_describe":  pgx.QueryExecModeCacheDescribe,
	"pgx_describe_exec":   pgx.QueryExecModeDescribeExec,
	"pgx_exec":            pgx.QueryExecModeExec,
	"pgx_simple_protocol": pgx.QueryExecModeSimpleProtocol,
}

var sqlDrivers = map[string]string{"stdlib": "pgx", "pq": "postgres"}

func open(t *testing.T, name, url string) client {
	if mode, ok := pgxModes[name]; ok {
		return openPgx(t, mode, url)
	}
	db, err := sql.Open(sqlDrivers[name], url)
	check(t, err)
	return sqlClient(t, db)
}

func sqlClient(t *testing.T, db *sql.DB) client {
	t.Cleanup(func() { check(t, db.Close()) })
	db.SetMaxOpenConns(poolSize)
	begin := func() transaction {
		tx, err := db.Begin()
		check(t, err)
		t.Cleanup(func() { check(t, tx.Rollback()) })
		return wrapSQL(tx)
	}
	return client{queueMaker(outboxsql.New(db), wrapSQL), begin, func() int { return db.Stats().InUse }}
}

func openPgx(t *testing.T, mode pgx.QueryExecMode, url string) client {
	config, err := pgxpool.ParseConfig(url)
	check(t, err)
	config.MaxConns, config.ConnConfig.DefaultQueryExecMode = poolSize, mode
	pool, err := pgxpool.NewWithConfig(context.Background(), config)
	check(t, err)
	t.Cleanup(pool.Close)
	begin := func() transaction {
		tx, err := pool.Begin(t.Context())
		check(t, err)
		t.Cleanup(func() { check(t, tx.Rollback(context.Background())) })
		return wrapPgx(tx)
	}
	return client{queueMaker(outboxpgx.New(pool), wrapPgx), begin, func() int { return int(pool.Stat().AcquiredConns()) }}
}

var (
	drivers    = []string{"pgx", "stdlib", "pq"}
	pgxClients = []string{"pgx", "pgx_cache_describe", "pgx_describe_exec", "pgx_exec", "pgx_simple_protocol"}
	allClients = append([]string{"stdlib", "pq"}, pgxClients...)
)

// forEach runs a test with each of these clients, and a queue of its own.
func forEach(t *testing.T, names []string, test func(*testing.T, *fixture, client)) {
	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, newFixture(t), open(t, name, databaseURL))
		})
	}
}
