package outbox_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"
)

func accept[T any](context.Context, pgx.Tx, outbox.Event[T]) error { return nil }

func acceptBatch(context.Context, pgx.Tx, []outbox.Event[any]) error { return nil }

func TestRunRefusesWhatCannotBeHonoured(t *testing.T) {
	// The context has ended, so nothing connects.
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	pool, err := pgxpool.New(ctx, "host="+t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer pool.Close()
	type queue = *outbox.Queue[pgx.Tx]
	build := func(name string, driver outbox.Driver[pgx.Tx], options outbox.Options) queue {
		q := outbox.NewQueue(name, driver, options)
		outbox.On(q, "placed", accept[any])
		return q
	}
	withOptions := func(options outbox.Options) queue { return build("q", outboxpgx.New(pool), options) }
	with := func(register func(queue)) queue {
		q := withOptions(outbox.Options{})
		register(q)
		return q
	}
	if err := withOptions(outbox.Options{}).Run(ctx); err != nil {
		t.Fatal("a sound queue:", err)
	}
	mixed := outbox.NewQueue("q", outboxpgx.New(pool), outbox.Options{})
	outbox.OnBatch(mixed, "paid", acceptBatch)
	outbox.On(mixed, "placed", accept[any])
	if err := mixed.Run(ctx); err == nil || !strings.Contains(err.Error(), "order") {
		t.Errorf("got %v, want advice that keeps an aggregate's order", err)
	}
	for name, q := range map[string]queue{
		"a nil queue":         nil,
		"a zero queue":        {},
		"no driver":           build("q", nil, outbox.Options{}),
		"a nil pool":          build("q", outboxpgx.New(nil), outbox.Options{}),
		"no name":             build("", outboxpgx.New(pool), outbox.Options{}),
		"a NUL in the name":   build("q\x00", outboxpgx.New(pool), outbox.Options{}),
		"no handler":          outbox.NewQueue("q", outboxpgx.New(pool), outbox.Options{}),
		"a negative timeout":  withOptions(outbox.Options{Timeout: -time.Second}),
		"no concurrency":      withOptions(outbox.Options{Concurrency: -1}),
		"a size, no batches":  withOptions(outbox.Options{BatchSize: 10}),
		"a bad listener":      withOptions(outbox.Options{Listener: outboxpgx.NewListener("port=x")}),
		"a second handler":    with(func(q queue) { outbox.On(q, "paid", accept[any], outbox.OrType("placed")) }),
		"a nil handler":       with(func(q queue) { outbox.On[any](q, "paid", nil) }),
		"a nil batch handler": with(func(q queue) { outbox.OnBatch[any](q, "paid", nil) }),
		"On, then OnBatch":    with(func(q queue) { outbox.OnBatch(q, "paid", acceptBatch) }),
		"OnBatch, then On":    mixed,
		"a nil hook":          with(func(q queue) { q.Use(nil) }),
		"no aggregate type":   with(func(q queue) { outbox.OnKind(q, outbox.Kind[any]{Type: "paid"}, accept[any]) }),
		"unexported fields":   with(func(q queue) { outbox.On(q, "paid", accept[struct{ cents int }]) }),
		"an interface":        with(func(q queue) { outbox.On(q, "paid", accept[io.Reader]) }),
	} {
		if err := q.Run(ctx); !errors.Is(err, outbox.ErrInvalid) || q.Alive() || q.Ready() {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

type state struct{ alive, ready bool }

func (s state) Alive() bool { return s.alive }
func (s state) Ready() bool { return s.ready }

func TestProbesNeedAllQueues(t *testing.T) {
	for _, c := range []struct {
		path   string
		queues []outbox.Prober
		want   int
	}{
		{"/livez", []outbox.Prober{state{true, true}, state{true, false}}, http.StatusOK},
		{"/health/readyz", []outbox.Prober{state{true, true}}, http.StatusOK},
		{"/readyz", []outbox.Prober{state{true, true}, state{true, false}}, http.StatusServiceUnavailable},
		{"/livez", []outbox.Prober{state{}}, http.StatusServiceUnavailable},
		{"/livez", []outbox.Prober{nil}, http.StatusServiceUnavailable},
		{"/livez", nil, http.StatusServiceUnavailable},
		{"/other", []outbox.Prober{state{true, true}}, http.StatusNotFound},
	} {
		answer := httptest.NewRecorder()
		outbox.Probes(c.queues...).ServeHTTP(answer, httptest.NewRequest(http.MethodGet, c.path, nil))
		if answer.Code != c.want {
			t.Errorf("%s of %v: got %d, want %d", c.path, c.queues, answer.Code, c.want)
		}
	}
}
