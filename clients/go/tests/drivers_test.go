package tests

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/outboxpgx"
	"pgoutbox.invalid/outbox/v2/outboxsql"
)

const insertEffect = "INSERT INTO effects (queue, name) VALUES ($1, $2)"

// runFirstAttempt consumes one message. Its later attempts do nothing.
func runFirstAttempt(f *fixture, c client, handle func(context.Context, transaction) error) {
	f.put("a")
	f.start(c.newQueue(f.name, f.options(outbox.Options{}), func(ctx context.Context, tx transaction, e event) error {
		if e.Attempt > 1 {
			return nil
		}
		return handle(ctx, tx)
	}))
	f.awaitEmpty()
}

// handleOnce fails the test unless the first attempt commits.
func handleOnce(f *fixture, c client, handle func(context.Context, transaction) error) {
	runFirstAttempt(f, c, handle)
	check(f.t, errors.Join(f.loggedErrors()...))
}

// instrumentedTx is an application's wrapper.
type instrumentedTx struct{ pgx.Tx }

func TestAHandlerHasAllOfPgx(t *testing.T) {
	forEach(t, pgxClients, func(t *testing.T, f *fixture, c client) {
		handleOnce(f, c, func(ctx context.Context, wrapped transaction) error {
			tx := wrapped.handle.(pgx.Tx)
			defer func() { _ = tx.Rollback(ctx) }()

			var batch pgx.Batch
			batch.Queue(insertEffect, f.name, "batch")
			batchErr := tx.SendBatch(ctx, &batch).Close()
			_, copyErr := tx.CopyFrom(ctx, pgx.Identifier{"effects"}, []string{"queue", "name"},
				pgx.CopyFromRows([][]any{{f.name, "copy"}}))
			_ = pgx.BeginFunc(ctx, tx, func(inner pgx.Tx) error {
				return errors.Join(f.write(ctx, wrapPgx(inner), "undone"), wrapPgx(inner).exec(ctx, "SELECT 1 / 0"))
			})
			rows, _ := tx.Query(ctx, "SELECT generate_series(1, 3)")
			numbers, rowsErr := pgx.CollectRows(rows, pgx.RowTo[int])
			_, enqueueErr := outboxpgx.Enqueue(ctx, instrumentedTx{tx}, order("issued", nil))
			objects := tx.LargeObjects()
			_, objectErr := objects.Create(ctx, 0)
			return errors.Join(batchErr, copyErr, rowsErr, enqueueErr, objectErr,
				f.write(ctx, wrapped, fmt.Sprint(numbers)), tx.Commit(ctx))
		})
		equal(t, "effects", f.effects(), "[1 2 3] batch copy")
	})
}

// connScanner keeps the connection of its rows.
type connScanner struct{ conn *pgx.Conn }

func (s *connScanner) ScanRow(rows pgx.Rows) error {
	s.conn = rows.Conn()
	return nil
}

func connOfRow(row pgx.Row) *pgx.Conn {
	var scanner connScanner
	_ = row.Scan(&scanner) // After a failure, the test panics.
	return scanner.conn
}

func TestAKeptConnectionOfPgxWritesNothingLater(t *testing.T) {
	ofRows := func(rows pgx.Rows, _ error) *pgx.Conn {
		defer rows.Close()
		return rows.Conn()
	}
	for name, connOf := range map[string]func(context.Context, pgx.Tx) *pgx.Conn{
		"transaction": func(_ context.Context, tx pgx.Tx) *pgx.Conn { return tx.Conn() },
		"rows":        func(ctx context.Context, tx pgx.Tx) *pgx.Conn { return ofRows(tx.Query(ctx, "SELECT 1")) },
		"batch": func(ctx context.Context, tx pgx.Tx) *pgx.Conn {
			var batch pgx.Batch
			batch.Queue("SELECT 1")
			results := tx.SendBatch(ctx, &batch)
			defer func() { _ = results.Close() }()
			return ofRows(results.Query())
		},
		"callback of a batch": func(ctx context.Context, tx pgx.Tx) *pgx.Conn {
			var batch pgx.Batch
			var scanner connScanner
			batch.Queue("SELECT 1").Query(scanner.ScanRow)
			_ = tx.SendBatch(ctx, &batch).Close()
			return scanner.conn
		},
		"scanner of a row": func(ctx context.Context, tx pgx.Tx) *pgx.Conn {
			return connOfRow(tx.QueryRow(ctx, "SELECT 1"))
		},
		"scanner of rows": func(ctx context.Context, tx pgx.Tx) *pgx.Conn {
			rows, _ := tx.Query(ctx, "SELECT 1")
			defer rows.Close()
			rows.Next()
			return connOfRow(rows)
		},
		"scanner in a batch": func(ctx context.Context, tx pgx.Tx) *pgx.Conn {
			var batch pgx.Batch
			batch.Queue("SELECT 1")
			results := tx.SendBatch(ctx, &batch)
			defer func() { _ = results.Close() }()
			return connOfRow(results.QueryRow())
		},
	} {
		t.Run(name, func(t *testing.T) {
			forEach(t, []string{"pgx"}, func(t *testing.T, f *fixture, c client) {
				kept := make(chan *pgx.Conn, 1)
				handleOnce(f, c, func(ctx context.Context, tx transaction) error {
					kept <- connOf(ctx, tx.handle.(pgx.Tx))
					return nil
				})
				eventually(t, "the attempt is over", func() bool { return c.inUse() == 0 })
				if _, err := (<-kept).Exec(t.Context(), insertEffect, f.name, "late"); err == nil {
					t.Error("the connection is still open")
				}
			})
		})
	}
}

