package outboxpgx

import (
	"cmp"
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// guardedTx is a handler's transaction, or one of its savepoints. It embeds the interface, which pgx may extend.
type guardedTx struct {
	pgx.Tx
	seal  *driver.Seal
	conn  *pgx.Conn
	outer *guardedTx // is nil unless this is a savepoint

	// The seal's turn guards these.
	calls    int // through this handle, or one inside it
	before   int // the whole transaction's calls when the savepoint began
	isClosed bool
}

var errSharedSavepoint = fmt.Errorf("%w: the rollback of a savepoint covers a statement of an outer transaction: "+
	"while a savepoint is open, send all statements through it", outbox.ErrRefused)

type sealQuestion struct{}

// sealOf returns the seal of a handler's transaction, or nil. The application may have wrapped that transaction,
// so it asks with an empty statement, which a guardedTx answers itself.
func sealOf(ctx context.Context, tx pgx.Tx) (seal *driver.Seal) {
	if guarded, ok := tx.(*guardedTx); ok {
		return guarded.seal
	}
	_, _ = tx.Exec(context.WithValue(ctx, sealQuestion{}, &seal), "") // Only the answer matters.
	return seal
}

func (g *guardedTx) do(call func() error, texts ...string) error {
	return g.inTurn(func() error {
		for handle := g; handle != nil; handle = handle.outer {
			handle.calls++
		}
		return call()
	}, texts...)
}

func (g *guardedTx) inTurn(call func() error, texts ...string) error {
	return g.seal.Do(func() error {
		// The bare connection, or the name of a prepared statement, can end the transaction past the seal.
		if g.conn.PgConn().TxStatus() == 'I' {
			return g.seal.Refuse(driver.ErrRolledBack)
		}
		return call()
	}, texts...)
}

func (g *guardedTx) allCalls() int {
	if g.outer != nil {
		return g.outer.allCalls()
	}
	return g.calls
}

func (g *guardedTx) Begin(ctx context.Context) (pgx.Tx, error) {
	savepoint := &guardedTx{seal: g.seal, conn: g.conn, outer: g}
	err := g.do(func() (err error) {
		savepoint.before = g.allCalls()
		savepoint.Tx, err = g.Tx.Begin(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	return savepoint, nil
}

func (g *guardedTx) Commit(ctx context.Context) error {
	if g.outer == nil {
		return g.seal.SkipCommit()
	}
	return g.inTurn(func() error {
		// As with a real transaction, a commit that fails leaves no writes.
		if err := ctx.Err(); err != nil {
			return cmp.Or(g.rollBackSavepoint(ctx), err)
		}
		g.isClosed = true
		return g.Tx.Commit(context.WithoutCancel(ctx))
	})
}

// rollBackSavepoint detaches the context. With one that has ended, pgx would send nothing, and the writes would stay.
func (g *guardedTx) rollBackSavepoint(ctx context.Context) error {
	if !g.isClosed && g.allCalls() != g.before+g.calls {
		return g.seal.Refuse(errSharedSavepoint)
	}
	g.isClosed = true
	return g.Tx.Rollback(context.WithoutCancel(ctx))
}

func (g *guardedTx) Rollback(ctx context.Context) error {
	if g.outer != nil {
		return g.inTurn(func() error { return g.rollBackSavepoint(ctx) })
	}
	if !g.seal.RollBack() {
		return pgx.ErrTxClosed
	}
	return nil
}

func (g *guardedTx) Exec(ctx context.Context, sql string, args ...any) (tag pgconn.CommandTag, err error) {
	if answer, ok := ctx.Value(sealQuestion{}).(**driver.Seal); ok && sql == "" {
		*answer = g.seal
		return tag, nil
	}
	err = g.do(func() (err error) { tag, err = g.Tx.Exec(ctx, sql, args...); return err }, sql)
	return tag, err
}

func (g *guardedTx) Prepare(ctx context.Context, name, sql string) (d *pgconn.StatementDescription, err error) {
	err = g.do(func() (err error) { d, err = g.Tx.Prepare(ctx, name, sql); return err }, sql)
	return d, err
}

func (g *guardedTx) CopyFrom(
	ctx context.Context, table pgx.Identifier, columns []string, source pgx.CopyFromSource,
) (count int64, err error) {
	safe := &safeSource{source: source, seal: g.seal}
	err = g.do(func() (err error) { count, err = g.Tx.CopyFrom(ctx, table, columns, safe); return err })
	return count, err
}

func (g *guardedTx) Query(ctx context.Context, sql string, args ...any) (result pgx.Rows, err error) {
	err = g.do(func() (err error) {
		if result, err = g.Tx.Query(ctx, sql, args...); err == nil {
			result = &openRows{guardedRows{result, g.seal}, g.seal.Reading()}
		}
		return err
	}, sql)
	if result == nil {
		// Callers of pgx may ignore the error here, and find it in the rows.
		result = refusedRows{err: err}
	}
	return result, err
}

func (g *guardedTx) QueryRow(ctx context.Context, sql string, args ...any) (result pgx.Row) {
	query := func() error {
		result = &openRow{g.Tx.QueryRow(ctx, sql, args...), g.seal.Reading()}
		return nil
	}
	if err := g.do(query, sql); err != nil {
		return refusedRows{err: err}
	}
	return result
}

func (g *guardedTx) SendBatch(ctx context.Context, batch *pgx.Batch) (result pgx.BatchResults) {
	texts := make([]string, batch.Len())
	for i, query := range batch.QueuedQueries {
		texts[i] = query.SQL
	}
	send := func() error {
		result = &openBatch{g.Tx.SendBatch(ctx, batch), g.seal, g.seal.Reading()}
		return nil
	}
	if err := g.do(send, texts...); err != nil {
		return refusedBatch{err: err}
	}
	return result
}

func (g *guardedTx) Conn() *pgx.Conn {
	g.seal.Expose()
	return g.conn
}

func (g *guardedTx) LargeObjects() pgx.LargeObjects {
	g.seal.Expose()
	return g.Tx.LargeObjects()
}
