package tests

import (
	"context"
	"database/sql"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"
	"pgoutbox.invalid/outbox/v2/outboxsql"
	"pgoutbox.invalid/outbox/v2/outboxtest"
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

// retryAfterCancel writes in a savepoint whose context then ends, and writes again in another.
func retryAfterCancel(f *fixture, cause, outcome error) func(context.Context, transaction) error {
	return func(ctx context.Context, tx transaction) error {
		limited, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		_ = nest(limited, tx, "first", func(inner transaction) error {
			defer cancel(cause)
			return errors.Join(f.write(ctx, inner, "first"), outcome)
		})
		return nest(ctx, tx, "second", func(inner transaction) error { return f.write(ctx, inner, "second") })
	}
}

func TestASavepointOfPgxIsRolledBackAfterItsContextHasEnded(t *testing.T) {
	for name, outcome := range map[string]error{"Rollback": io.EOF, "Commit": nil} {
		t.Run(name, func(t *testing.T) {
			forEach(t, []string{"pgx"}, func(t *testing.T, f *fixture, c client) {
				handleOnce(f, c, retryAfterCancel(f, nil, outcome))
				equal(t, "effects", f.effects(), "second")
			})
		})
	}
}

func TestALostRollbackOfDatabaseSQLFailsTheAttempt(t *testing.T) {
	for name, cause := range map[string]error{"timeout": context.DeadlineExceeded, "cancel": nil} {
		t.Run(name, func(t *testing.T) {
			forEach(t, []string{"stdlib", "pq"}, func(t *testing.T, f *fixture, c client) {
				expectRefusal(f, c, "handler's context", retryAfterCancel(f, cause, io.EOF))
			})
		})
	}
}

// execAll sends each text by itself.
func execAll(ctx context.Context, tx transaction, texts ...string) (err error) {
	for _, text := range texts {
		err = errors.Join(err, tx.exec(ctx, text))
	}
	return err
}

func TestTheReleaseOfAnOuterSavepointHidesNoLostRollback(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		expectRefusal(f, c, "handler's context", func(ctx context.Context, tx transaction) error {
			limited, cancel := context.WithCancelCause(ctx)
			err := errors.Join(tx.exec(ctx, `SAVEPOINT "outer"`), tx.exec(limited, `SAVEPOINT "inner"`),
				f.write(limited, tx, "undone"))
			cancel(io.EOF)
			_ = tx.exec(limited, `ROLLBACK TO "inner"`)
			return errors.Join(err, tx.exec(ctx, `RELEASE "outer"`))
		})
	})
}

func TestReleasedSavepointsPassUnderADeferredCancel(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		handleOnce(f, c, func(ctx context.Context, tx transaction) error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			return errors.Join(f.write(ctx, tx, "kept"), execAll(ctx, tx,
				"SAVEPOINT Plain", `release savepoint "plain" -- the same name`,
				`SAVEPOINT"a; B"; SAVEPOINT implied`, `RELEASE "a; B";`,
				"SAVEPOINT undone", "ROLLBACK TO undone"))
		})
		equal(t, "effects", f.effects(), "kept")
	})
}

type sqlHook = outbox.Hook[*sql.Tx]

func shorten(ctx context.Context, _ *sql.Tx, _ []outbox.Message, next func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(io.EOF)
	return next(ctx)
}

func nestNext(ctx context.Context, tx *sql.Tx, _ []outbox.Message, next func(context.Context) error) error {
	return nest(ctx, wrapSQL(tx), "hook", func(transaction) error { return next(ctx) })
}

