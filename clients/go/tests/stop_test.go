package tests

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"pgoutbox.invalid/outbox/v2"
)

func TestAHandlerCommitsAfterSIGTERM(t *testing.T) {
	for _, name := range drivers {
		t.Run(name, func(t *testing.T) {
			f, c := newFixture(t), open(t, name, databaseURL)
			running, stop := signal.NotifyContext(t.Context(), syscall.SIGTERM)
			defer stop()
			options := f.options(outbox.Options{Concurrency: 1, StopGrace: patience})
			q := c.newQueue(f.name, options, func(ctx context.Context, tx transaction, e event) error {
				if err := syscall.Kill(os.Getpid(), syscall.SIGTERM); err != nil {
					return err
				}
				<-running.Done()
				return errors.Join(tx.exec(ctx, "SELECT pg_sleep(0.1)"), f.write(ctx, tx, e.AggregateID))
			})
			f.put("first", "second")
			check(t, q.Run(running))
			equal(t, "effects", f.effects(), "first")
			equal(t, "untouched messages", f.count("attempts = 0 AND NOT leased"), 1)
		})
	}
}

func TestStopsLeaveNoGoroutineAndNoConnection(t *testing.T) {
	for _, name := range drivers {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			before := goleak.IgnoreCurrent()
			t.Cleanup(func() { goleak.VerifyNone(t, before) })
			c := open(t, name, databaseURL)
			var calls atomic.Int32
			sleep := func(ctx context.Context, tx transaction, _ event) error {
				calls.Add(1)
				return tx.exec(ctx, "SELECT pg_sleep(3600)")
			}

			missing := c.newQueue("missing", f.options(outbox.Options{}), sleep)
			stop := f.start(missing)
			eventually(t, "the start has failed", func() bool { return len(f.loggedErrors()) > 0 })
			equal(t, "alive and not ready", missing.Alive() && !missing.Ready(), true)
			stop()

			f.put("slow")
			q := c.newQueue(f.name, f.options(outbox.Options{StopGrace: time.Millisecond}), sleep)
			for run := range int32(2) {
				stop = f.start(q)
				eventually(t, "the handler runs", func() bool { return calls.Load() > run })
				equal(t, "a second Run is refused", errors.Is(q.Run(t.Context()), outbox.ErrInvalid), true)
				stop()
				equal(t, "alive or ready", q.Alive() || q.Ready(), false)
				equal(t, "messages that are back", f.count("attempts = 0 AND NOT leased"), 1)
			}
			eventually(t, "all connections are back", func() bool { return c.inUse() == 0 })
		})
	}
}

func TestMoreHandlersTimeOutThanThePoolHasConnections(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		names := numbered(2 * poolSize)
		var isCured atomic.Bool
		options := f.options(outbox.Options{Concurrency: 3, Timeout: 300 * time.Millisecond})
		stop := f.start(c.newQueue(f.name, options, func(ctx context.Context, tx transaction, e event) error {
			if err := f.write(ctx, tx, e.AggregateID); err != nil || isCured.Load() {
				return err
			}
			if slices.Index(names, e.AggregateID)%2 == 0 {
				ctx = context.WithoutCancel(ctx)
			}
			return tx.exec(ctx, "SELECT pg_sleep(3600)")
		}))
		f.put(names...)
		eventually(t, "each message has the timeout as its error",
			func() bool { return f.count("last_error LIKE '%timed out%'") == len(names) })
		isCured.Store(true)
		f.awaitEmpty()
		stop()
		equal(t, "effects", f.effects(), strings.Join(names, " "))
		equal(t, "the first logged error is ErrTimeout", errors.Is(f.loggedErrors()[0], outbox.ErrTimeout), true)
		eventually(t, "all connections are back", func() bool { return c.inUse() == 0 })
	})
}

func TestTheDefaultConcurrencyLeavesConnectionsSpare(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		var running atomic.Int32
		gate := make(chan struct{})
		f.put(numbered(2 * poolSize)...)
		f.start(c.newQueue(f.name, f.options(outbox.Options{}), func(context.Context, transaction, event) error {
			running.Add(1)
			<-gate
			return nil
		}))
		eventually(t, "each received message has a handler",
			func() bool { return running.Load() > 0 && int(running.Load()) == f.count("leased") })
		equal(t, "connections in use", c.inUse(), poolSize/2)
		close(gate)
		f.awaitEmpty()
	})
}
