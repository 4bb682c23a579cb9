package tests

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pgoutbox.invalid/outbox/v2"
)

// circular is its own cause.
type circular struct{}

func (c circular) Error() string { return "circular" }
func (c circular) Unwrap() error { return c }

func TestEachWayToEndAHandlerHasItsOutcome(t *testing.T) {
	const (
		snoozed = "attempts = 0 AND failed_at IS NOT NULL AND due_at > now() + '50 min'"
		parked  = "attempts = 1 AND parked"
	)
	failed := func(text string) string { return "attempts > 1 AND NOT parked AND last_error LIKE '%" + text + "%'" }
	snooze, other := outbox.Snooze(time.Hour), errors.New("other")
	returning := func(err error) func() error { return func() error { return err } }
	cases := map[string]struct {
		end  func() error
		want string
	}{
		"Park(nil)":                {returning(outbox.Park(nil)), parked},
		"RetryAfter(nil)":          {returning(outbox.RetryAfter(time.Hour, nil)), "attempts = 1 AND due_at > now() + '50 min'"},
		"an endless RetryAfter":    {returning(outbox.RetryAfter(1<<63-1, other)), "due_at > now() + '359 days'"},
		"a wrapped snooze":         {returning(fmt.Errorf("busy: %w", snooze)), snoozed},
		"joined snoozes":           {returning(errors.Join(snooze, nil, snooze)), snoozed},
		"a snooze and an error":    {returning(errors.Join(snooze, other)), failed("other")},
		"an error and a snooze":    {returning(fmt.Errorf("%w: %w", other, snooze)), failed("other")},
		"a snooze and Park":        {returning(errors.Join(snooze, outbox.Park(nil))), parked},
		"a nil pointer":            {returning((*outbox.SnoozeError)(nil)), failed("cannot be read")},
		"an error without text":    {returning(errors.New("")), failed("errorString")},
		"an error that has no end": {returning(circular{}), failed("circular")},
		"a panic":                  {func() error { panic("boom") }, failed("boom%handlers_test.go")},
		"Goexit":                   {func() error { runtime.Goexit(); return nil }, failed("goroutine")},
	}
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		f.put(slices.Collect(maps.Keys(cases))...)
		f.start(c.newQueue(f.name, f.options(outbox.Options{}), func(ctx context.Context, tx transaction, e event) error {
			if err := f.write(ctx, tx, e.AggregateID); err != nil || e.AggregateID == "sound" {
				return err
			}
			return cases[e.AggregateID].end()
		}))
		for name, c := range cases {
			eventually(t, name+" has its outcome", func() bool {
				return f.count("NOT leased AND (message).aggregate_id = '"+name+"' AND "+c.want) == 1
			})
		}
		f.put("sound")
		eventually(t, "the worker goes on", func() bool { return f.effects() == "sound" })
	})
}

func TestOnlyInnerStepsGetAHooksContext(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		var outer, inner atomic.Int64
		remaining := func(ctx context.Context) int64 {
			deadline, _ := ctx.Deadline()
			return int64(time.Until(deadline).Round(time.Hour).Hours())
		}
		observe := func(ctx context.Context, next func(context.Context) error) error {
			defer func() { outer.Store(remaining(ctx)) }()
			return errors.Join(next(ctx), ctx.Err())
		}
		shorten := func(ctx context.Context, next func(context.Context) error) error {
			ctx, cancel := context.WithTimeout(ctx, time.Hour)
			defer cancel()
			return next(ctx)
		}
		handle := func(ctx context.Context, tx transaction, e event) error {
			inner.Store(remaining(ctx))
			return f.write(ctx, tx, fmt.Sprint(e.Attempt))
		}
		f.put("a")
		f.start(c.newQueue(f.name, f.options(outbox.Options{Timeout: 5 * time.Hour}), handle, observe, shorten))
		f.awaitEmpty()
		equal(t, "hours of the outer hook and the handler", [2]int64{outer.Load(), inner.Load()}, [2]int64{5, 1})
		equal(t, "the attempt that has committed", f.effects(), "1")
	})
}

func TestCarelessHooksFail(t *testing.T) {
	type next = func(context.Context) error
	hooks := map[string]hook{
		"twice": func(ctx context.Context, next next) error { return errors.Join(next(ctx), next(ctx)) },
		"never": func(context.Context, next) error { return nil },
		"recovers": func(ctx context.Context, next next) error {
			defer func() { _ = recover() }()
			return next(ctx)
		},
	}
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		for name, careless := range hooks {
			calls := 0
			q := c.newQueue(f.name, outbox.Options{}, func(context.Context, transaction, event) error {
				if calls++; name == "recovers" {
					panic("boom")
				}
				return nil
			}, careless)
			err := q.handleInTest(t.Context(), c.begin(), order("run", nil))
			if !errors.Is(err, outbox.ErrRefused) || calls > 1 {
				t.Errorf("%s: got %v after %d calls", name, err, calls)
			}
		}
	})
}

func TestAnEndedTransactionRefusesAGoroutineThatGoesOn(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		names := numbered(20)
		refusals := make(chan error, len(names))
		f.put(names...)
		f.start(c.newQueue(f.name, f.options(outbox.Options{}), func(ctx context.Context, tx transaction, e event) error {
			if err := f.write(ctx, tx, e.AggregateID); err != nil || e.Attempt > 1 {
				return err
			}
			go func() {
				for {
					if err := f.write(context.Background(), tx, "stray"); err != nil {
						refusals <- err
						return
					}
				}
			}()
			time.Sleep(time.Duration(slices.Index(names, e.AggregateID)) * 50 * time.Microsecond)
			return errors.New("no")
		}))
		f.awaitEmpty()
		eventually(t, "each goroutine is refused", func() bool { return len(refusals) == len(names) })
		equal(t, "effects", f.effects(), strings.Join(names, " "))
	})
}