// handleBatch runs two handlers in one transaction. Each leaves a savepoint open, as GORM does.
func handleBatch(f *fixture, c client, hooks ...sqlHook) error {
	q := outbox.NewQueue(f.name, outboxsql.New(nil), outbox.Options{})
	for _, each := range hooks {
		q.Use(each)
	}
	for _, name := range []string{"first", "second"} {
		outbox.OnBatch(q, name, func(ctx context.Context, tx *sql.Tx, _ []event) error {
			return nest(ctx, wrapSQL(tx), name, func(inner transaction) error { return f.write(ctx, inner, name) })
		})
	}
	return outboxtest.Handle(f.t.Context(), q, c.begin().handle.(*sql.Tx), order("first", nil), order("second", nil))
}

func TestAHookThatShortensTheContextHasNoSavepointRefused(t *testing.T) {
	forEach(t, []string{"stdlib"}, func(t *testing.T, f *fixture, c client) {
		check(t, handleBatch(f, c, shorten))
		check(t, handleBatch(f, c, shorten, nestNext, shorten))
	})
}

func TestALostRollbackOfAHookFailsTheAttempt(t *testing.T) {
	careless := func(ctx context.Context, tx *sql.Tx, _ []outbox.Message, next func(context.Context) error) error {
		limited, cancel := context.WithCancel(ctx)
		defer cancel()
		_ = nest(limited, wrapSQL(tx), "hook", func(transaction) error {
			defer cancel()
			return errors.Join(next(ctx), io.EOF)
		})
		return nil
	}
	forEach(t, []string{"stdlib"}, func(t *testing.T, f *fixture, c client) {
		if err := handleBatch(f, c, careless); !errors.Is(err, outbox.ErrRefused) {
			t.Errorf("got %v, want ErrRefused", err)
		}
	})
}

func expectSnooze(f *fixture, c client, handle handler) {
	f.put("a")
	f.start(c.newQueue(f.name, f.options(outbox.Options{}), handle))
	eventually(f.t, "the attempt is over", func() bool { return f.count("failed_at IS NOT NULL") == 1 })
	equal(f.t, "snoozed messages", f.count("attempts = 0 AND due_at > now() + '50 min'"), 1)
}

func TestALostRollbackHidesNoOutcomeOfTheHandler(t *testing.T) {
	forEach(t, []string{"stdlib"}, func(t *testing.T, f *fixture, c client) {
		expectSnooze(f, c, func(ctx context.Context, tx transaction, _ event) error {
			return errors.Join(retryAfterCancel(f, nil, io.EOF)(ctx, tx), outbox.Snooze(time.Hour))
		})
	})
}

func TestARollbackOverAnotherGoroutineHidesNoOutcomeOfTheHandler(t *testing.T) {
	forEach(t, drivers, func(t *testing.T, f *fixture, c client) {
		expectSnooze(f, c, func(ctx context.Context, tx transaction, _ event) error {
			return nest(ctx, tx, "whole", func(transaction) error {
				err := inGoroutine(func() error { return f.write(ctx, tx, "undone") })
				return errors.Join(err, outbox.Snooze(time.Hour))
			})
		})
	})
}

func inGoroutine(work func() error) error {
	outcome := make(chan error)
	go func() { outcome <- work() }()
	return <-outcome
}

// rollBackOver rolls a savepoint back after another goroutine has used the outer transaction.
func rollBackOver(ctx context.Context, tx transaction, work func() error) (err error) {
	_ = nest(ctx, tx, "optional", func(transaction) error {
		err = inGoroutine(work)
		return io.EOF
	})
	return err
}

func TestARollbackOfAnotherGoroutinesStatementFailsTheAttempt(t *testing.T) {
	for name, write := range map[string]func(context.Context, *fixture, transaction) error{
		"INSERT": func(ctx context.Context, f *fixture, tx transaction) error { return f.write(ctx, tx, "needed") },
		"SELECT": func(ctx context.Context, _ *fixture, tx transaction) error { return tx.exec(ctx, "SELECT 1") },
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
			keptErr := nest(ctx, tx, "kept", func(inner transaction) error {
				limited, cancel := context.WithTimeout(ctx, time.Hour)
				defer cancel()
				return inGoroutine(func() error { return f.write(limited, inner, "kept") })
			})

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
