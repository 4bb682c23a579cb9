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
	"pgoutbox.invalid/outbox/v2/outboxpgx"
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

// rollBackOver rolls a savepoint back after another goroutine has used the outer transaction.
func rollBackOver(ctx context.Context, tx transaction, work func() error) (err error) {
	_ = nest(ctx, tx, "optional", func(transaction) error {
		var other sync.WaitGroup
		other.Go(func() { err = work() })
		other.Wait()
		return io.EOF
	})
	return err
}

func TestARollbackOfAnotherGoroutinesWriteFailsTheAttempt(t *testing.T) {
	for name, write := range map[string]func(context.Context, *fixture, transaction) error{
		"INSERT": func(ctx context.Context, f *fixture, tx transaction) error { return f.write(ctx, tx, "needed") },
		"Enqueue": func(ctx context.Context, _ *fixture, tx transaction) error {
			_, err := tx.enqueue(ctx, order("needed", nil))
			return err
		},
		"in a savepoint": func(ctx context.Context, f *fixture, tx transaction) error {
			return nest(ctx, tx, "own", func(inner transaction) error { return f.write(ctx, inner, "needed") })
		},
	} {
		t.Run(name, func(t *testing.T) {
			forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
				expectRefusal(f, c, "savepoint", func(ctx context.Context, tx transaction) error {
					return rollBackOver(ctx, tx, func() error { return write(ctx, f, tx) })
				})
			})
		})
	}
}

func TestARollbackOverAnotherGoroutinesReadPasses(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		handleOnce(f, c, func(ctx context.Context, tx transaction) error {
			read := func() error { return tx.exec(ctx, "SELECT count(*) FROM effects WHERE queue IN ($1)", f.name) }
			return errors.Join(rollBackOver(ctx, tx, read), f.write(ctx, tx, "kept"))
		})
		equal(t, "effects", f.effects(), "kept")
	})
}

func TestASavepointCoversTheOuterTransactionOfItsGoroutine(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		handleOnce(f, c, func(ctx context.Context, tx transaction) error {
			err := nest(ctx, tx, "optional", func(transaction) error {
				return errors.Join(f.write(ctx, tx, "undone"), tx.exec(ctx, "SELECT 1 / 0"))
			})
			if err == nil || !strings.Contains(err.Error(), "division by zero") {
				t.Errorf("got %v, want the statement's own error", err)
			}
			return f.write(ctx, tx, "kept")
		})
		equal(t, "effects", f.effects(), "kept")
	})
}

func TestAHandlerSnoozesInsideASavepointOfAHook(t *testing.T) {
	forEach(t, []string{"pgx"}, func(t *testing.T, f *fixture, _ client) {
		q := outbox.NewQueue(f.name, outboxpgx.New(admin), f.options(outbox.Options{Concurrency: 1}))
		q.Use(func(ctx context.Context, tx pgx.Tx, _ []outbox.Message, next func(context.Context) error) error {
			return pgx.BeginFunc(ctx, tx, func(pgx.Tx) error { return next(ctx) })
		})
		outbox.On(q, "run", func(ctx context.Context, tx pgx.Tx, _ event) error {
			return errors.Join(f.write(ctx, wrapPgx(tx), "undone"), outbox.Snooze(time.Hour))
		})
		f.put("a")
		f.start(q)
		eventually(t, "the attempt is over", func() bool { return f.count("failed_at IS NOT NULL") == 1 })
		equal(t, "snoozed messages", f.count("attempts = 0 AND due_at > now() + '50 min'"), 1)
		equal(t, "effects", f.effects(), "")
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
