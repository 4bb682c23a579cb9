// The program of the libraries' common suite. test/t/libraries/README.md describes it.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"log"
	"log/slog"
	"net/url"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"
	"pgoutbox.invalid/outbox/v2/outboxtest"
)

type settings struct {
	Client, Host, Database, User, Password string
	Queue, SecondQueue, Gates              string
	Port, PoolSize, Concurrency            int
	TimeoutMs, PollMs, BatchSize           int
	Listen                                 any
	Pooler, Lenient, TraceDriver           bool
	Hooks, Parcels, Rival                  bool
	Probes, ListEvents                     bool
}

func (s settings) url(port int) string {
	login := url.UserPassword(s.User, s.Password)
	return fmt.Sprintf("postgres://%s@%s:%d/%s?sslmode=disable", login, s.Host, port, s.Database)
}

func (s settings) options() outbox.Options {
	options := outbox.Options{
		Concurrency:    s.Concurrency,
		BatchSize:      s.BatchSize,
		Timeout:        time.Duration(s.TimeoutMs) * time.Millisecond,
		PollInterval:   time.Duration(s.PollMs) * time.Millisecond,
		StopGrace:      time.Second,
		IgnoreUnknown:  s.Lenient,
		Logger:         slog.New(printedLog{}),
		TracerProvider: tracers,
		MeterProvider:  printedMeters{},
	}
	switch listen := s.Listen.(type) {
	case bool:
		options.Listener = outbox.NoListener
	case float64:
		options.Listener = outboxpgx.NewListener(s.url(int(listen)))
	}
	return options
}

func main() {
	var s settings
	err := json.Unmarshal([]byte(os.Args[1]), &s)
	if err == nil && s.Client == "pgx" {
		err = run[pgx.Tx](s, openPgx(s))
	} else if err == nil {
		err = run[*sql.Tx](s, openSQL(s))
	}
	if err != nil {
		log.Fatal(err)
	}
}

func run[Tx any](s settings, c client[Tx]) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	p := &program[Tx]{settings: s, client: c}
	if s.ListEvents {
		return p.listEvents(ctx)
	}
	p.serveRequests()
	first := p.newQueue(s.Queue)
	var running sync.WaitGroup
	start := func(q *outbox.Queue[Tx]) {
		running.Go(func() {
			if err := q.Run(ctx); err != nil {
				log.Fatal(err)
			}
		})
	}
	start(first)
	if s.SecondQueue != "" {
		start(p.newQueue(s.SecondQueue))
	}
	if s.Rival {
		p.startRival(ctx, first)
	}
	if s.Probes {
		defer probe(first)()
	}
	running.Wait()
	return nil
}

func (p *program[Tx]) newQueue(name string) *outbox.Queue[Tx] {
	q := outbox.NewQueue(name, p.Driver(), p.options())
	p.register(q, nil)
	if p.Parcels {
		p.register(q, []step{{Do: "write", Text: "p"}}, outbox.OfAggregate("parcel"))
	}
	if p.Hooks {
		q.Use(p.hook("(", ")"))
		q.Use(p.hook("[", "]"))
	}
	return q
}

func (p *program[Tx]) register(q *outbox.Queue[Tx], first []step, matches ...outbox.Match) {
	handle := func(ctx context.Context, tx Tx, e outbox.Event[payload]) error {
		steps := e.Payload.Attempts[min(e.Attempt, len(e.Payload.Attempts))-1]
		h := handling[Tx]{p, tx, e}
		return h.list(ctx, append(first[:len(first):len(first)], steps...))
	}
	if p.BatchSize == 0 {
		outbox.On(q, "run", handle, matches...)
		return
	}
	outbox.OnBatch(q, "run", func(ctx context.Context, tx Tx, events []outbox.Event[payload]) error {
		var ids []string
		for _, e := range events {
			ids = append(ids, e.ID)
		}
		emit(line{"batch": ids})
		for _, e := range events {
			if err := handle(ctx, tx, e); err != nil {
				return err
			}
		}
		return nil
	}, matches...)
}

func (p *program[Tx]) hook(before, after string) outbox.Hook[Tx] {
	return func(ctx context.Context, tx Tx, messages []outbox.Message, next func(context.Context) error) error {
		h := handling[Tx]{p, tx, outbox.Event[payload]{Message: messages[0]}}
		careless := func(hook, name string) bool {
			return before == hook && h.event.Attempt == 1 && h.event.Headers["hook"] == name
		}
		if err := h.write(ctx, before); err != nil || careless("[", "skips") {
			return err
		}
		if err := next(ctx); err != nil && !careless("[", "swallows") {
			return err
		}
		if err := h.write(ctx, after); err != nil || !careless("(", "fails") {
			return err
		}
		return fmt.Errorf("the hook %s fails", before)
	}
}

func (p *program[Tx]) startRival(ctx context.Context, first *outbox.Queue[Tx]) {
	for !first.Alive() && ctx.Err() == nil {
		time.Sleep(pollInterval)
	}
	rival := outbox.NewQueue(p.Queue, p.Driver(), outbox.Options{IgnoreUnknown: true})
	outbox.On(rival, "other", func(context.Context, Tx, outbox.Event[any]) error { return nil })
	if err := rival.Run(ctx); err != nil {
		emit(line{"refused": err.Error()})
	}
}

// probe returns the function that asks for the last time.
func probe(q outbox.Prober) func() {
	var mutex sync.Mutex
	var last *[2]bool
	ask := func() {
		mutex.Lock()
		defer mutex.Unlock()
		isReady := q.Ready()
		if state := [2]bool{q.Alive(), isReady}; last == nil || state != *last {
			last = &state
			emit(line{"alive": state[0], "ready": state[1]})
		}
	}
	go func() {
		for range time.Tick(pollInterval) {
			ask()
		}
	}()
	return ask
}

func (p *program[Tx]) listEvents(ctx context.Context) error {
	tx, err := p.Begin(ctx)
	if err != nil {
		return err
	}
	for n := 1; n <= 2; n++ {
		event := outbox.Outgoing{
			AggregateType: "order", AggregateID: p.Queue, Type: fmt.Sprint("step", n), Payload: line{"n": n},
		}
		if err := p.Enqueue(ctx, tx, event); err != nil {
			return err
		}
	}
	if events, err := outboxtest.Enqueued(ctx, tx); err != nil {
		emit(line{"refused": err.Error()})
	} else {
		var listed []line
		for _, e := range events {
			listed = append(listed, line{"type": e.Type, "aggregateId": e.AggregateID, "payload": e.Payload})
		}
		emit(line{"enqueued": listed})
	}
	return p.Rollback(ctx, tx)
}
