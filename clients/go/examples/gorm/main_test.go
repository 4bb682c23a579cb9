package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxsql"
	"pgoutbox.invalid/outbox/v2/outboxtest"

	"examples/internal/fixture"
)

var errPlanned = errors.New("a planned failure")

func open(t *testing.T, shop *fixture.Shop, config *gorm.Config, connections int) (*gorm.DB, *sql.DB) {
	t.Helper()
	db, err := gorm.Open(postgres.Open(shop.URL), config)
	fixture.Check(t, err)
	pool, err := db.DB()
	fixture.Check(t, err)
	pool.SetMaxOpenConns(connections)
	t.Cleanup(func() { fixture.Check(t, pool.Close()) })
	return db, pool
}

// write makes an invoice and an event that have this total.
func write(tx *gorm.DB, total string) error {
	if err := tx.Create(&Invoice{OrderID: 1, Total: total}).Error; err != nil {
		return err
	}
	event := outbox.Outgoing{AggregateType: "invoice", AggregateID: total, Type: "issued", Payload: total}
	_, err := enqueue(tx.Statement.Context, tx, event)
	return err
}

// writeNested writes the totals 1 to 4. The nested transaction of 2 fails, and that of 3 succeeds.
func writeNested(tx *gorm.DB) error {
	if err := write(tx, "1"); err != nil {
		return err
	}
	err := tx.Transaction(func(inner *gorm.DB) error {
		if err := write(inner, "2"); err != nil {
			return err
		}
		return errPlanned
	})
	if !errors.Is(err, errPlanned) {
		return fmt.Errorf("the inner transaction has not failed as planned: %w", err)
	}
	if err := tx.Transaction(func(inner *gorm.DB) error { return write(inner, "3") }); err != nil {
		return err
	}
	return write(tx, "4")
}

func TestAProducerNestsTransactionsWithPrepareStmtAndAFullPool(t *testing.T) {
	shop := fixture.New(t)
	db, _ := open(t, shop, &gorm.Config{PrepareStmt: true}, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()

	fixture.Check(t, db.WithContext(ctx).Transaction(writeNested))

	shop.Expect("SELECT string_agg(total::text, '' ORDER BY id) FROM invoices", "134")
	shop.ExpectEvents("string_agg(aggregate_id, '' ORDER BY position)", "134")
}

func TestAHandlerNestsTransactionsWithPrepareStmtAndAFullPool(t *testing.T) {
	shop := fixture.New(t)
	// The queue has one connection, and its handlers have the others.
	db, pool := open(t, shop, &gorm.Config{PrepareStmt: true}, 3)

	queue := outbox.NewQueue(fixture.Queue, outboxsql.New(pool), outbox.Options{Concurrency: 2})
	outbox.OnKind(queue, orderPlaced, func(ctx context.Context, tx *sql.Tx, e outbox.Event[Placed]) error {
		err := writeNested(inTx(ctx, db, tx))
		if err == nil && e.Attempt == 1 {
			return outbox.RetryAfter(time.Millisecond, errPlanned)
		}
		return err
	})
	shop.Handle(3, queue.Run)

	shop.Expect("SELECT string_agg(total::text, '' ORDER BY total) FROM invoices", "111333444")
	shop.ExpectEvents("string_agg(aggregate_id, '' ORDER BY aggregate_id)", "111333444")

	// The handlers' sessions have not changed the *gorm.DB that they came from.
	fixture.Check(t, db.Create(&Order{ID: 1, Total: "1"}).Error)
	shop.Expect("SELECT count(*) FROM orders", "1")
}

// handleInTest returns the outcome of a handler that gets the root *gorm.DB and the session of its transaction.
func handleInTest(t *testing.T, handle func(ctx context.Context, db, session *gorm.DB) error) error {
	t.Helper()
	return handleWith(t, &gorm.Config{}, handle)
}

func handleWith(t *testing.T, config *gorm.Config, handle func(ctx context.Context, db, session *gorm.DB) error) error {
	t.Helper()
	db, pool := open(t, fixture.New(t), config, 2)
	queue := outbox.NewQueue(fixture.Queue, outboxsql.New(pool), outbox.Options{})
	outbox.OnKind(queue, orderPlaced, func(ctx context.Context, tx *sql.Tx, _ outbox.Event[Placed]) error {
		return handle(ctx, db, inTx(ctx, db, tx))
	})
	tx, err := pool.Begin()
	fixture.Check(t, err)
	defer func() { fixture.Check(t, tx.Rollback()) }()
	return outboxtest.Handle(t.Context(), queue, tx, orderPlaced.New("1", Placed{ID: 1, Total: "1"}))
}

func expectRefusal(t *testing.T, err error, remedy string) {
	t.Helper()
	if !errors.Is(err, outbox.ErrRefused) || !strings.Contains(err.Error(), remedy) {
		t.Errorf("got %v, want a refusal that names %s", err, remedy)
	}
}

func create(tx *gorm.DB) error { return tx.Create(&Invoice{OrderID: 1, Total: "1"}).Error }

func TestBeginInAHandlerFailsTheAttempt(t *testing.T) {
	for name, use := range map[string]func(tx *gorm.DB) error{
		"Commit": func(tx *gorm.DB) error {
			_ = create(tx)
			tx.Commit()
			return nil
		},
		"deferred Rollback": func(tx *gorm.DB) error {
			defer tx.Rollback()
			_ = create(tx)
			return nil
		},
		"a returned error": create,
	} {
		for _, prepares := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ",PrepareStmt=", prepares), func(t *testing.T) {
				config := &gorm.Config{PrepareStmt: prepares}
				err := handleWith(t, config, func(_ context.Context, _, session *gorm.DB) error {
					return use(session.Begin())
				})
				if !errors.Is(err, outbox.ErrRefused) && !errors.Is(err, gorm.ErrInvalidTransaction) {
					t.Errorf("got %v, want a refusal", err)
				}
			})
		}
	}
}

