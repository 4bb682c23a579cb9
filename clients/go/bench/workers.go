package main

import (
	"context"
	"database/sql"
	"log"
	"time"

	"github.com/jackc/pgx/v5"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"
	"pgoutbox.invalid/outbox/v2/outboxsql"
)

const insertEffect = "INSERT INTO effects (n) VALUES ($1)"

func work(ctx context.Context, kind, name string, handlers int) {
	options := outbox.Options{Concurrency: handlers, Logger: quiet}

	switch kind {
	case "pgx":
		queue := outbox.NewQueue(name, outboxpgx.New(newPool(ctx, false)), options)
		outbox.On(queue, "placed", func(ctx context.Context, tx pgx.Tx, e outbox.Event[order]) error {
			_, err := tx.Exec(ctx, insertEffect, e.Payload.Total)
			return err
		})
		check(queue.Run(ctx))
	case "sql":
		db := must(sql.Open("pgx", ""))
		db.SetMaxOpenConns(connections)
		db.SetMaxIdleConns(connections)
		queue := outbox.NewQueue(name, outboxsql.New(db), options)
		outbox.On(queue, "placed", func(ctx context.Context, tx *sql.Tx, e outbox.Event[order]) error {
			_, err := tx.ExecContext(ctx, insertEffect, e.Payload.Total)
			return err
		})
		check(queue.Run(ctx))
	case "batches":
		queue := outbox.NewQueue(name, outboxpgx.New(newPool(ctx, false)), options)
		outbox.OnBatch(queue, "placed", handleBatch)
		check(queue.Run(ctx))
	case "river_tx", "river_default":
		workWithRiver(ctx, kind == "river_tx", handlers)
	default:
		log.Fatal("unknown kind ", kind)
	}
}

func handleBatch(ctx context.Context, tx pgx.Tx, events []outbox.Event[order]) error {
	numbers := make([]int, len(events))
	for i, e := range events {
		numbers[i] = e.Payload.Total
	}
	_, err := tx.Exec(ctx, "INSERT INTO effects (n) SELECT unnest($1::integer[])", numbers)
	return err
}

func workWithRiver(ctx context.Context, completesInTx bool, handlers int) {
	pool := newPool(ctx, true)
	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(ctx context.Context, job *river.Job[order]) error {
		if !completesInTx {
			_, err := pool.Exec(ctx, insertEffect, job.Args.Total)
			return err
		}
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, insertEffect, job.Args.Total); err != nil {
				return err
			}
			_, err := river.JobCompleteTx[*riverpgxv5.Driver](ctx, tx, job)
			return err
		})
	}))

	config := riverConfig()
	config.Workers = workers
	config.Queues = map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: handlers}}
	client := must(river.NewClient(riverpgxv5.New(pool), config))
	check(client.Start(ctx))
	<-client.Stopped()
}

// A producer needs the short cooldown too, because River sends at most one notification in that time.
func riverConfig() *river.Config {
	return &river.Config{Logger: quiet, FetchCooldown: time.Millisecond, FetchPollInterval: 100 * time.Millisecond}
}
