package outboxpgx

import (
	"cmp"
	"context"
	"crypto/rand"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// guardedTx is a handler's transaction, or one of its savepoints. It embeds the interface, which pgx may extend.
type guardedTx struct {
	pgx.Tx
	seal      *driver.Seal
	conn      *pgx.Conn
	savepoint string // Its name for the seal, because pgx hides the real one. The transaction has none.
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

// do is for a call that runs statements.
func (g *guardedTx) do(ctx context.Context, call func() error, texts ...string) error {
	return g.inTurn(func() error {
		if err := call(); err != nil {
			return err
		}
		for _, text := range texts {
			g.seal.Savepoints.Note(ctx, text)
		}
		return nil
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

// Begin gives the seal a context that never ends, because Commit and Rollback do not depend on theirs.
func (g *guardedTx) Begin(ctx context.Context) (pgx.Tx, error) {
	inner := &guardedTx{seal: g.seal, conn: g.conn, savepoint: "sp" + rand.Text()}
	begin := func() (err error) { inner.Tx, err = g.Tx.Begin(ctx); return err }
	if err := g.do(context.WithoutCancel(ctx), begin, "SAVEPOINT "+inner.savepoint); err != nil {
		return nil, err
	}
	return inner, nil
}

func (g *guardedTx) Commit(ctx context.Context) error {
	if g.savepoint == "" {
		return g.seal.SkipCommit()
	}
	// As with a real transaction, a commit that fails leaves no writes.
	if err := ctx.Err(); err != nil {
		return cmp.Or(g.Rollback(ctx), err)
	}
	return g.endSavepoint(ctx, g.Tx.Commit, "RELEASE ")
}

func (g *guardedTx) Rollback(ctx context.Context) error {
	if g.savepoint != "" {
		return g.endSavepoint(ctx, g.Tx.Rollback, "ROLLBACK TO ")
	}
	if !g.seal.RollBack() {
		return pgx.ErrTxClosed
	}
	return nil
}

// endSavepoint detaches the context. With one that has ended, pgx would send nothing, and the writes would stay.
func (g *guardedTx) endSavepoint(ctx context.Context, end func(context.Context) error, verb string) error {
	return g.do(ctx, func() error { return end(context.WithoutCancel(ctx)) }, verb+g.savepoint)
}

func (g *guardedTx) Exec(ctx context.Context, sql string, args ...any) (tag pgconn.CommandTag, err error) {
	if answer, ok := ctx.Value(sealQuestion{}).(**driver.Seal); ok && sql == "" {
		*answer = g.seal
		return tag, nil
	}
	err = g.do(ctx, func() (err error) { tag, err = g.Tx.Exec(ctx, sql, args...); return err }, sql)
	return tag, err
}

func (g *guardedTx) Prepare(ctx context.Context, name, sql string) (d *pgconn.StatementDescription, err error) {
	err = g.inTurn(func() (err error) { d, err = g.Tx.Prepare(ctx, name, sql); return err }, sql)
	return d, err
}

func (g *guardedTx) CopyFrom(
	ctx context.Context, table pgx.Identifier, columns []string, source pgx.CopyFromSource,
) (count int64, err error) {
	safe := &safeSource{source: source, seal: g.seal, types: g.conn.TypeMap()}
	err = g.do(ctx, func() (err error) { count, err = g.Tx.CopyFrom(ctx, table, columns, safe); return err }, "COPY")
	return count, err
}

func (g *guardedTx) Query(ctx context.Context, sql string, args ...any) (result pgx.Rows, err error) {
	err = g.do(ctx, func() (err error) {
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
		result = &openRow{guardedRow{g.Tx.QueryRow(ctx, sql, args...), g.seal}, g.seal.Reading()}
		return nil
	}
	if err := g.do(ctx, query, sql); err != nil {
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
		result = &openBatch{guardedBatch{g.Tx.SendBatch(ctx, batch), g.seal}, batch, g.seal.Reading()}
		return nil
	}
	if err := g.do(ctx, send, texts...); err != nil {
		return pgx.FailedBatchResults(batch, err)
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
