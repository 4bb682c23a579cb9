package outboxpgx

import (
	"cmp"
	"context"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// guardedTx is a handler's transaction, or one of its savepoints. It embeds the interface, which pgx may extend.
type guardedTx struct {
	pgx.Tx
	seal  *driver.Seal
	conn  *pgx.Conn
	outer *guardedTx // is nil unless this is a savepoint

	goroutine string // that has begun the savepoint

	// The seal's turn guards these.
	open     []*guardedTx // All open savepoints are listed in the handler's transaction.
	isShared bool         // Another goroutine may have written past this savepoint's handle.
}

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

// do marks the savepoints of other goroutines whose rollback would erase this call. One without texts is a copy.
func (g *guardedTx) do(call func() error, texts ...string) error {
	mayWrite := func(text string) bool { return !driver.OnlyReads(text) }
	return g.inTurn(func() error {
		for _, savepoint := range g.root().open {
			if !g.isInside(savepoint) && savepoint.goroutine != driver.GoroutineID() &&
				(texts == nil || slices.ContainsFunc(texts, mayWrite)) {
				savepoint.isShared = true
			}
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

func (g *guardedTx) root() *guardedTx {
	if g.outer != nil {
		return g.outer.root()
	}
	return g
}

func (g *guardedTx) isInside(savepoint *guardedTx) bool {
	return g == savepoint || g.outer != nil && g.outer.isInside(savepoint)
}

// closeSavepoint forgets the savepoint and the later ones, as PostgreSQL does. It reports whether it was open.
func (g *guardedTx) closeSavepoint() bool {
	root := g.root()
	i := slices.Index(root.open, g)
	if i >= 0 {
		root.open = root.open[:i]
	}
	return i >= 0
}

func (g *guardedTx) Begin(ctx context.Context) (pgx.Tx, error) {
	savepoint := &guardedTx{seal: g.seal, conn: g.conn, outer: g, goroutine: driver.GoroutineID()}
	err := g.inTurn(func() (err error) {
		if savepoint.Tx, err = g.Tx.Begin(ctx); err == nil {
			root := g.root()
			root.open = append(root.open, savepoint)
		}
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
		g.closeSavepoint()
		return g.Tx.Commit(context.WithoutCancel(ctx))
	})
}

// rollBackSavepoint detaches the context. With one that has ended, pgx would send nothing, and the writes would stay.
func (g *guardedTx) rollBackSavepoint(ctx context.Context) error {
	if g.closeSavepoint() && g.isShared {
		return g.seal.Refuse(driver.ErrSharedSavepoint)
	}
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
	err = g.inTurn(func() (err error) { d, err = g.Tx.Prepare(ctx, name, sql); return err }, sql)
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