// GORM shares its prepared statements between all sessions, but database/sql binds each to one *sql.DB.
func TestASessionWithPrepareStmtFailsTheAttemptAndSpoilsNoOther(t *testing.T) {
	for _, isCached := range []bool{false, true} {
		t.Run(fmt.Sprint("cached=", isCached), func(t *testing.T) {
			err := handleWith(t, &gorm.Config{PrepareStmt: true}, func(_ context.Context, db, session *gorm.DB) error {
				if isCached {
					fixture.Check(t, create(db))
				}
				_ = create(session.Session(&gorm.Session{PrepareStmt: true}))
				if err := create(db); err != nil {
					t.Error("outside the handler's transaction:", err)
				}
				return nil
			})
			expectRefusal(t, err, "PrepareStmt")
		})
	}
}

func expectTotals(t *testing.T, session *gorm.DB, want string) {
	t.Helper()
	var totals []string
	fixture.Check(t, session.Model(&Invoice{}).Order("id").Pluck("total", &totals).Error)
	if got := strings.Join(totals, ""); got != want {
		t.Errorf("got the totals %q, want %q", got, want)
	}
}

// checkedInvoice refuses the total 0 in a hook.
type checkedInvoice Invoice

func (checkedInvoice) TableName() string { return "invoices" }

func (i *checkedInvoice) BeforeCreate(*gorm.DB) error {
	if i.Total == "0" {
		return errPlanned
	}
	return nil
}

func TestCreateInBatchesWritesAllOrNothing(t *testing.T) {
	fixture.Check(t, handleInTest(t, func(ctx context.Context, _, session *gorm.DB) error {
		limited, cancel := context.WithTimeout(ctx, time.Hour)
		defer cancel()
		for _, last := range []string{"0", "2"} {
			_ = session.WithContext(limited).CreateInBatches([]checkedInvoice{{Total: "1"}, {Total: last}}, 1)
		}
		expectTotals(t, session, "12")
		return nil
	}))
}

