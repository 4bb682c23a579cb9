// Command bench has the workers and the producers of go-queues.sh. It connects with libpq's variables.
//
//	bench migrate                     creates River's tables
//	bench work KIND QUEUE HANDLERS    runs a worker until it is killed; see work() for the kinds
//	bench send ours|river COUNT RATE  commits so many events, at this rate in a second
//	bench enqueue ours|river COUNT    commits so many events as fast as it can, and prints their rate
package main

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"strconv"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

const connections = 10

var quiet = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))

// order is the payload of bench/lib.sh. Its total is the event's number.
type order struct {
	OrderID    string            `json:"order_id"`
	CustomerID int               `json:"customer_id"`
	Currency   string            `json:"currency"`
	Lines      []line            `json:"lines"`
	Total      int               `json:"total"`
	Payment    map[string]string `json:"payment"`
}

type line struct {
	SKU      string  `json:"sku"`
	Quantity int     `json:"quantity"`
	Price    float64 `json:"price"`
}

// Kind makes an order the argument of a job of River.
func (order) Kind() string { return "placed" }

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func newPool(ctx context.Context, forRiver bool) *pgxpool.Pool {
	config := must(pgxpool.ParseConfig(""))
	config.MaxConns = connections
	if forRiver {
		config.ConnConfig.RuntimeParams["plan_cache_mode"] = "force_generic_plan"
	}
	return must(pgxpool.NewWithConfig(ctx, config))
}

func number(argument int) int { return must(strconv.Atoi(os.Args[argument])) }

func main() {
	ctx := context.Background()

	switch os.Args[1] {
	case "migrate":
		migrator := must(rivermigrate.New(riverpgxv5.New(newPool(ctx, false)), &rivermigrate.Config{Logger: quiet}))
		must(migrator.Migrate(ctx, rivermigrate.DirectionUp, nil))
	case "work":
		work(ctx, os.Args[2], os.Args[3], number(4))
	case "send":
		newProducer(ctx, os.Args[2]).sendAtRate(ctx, number(3), number(4))
	case "enqueue":
		fmt.Printf("%.0f\n", newProducer(ctx, os.Args[2]).measureRate(ctx, number(3)))
	default:
		log.Fatal("unknown command ", os.Args[1])
	}
}