type panickingValue struct{}

func (panickingValue) Value() (driver.Value, error) { panic("boom in Value") }

func TestACopyWritesNullForANilValuer(t *testing.T) {
	forEach(t, []string{"pgx"}, func(t *testing.T, f *fixture, c client) {
		handleOnce(f, c, func(ctx context.Context, tx transaction) error {
			rows := [][]any{{f.name, (*panickingValue)(nil)}, {f.name, sql.NullString{String: "valid", Valid: true}}}
			_, err := tx.handle.(pgx.Tx).CopyFrom(ctx, pgx.Identifier{"effects"}, []string{"queue", "name"},
				pgx.CopyFromRows(rows))
			return err
		})
		equal(t, "effects", f.effects(), "valid")
		equal(t, "rows", ask[int](t, "SELECT count(*) FROM effects WHERE queue = $1", f.name), 2)
	})
}

func TestAPanicInTheSourceOfACopyFailsTheAttempt(t *testing.T) {
	forEach(t, []string{"pgx"}, func(t *testing.T, _ *fixture, c client) {
		for _, source := range []pgx.CopyFromSource{
			pgx.CopyFromSlice(1, func(int) ([]any, error) { panic("boom in Values") }),
			pgx.CopyFromFunc(func() ([]any, error) { panic("boom in Next") }),
			pgx.CopyFromRows([][]any{{panickingValue{}}}),
		} {
			t.Run("", func(t *testing.T) {
				f := newFixture(t)
				runFirstAttempt(f, c, func(ctx context.Context, tx transaction) error {
					_, err := tx.handle.(pgx.Tx).CopyFrom(ctx, pgx.Identifier{"effects"}, []string{"name"}, source)
					return err
				})
				text := fmt.Sprint(f.loggedErrors())
				equal(t, "the log has the panic", strings.Contains(text, "boom in"), true)
				equal(t, "the log has its place", strings.Contains(text, "drivers_test.go"), true)
			})
		}
	})
}

func TestAHandlerHasAllOfDatabaseSQL(t *testing.T) {
	forEach(t, []string{"stdlib", "pq"}, func(t *testing.T, f *fixture, c client) {
		want := describeRows(t.Context(), c.begin().handle.(*sql.Tx))
		handleOnce(f, c, func(ctx context.Context, wrapped transaction) error {
			tx := wrapped.handle.(*sql.Tx)
			equal(t, "rows", describeRows(ctx, tx), want)
			stmt, err := tx.PrepareContext(ctx, insertEffect+" RETURNING name")
			if err != nil {
				return err
			}
			var name string
			err = stmt.QueryRow(f.name, sql.NullString{String: "prepared", Valid: true}).Scan(&name)
			_, execErr := stmt.Exec(f.name, name+"_again")
			if !errors.Is(tx.QueryRow("SELECT 1 WHERE false").Scan(new(int)), sql.ErrNoRows) {
				t.Error("no ErrNoRows")
			}
			return errors.Join(err, execErr)
		})
		equal(t, "effects", f.effects(), "prepared prepared_again")
	})
}

func TestStmtTakesOnlyAStatementOfTheHandlersTransaction(t *testing.T) {
	for name, driverName := range sqlDrivers {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			db, err := sql.Open(driverName, databaseURL)
			check(t, err)
			c := sqlClient(t, db)
			ofPool, err := db.Prepare(insertEffect)
			check(t, err)
			handleOnce(f, c, func(ctx context.Context, wrapped transaction) error {
				tx := wrapped.handle.(*sql.Tx)
				if _, err := tx.Stmt(ofPool).Exec(f.name, "pool"); err == nil {
					t.Error("a statement of the pool has run")
				}
				own, err := tx.PrepareContext(ctx, insertEffect)
				if err == nil {
					_, err = tx.Stmt(own).Exec(f.name, "own")
				}
				return err
			})
			equal(t, "effects", f.effects(), "own")
		})
	}
}

