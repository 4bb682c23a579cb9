// Command watermill is an application with Watermill's SQL outbox, for ../watermill.pl.
//
//	watermill write          changes orders and publishes two messages for each change, until SIGTERM
//	watermill forward sql    runs the forwarder on database/sql, with the table old_broker as its broker
//	watermill forward pgx    the same on pgx
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	watermillsql "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/components/forwarder"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
)

const (
	writers = 4
	orders  = 20
)

var (
	logger     = watermill.NewSlogLogger(slog.Default())
	errPlanned = errors.New("a planned rollback")
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	pool, err := pgxpool.New(context.Background(), "pool_max_conns=8")
	if err != nil {
		log.Fatal(err)
	}
	switch {
	case os.Args[1] == "write":
		write(ctx, pool)
	case os.Args[2] == "pgx":
		err = forward(ctx, watermillsql.BeginnerFromPgx(pool), oldBroker{pool})
	default:
		err = forward(ctx, watermillsql.BeginnerFromStdSQL(stdlib.OpenDBFromPool(pool)), oldBroker{pool})
	}
	if err != nil {
		log.Fatal(err)
	}
}

// write ends the process at the first transaction that fails unplanned.
func write(ctx context.Context, pool *pgxpool.Pool) {
	var running sync.WaitGroup
	for range writers {
		running.Go(func() {
			for ctx.Err() == nil {
				err := pgx.BeginFunc(context.Background(), pool, changeOrder)
				if err != nil && !errors.Is(err, errPlanned) {
					log.Fatal(err)
				}
			}
		})
	}
	running.Wait()
}

func changeOrder(tx pgx.Tx) error {
	ctx := context.Background()

	// The transaction gets its id early, so that ids, offsets and commits have three different orders.
	if _, err := tx.Exec(ctx, "SELECT pg_current_xact_id(), pg_sleep(random() / 50)"); err != nil {
		return err
	}
	id, version := 1+rand.IntN(orders), 0
	const change = "UPDATE versions SET version = version + 1 WHERE order_id = $1 RETURNING version"
	if err := tx.QueryRow(ctx, change, id).Scan(&version); err != nil {
		return err
	}

	config := watermillsql.PublisherConfig{SchemaAdapter: watermillsql.DefaultPostgreSQLSchema{}}
	toTable, err := watermillsql.NewPublisher(watermillsql.TxFromPgx(tx), config, logger)
	if err != nil {
		return err
	}
	publisher := forwarder.NewPublisher(toTable, forwarder.PublisherConfig{})
	for _, topic := range []string{"order_changed", "send_mail"} {
		m := message.NewMessage(watermill.NewULID(), fmt.Appendf(nil, `{"order":%d,"version":%d}`, id, version))
		m.Metadata.Set("order_id", strconv.Itoa(id))
		if err := publisher.Publish(topic, m); err != nil {
			return err
		}
	}

	time.Sleep(rand.N(5 * time.Millisecond))
	if rand.IntN(10) == 0 {
		return errPlanned
	}
	return nil
}

func forward(ctx context.Context, db watermillsql.Beginner, broker message.Publisher) error {
	subscriber, err := watermillsql.NewSubscriber(db, watermillsql.SubscriberConfig{
		SchemaAdapter:    watermillsql.DefaultPostgreSQLSchema{},
		OffsetsAdapter:   watermillsql.DefaultPostgreSQLOffsetsAdapter{},
		InitializeSchema: true,
		PollInterval:     50 * time.Millisecond,
	}, logger)
	if err != nil {
		return err
	}
	f, err := forwarder.NewForwarder(subscriber, broker, logger, forwarder.Config{})
	if err != nil {
		return err
	}
	return f.Run(ctx)
}

// oldBroker commits each message at once, and so outside the forwarder's transaction, as a real broker does.
type oldBroker struct{ pool *pgxpool.Pool }

func (b oldBroker) Publish(topic string, messages ...*message.Message) error {
	for _, m := range messages {
		_, err := b.pool.Exec(context.Background(), "INSERT INTO old_broker VALUES ($1, $2)", topic, string(m.Payload))
		if err != nil {
			return err
		}
	}
	return nil
}

func (oldBroker) Close() error { return nil }
