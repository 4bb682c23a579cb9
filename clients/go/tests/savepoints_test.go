package tests

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"pgoutbox.invalid/outbox/v2"
)

// nest runs work in a savepoint: with pgx's own call, or with the statements of GORM's Transaction().
func nest(ctx context.Context, tx transaction, name string, work func(transaction) error) error {
	if outer, ok := tx.handle.(pgx.Tx); ok {
		return pgx.BeginFunc(ctx, outer, func(inner pgx.Tx) error { return work(wrapPgx(inner)) })
	}
	if err := tx.exec(ctx, "SAVEPOINT "+name); err != nil {
		return err
	}
	err := work(tx)
	if err != nil {
		_ = tx.exec(ctx, "ROLLBACK TO SAVEPOINT "+name)
	}
	return err
}

// expectRefusal fails the test unless the first attempt is refused with this text, and leaves no effect.
func expectRefusal(f *fixture, c client, text string, handle func(context.Context, transaction) error) {
	runFirstAttempt(f, c, handle)
	err := errors.Join(f.loggedErrors()...)
	if !errors.Is(err, outbox.ErrRefused) || !strings.Contains(err.Error(), text) {
		f.t.Errorf("got %v, want a refusal with %q", err, text)
	}
	equal(f.t, "effects", f.effects(), "")
}

// retryAfterTimeout writes in a savepoint whose context then times out, and writes again in another.
func retryAfterTimeout(f *fixture, outcome error) func(context.Context, transaction) error {
	return func(ctx context.Context, tx transaction) error {
		limited, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_ = nest(limited, tx, "first", func(inner transaction) error {
			err := f.write(ctx, inner, "first")
			<-limited.Done()
			return errors.Join(err, outcome)
		})
		return nest(ctx, tx, "second", func(inner transaction) error { return f.write(ctx, inner, "second") })
	}
}

func TestASavepointOfPgxIsRolledBackAfterItsContextHasEnded(t *testing.T) {
	for name, outcome := range map[string]error{"Rollback": io.EOF, "Commit": nil} {
		t.Run(name, func(t *testing.T) {
			forEach(t, []string{"pgx"}, func(t *testing.T, f *fixture, c client) {
				handleOnce(f, c, retryAfterTimeout(f, outcome))
				equal(t, "effects", f.effects(), "second")
			})
		})
	}
}

func TestALostRollbackOfDatabaseSQLFailsTheAttempt(t *testing.T) {
	forEach(t, []string{"stdlib", "pq"}, func(t *testing.T, f *fixture, c client) {
		expectRefusal(f, c, "handler's context", retryAfterTimeout(f, io.EOF))
	})
}

func TestALostRollbackHidesNoOutcomeOfTheHandler(t *testing.T) {
	forEach(t, []string{"stdlib"}, func(t *testing.T, f *fixture, c client) {
		f.put("a")
		f.start(c.newQueue(f.name, f.options(outbox.Options{}), func(ctx context.Context, tx transaction, _ event) error {
			return errors.Join(retryAfterTimeout(f, io.EOF)(ctx, tx), outbox.Snooze(time.Hour))
		}))
		eventually(t, "the attempt is over", func() bool { return f.count("failed_at IS NOT NULL") == 1 })
		equal(t, "snoozed messages", f.count("attempts = 0 AND due_at > now() + '50 min'"), 1)
	})
}

func TestARollbackOfAnotherGoroutinesWriteFailsTheAttempt(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		expectRefusal(f, c, "savepoint", func(ctx context.Context, tx transaction) (err error) {
			_ = nest(ctx, tx, "optional", func(transaction) error {
				var other sync.WaitGroup
				other.Go(func() { err = f.write(ctx, tx, "needed") })
				other.Wait()
				return io.EOF
			})
			return err
		})
	})
}

func TestSoundSavepointsPass(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		handleOnce(f, c, func(ctx context.Context, tx transaction) error {
			limited, cancel := context.WithTimeout(ctx, time.Hour)
			keptErr := nest(limited, tx, "kept", func(inner transaction) (err error) {
				var other sync.WaitGroup
				other.Go(func() { err = f.write(limited, inner, "kept") })
				other.Wait()
				return err
			})
			cancel()

			failing, fail := context.WithCancelCause(ctx)
			defer fail(nil)
			_ = nest(ctx, tx, "undone", func(outer transaction) error {
				return nest(failing, outer, "deep", func(inner transaction) error {
					defer fail(io.EOF)
					return errors.Join(f.write(failing, inner, "undone"), io.EOF)
				})
			})

			later, end := context.WithCancelCause(ctx)
			defer end(io.EOF)
			return errors.Join(keptErr, tx.exec(later, "SAVEPOINT released"), f.write(later, tx, "released"),
				tx.exec(later, "RELEASE released"))
		})
		equal(t, "effects", f.effects(), "kept released")
	})
}
