package main

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"
)

const writers = 4

type producer struct {
	pool    *pgxpool.Pool
	enqueue func(context.Context, pgx.Tx, order) error
}

func newProducer(ctx context.Context, who string) producer {
	pool := newPool(ctx, who == "river")
	if who == "river" {
		client := must(river.NewClient(riverpgxv5.New(pool), riverConfig()))
		return producer{pool, func(ctx context.Context, tx pgx.Tx, o order) error {
			_, err := client.InsertTx(ctx, tx, o, nil)
			return err
		}}
	}
	placed := outbox.Kind[order]{AggregateType: "order", Type: "placed"}
	return producer{pool, func(ctx context.Context, tx pgx.Tx, o order) error {
		_, err := outboxpgx.Enqueue(ctx, tx, placed.New(strconv.Itoa(o.Total), o))
		return err
	}}
}

// send commits a row and an event that have this number.
func (p producer) send(ctx context.Context, n int) {
	check(pgx.BeginFunc(ctx, p.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "INSERT INTO sent VALUES ($1)", n); err != nil {
			return err
		}
		return p.enqueue(ctx, tx, order{
			OrderID: "5b0c1f6e-6f0e-4c0e-9d5b-0d6a3c1e7a42", CustomerID: 4829134, Currency: "EUR", Total: n,
			Lines: []line{{"B48213", 12, 14.5}, {"C1093", 1, 89}}, Payment: map[string]string{"method": "paypal"},
		})
	}))
}

// sendAtRate varies the pauses, so that the events keep no step with a worker's polls.
func (p producer) sendAtRate(ctx context.Context, count, rate int) {
	var sending sync.WaitGroup
	began, gap := time.Now(), time.Second/time.Duration(rate)
	for n := range count {
		time.Sleep(time.Until(began.Add(time.Duration(n)*gap + rand.N(gap/2))))
		sending.Go(func() { p.send(ctx, n) })
	}
	sending.Wait()
}

func (p producer) sendAtOnce(ctx context.Context, count int) {
	var sending sync.WaitGroup
	for first := range writers {
		sending.Go(func() {
			for n := first; n < count; n += writers {
				p.send(ctx, n)
			}
		})
	}
	sending.Wait()
}

// measureRate returns transactions a second, after some that open the connections.
func (p producer) measureRate(ctx context.Context, count int) float64 {
	p.sendAtOnce(ctx, count/10)
	began := time.Now()
	p.sendAtOnce(ctx, count)
	return float64(count) / time.Since(began).Seconds()
}