func TestAHandlerCannotEnqueueInATransactionOfTheRoot(t *testing.T) {
	err := handleInTest(t, func(ctx context.Context, db, _ *gorm.DB) error {
		return db.Transaction(func(tx *gorm.DB) error {
			_, err := enqueue(ctx, tx, invoiceIssued.New("1", Issued{Total: "1"}))
			return err
		})
	})
	if !errors.Is(err, outbox.ErrOutside) {
		t.Errorf("got %v, want ErrOutside", err)
	}
}

func TestASavepointIsRolledBackWhateverBecomesOfItsContext(t *testing.T) {
	fail := func(tx *gorm.DB) error { return errors.Join(write(tx, "0"), errPlanned) }
	for name, undone := range map[string]func(live, limited *gorm.DB, cancel func()){
		"it ends inside": func(_, limited *gorm.DB, cancel func()) {
			_ = limited.Transaction(func(tx *gorm.DB) error {
				defer cancel()
				return fail(tx)
			})
		},
		"it has ended before": func(live, limited *gorm.DB, cancel func()) {
			cancel()
			_ = limited.Transaction(func(*gorm.DB) error { return fail(live) })
		},
		"only the rollback has it": func(live, limited *gorm.DB, cancel func()) {
			live.SavePoint("own")
			_ = fail(live)
			cancel()
			limited.RollbackTo("own")
		},
	} {
		t.Run(name, func(t *testing.T) {
			fixture.Check(t, handleInTest(t, func(ctx context.Context, _, session *gorm.DB) error {
				limited, cancel := context.WithCancel(ctx)
				defer cancel()
				fixture.Check(t, session.WithContext(limited).Transaction(create))
				undone(session, session.WithContext(limited), cancel)
				expectTotals(t, session, "1")
				return nil
			}))
		})
	}
}

func TestWithoutForGORMALostRollbackFailsTheAttempt(t *testing.T) {
	err := handleInTest(t, func(ctx context.Context, _, session *gorm.DB) error {
		session.Statement.ConnPool = outboxsql.TxOf(session.Statement.ConnPool)
		limited, cancel := context.WithCancel(ctx)
		defer cancel()
		_ = session.WithContext(limited).Transaction(func(tx *gorm.DB) error {
			defer cancel()
			return errors.Join(write(tx, "1"), errPlanned)
		})
		return nil
	})
	expectRefusal(t, err, "ForGORM")
}

// hookedOrder enqueues its event in a hook.
type hookedOrder Order

func (hookedOrder) TableName() string { return "orders" }

func (o *hookedOrder) BeforeCreate(tx *gorm.DB) error {
	event := outbox.Outgoing{AggregateType: "hooked", AggregateID: o.Total, Type: "placed", Payload: o}
	_, err := enqueue(tx.Statement.Context, tx, event)
	return err
}

func TestAHookEnqueuesOnlyInATransaction(t *testing.T) {
	for _, prepares := range []bool{false, true} {
		t.Run(fmt.Sprint("PrepareStmt=", prepares), func(t *testing.T) {
			shop := fixture.New(t)
			usual, _ := open(t, shop, &gorm.Config{PrepareStmt: prepares}, 2)
			skipping, _ := open(t, shop, &gorm.Config{PrepareStmt: prepares, SkipDefaultTransaction: true}, 2)

			fixture.Check(t, usual.Create(&hookedOrder{ID: 1, Total: "1"}).Error)
			if err := skipping.Create(&hookedOrder{ID: 2, Total: "2"}).Error; !errors.Is(err, outbox.ErrNoTransaction) {
				t.Errorf("under SkipDefaultTransaction: got %v, want ErrNoTransaction", err)
			}
			fixture.Check(t, skipping.Transaction(func(tx *gorm.DB) error {
				return tx.Create(&hookedOrder{ID: 3, Total: "3"}).Error
			}))
			if usual.Create(&hookedOrder{ID: 1, Total: "4"}).Error == nil {
				t.Error("a duplicate order was created")
			}

			shop.Expect("SELECT string_agg(total::text, '' ORDER BY id) FROM orders", "13")
			shop.ExpectEvents("string_agg(aggregate_id, '' ORDER BY position)", "13")
		})
	}
}