func openDBFromPool(t *testing.T) (*sql.DB, *pgxpool.Pool) {
	pool, err := pgxpool.New(t.Context(), databaseURL)
	check(t, err)
	t.Cleanup(pool.Close)
	return stdlib.OpenDBFromPool(pool), pool
}

func TestAWorkerRunsOnOpenDBFromPool(t *testing.T) {
	f := newFixture(t)
	db, pool := openDBFromPool(t)
	handle := func(ctx context.Context, tx transaction, e event) error {
		err := f.write(ctx, tx, fmt.Sprint("attempt", e.Attempt))
		if e.Attempt == 1 {
			_ = tx.handle.(*sql.Tx).QueryRow("SELECT 1") // An unread row costs the connection.
		}
		return err
	}
	f.put("a")
	stop := f.start(sqlClient(t, db).newQueue(f.name, f.options(outbox.Options{}), handle))
	f.awaitEmpty()
	stop()

	equal(t, "effects", f.effects(), "attempt2")
	eventually(t, "all connections are back", func() bool { return pool.Stat().AcquiredConns() == 0 })
}

func TestADiscardedConnectionOfOpenDBFromPoolLeavesThePool(t *testing.T) {
	db, pool := openDBFromPool(t)
	defer func() { check(t, db.Close()) }()
	conn, err := outboxsql.New(db).Acquire(t.Context())
	check(t, err)

	conn.Discard()

	eventually(t, "the connection is back", func() bool { return pool.Stat().AcquiredConns() == 0 })
	equal(t, "connections", pool.Stat().TotalConns(), 0)
}

func describeRows(ctx context.Context, tx *sql.Tx) (text string) {
	rows, err := tx.QueryContext(ctx, `SELECT n, 1.50::numeric(4, 2) AS price, '\x00ff'::bytea, NULL::varchar(3),
		'{"a": 1}'::jsonb, '2000-01-01'::date, 1 / (3 - n) FROM generate_series(1, $1::integer) n`, 2)
	if err != nil {
		return err.Error()
	}
	columns, _ := rows.ColumnTypes()
	values, targets := make([]any, len(columns)), make([]any, len(columns))
	for i, column := range columns {
		targets[i] = &values[i]
		text += fmt.Sprintln(*column, column.ScanType())
	}
	for rows.Next() {
		err := rows.Scan(targets...)
		text += fmt.Sprintf("%#v %v\n", values, err)
	}
	return fmt.Sprint(text, rows.Err())
}

func TestAHandlerCopiesAndReadsSeveralResultsWithPq(t *testing.T) {
	forEach(t, []string{"pq"}, func(t *testing.T, f *fixture, c client) {
		handleOnce(f, c, func(ctx context.Context, wrapped transaction) error {
			tx := wrapped.handle.(*sql.Tx)
			rows, err := tx.QueryContext(ctx, "SELECT 'a'; SELECT 'b'")
			if err != nil {
				return err
			}
			var all, one string
			for more := true; more; more = rows.NextResultSet() {
				for rows.Next() && rows.Scan(&one) == nil {
					all += one
				}
			}
			stmt, err := tx.PrepareContext(ctx, "COPY effects (queue, name) FROM STDIN")
			if err != nil {
				return err
			}
			_, rowErr := stmt.ExecContext(ctx, f.name, all)
			_, endErr := stmt.ExecContext(ctx)
			return errors.Join(rowErr, endErr, stmt.Close())
		})
		equal(t, "effects", f.effects(), "ab")
	})
}

func TestTxOfFindsOnlyTransactions(t *testing.T) {
	type prepared struct{ Tx any }
	tx := new(sql.Tx)
	circle := &prepared{}
	circle.Tx = circle
	for _, handle := range []any{tx, struct{ *sql.Tx }{tx}, &prepared{tx}, &prepared{struct{ *sql.Tx }{tx}}} {
		equal(t, fmt.Sprintf("%T", handle), outboxsql.TxOf(handle), tx)
	}
	for _, handle := range []any{nil, 1, new(sql.DB), (*prepared)(nil), &prepared{}, struct{ *prepared }{}, circle} {
		_, err := outboxsql.Enqueue(t.Context(), outboxsql.TxOf(handle), order("placed", nil))
		equal(t, fmt.Sprintf("%T", handle), err, outbox.ErrNoTransaction)
	}
	_, err := outboxpgx.Enqueue(t.Context(), nil, order("placed", nil))
	equal(t, "a nil pgx.Tx", err, outbox.ErrNoTransaction)
}
