// Package tests has the library's tests that need a database. OUTBOX_TEST_DATABASE is the URL of one with outbox,
// for a superuser.
package tests

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"go.uber.org/goleak"

	"pgoutbox.invalid/outbox/v2"
)

const patience = time.Minute

var (
	databaseURL = os.Getenv("OUTBOX_TEST_DATABASE")
	admin       *pgxpool.Pool
)

const schema = `
CREATE TABLE IF NOT EXISTS effects (n bigint GENERATED ALWAYS AS IDENTITY, queue text, name text);
CREATE TABLE IF NOT EXISTS deferred (n integer UNIQUE DEFERRABLE INITIALLY DEFERRED)`

// TestMain fails if any goroutine outlasts the tests.
func TestMain(m *testing.M) {
	if databaseURL == "" {
		log.Fatal("OUTBOX_TEST_DATABASE is not set")
	}
	var err error
	if admin, err = pgxpool.New(context.Background(), databaseURL); err == nil {
		_, err = admin.Exec(context.Background(), schema)
	}
	if err != nil {
		log.Fatal(err)
	}
	status := m.Run()
	admin.Close()
	if status == 0 {
		if err := goleak.Find(); err != nil {
			log.Fatal(err)
		}
	}
	os.Exit(status)
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T comparable](t testing.TB, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func eventually(t testing.TB, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("waited in vain until", what)
		}
	}
}

func ask[T any](t testing.TB, query string, args ...any) (value T) {
	t.Helper()
	check(t, admin.QueryRow(context.Background(), query, args...).Scan(&value))
	return value
}

// fixture is a new queue in the database, and the log of its worker.
type fixture struct {
	t    *testing.T
	name string

	mutex  sync.Mutex
	logged []error
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{t: t, name: "q" + strings.ToLower(rand.Text())}
	ask[string](t, "SELECT outbox.subscribe_queue('OUTBOX', $1)::text", f.name)
	// The kit has a limit of queues.
	t.Cleanup(func() { ask[int](t, "SELECT count(*) FROM outbox.unsubscribe('OUTBOX', $1, forget => true)", f.name) })
	return f
}

// put stores a message of the type "run" for each aggregate id, all at once.
func (f *fixture) put(aggregateIDs ...string) {
	ask[int](f.t, "SELECT count(outbox.put_message($1, 'order', id, 'run', '{}')) FROM unnest($2::text[]) id",
		f.name, aggregateIDs)
}

func numbered(count int) (names []string) {
	for i := range count {
		names = append(names, fmt.Sprintf("%03d", i))
	}
	return names
}

// count returns how many of the queue's messages meet the condition.
func (f *fixture) count(condition string) int {
	return ask[int](f.t, "SELECT count(*) FROM outbox.queued_message "+
		"WHERE queue = (SELECT id FROM outbox.queue WHERE name = $1) AND "+condition, f.name)
}

func (f *fixture) awaitEmpty() {
	f.t.Helper()
	eventually(f.t, "the queue is empty", func() bool { return f.count("true") == 0 })
}

func (f *fixture) write(ctx context.Context, tx transaction, name string) error {
	return tx.exec(ctx, "INSERT INTO effects (queue, name) VALUES ($1, $2)", f.name, name)
}

// effects returns the names that were written, in alphabetical order.
func (f *fixture) effects() string {
	return ask[string](f.t,
		`SELECT coalesce(string_agg(name, ' ' ORDER BY name COLLATE "C"), '') FROM effects WHERE queue = $1`, f.name)
}

func (f *fixture) options(options outbox.Options) outbox.Options {
	options.Logger = slog.New(errorLog{f})
	return options
}

// loggedErrors returns those of the log's warnings and errors.
func (f *fixture) loggedErrors() []error {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	return slices.Clone(f.logged)
}

// start runs a worker until stop is called, or the test ends. Both wait for Run.
func (f *fixture) start(q runner) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- q.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			f.t.Error("Run:", err)
		}
	})
	f.t.Cleanup(stop)
	return stop
}

type errorLog struct{ *fixture }

func (errorLog) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }
func (l errorLog) WithAttrs([]slog.Attr) slog.Handler             { return l }
func (l errorLog) WithGroup(string) slog.Handler                  { return l }

func (l errorLog) Handle(_ context.Context, record slog.Record) error {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	for field := range record.Attrs {
		if err, ok := field.Value.Any().(error); ok {
			l.logged = append(l.logged, err)
			l.t.Logf("%s: %.200v", record.Message, err)
		}
	}
	return nil
}
