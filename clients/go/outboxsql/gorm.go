package outboxsql

import (
	"context"
	"database/sql"
	"fmt"
	"strings"

	"pgoutbox.invalid/outbox/v2"
)

var errPrepare = fmt.Errorf("%w: GORM cannot share prepared statements with a handler: remove PrepareStmt from its "+
	"gorm.Session. It may stay in gorm.Config", outbox.ErrRefused)

// ConnPool has the methods of GORM's interface of that name.
type ConnPool interface {
	PrepareContext(ctx context.Context, query string) (*sql.Stmt, error)
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// ForGORM returns a handler's transaction for a session of GORM:
//
//	session := db.WithContext(ctx)
//	session.Statement.ConnPool = outboxsql.ForGORM(tx)
//
// That session's Transaction() is rolled back even if its context has ended. With the bare tx, that context would
// fail the attempt. A transaction that is not a handler's is returned as it is.
func ForGORM(tx *sql.Tx) ConnPool {
	if guard := guardOf(tx); guard != nil {
		return &gormTx{tx, guard}
	}
	return tx
}

// gormTx has the methods for which GORM looks. It must remain a gorm.Tx, or PrepareStmt would go to the pool.
type gormTx struct {
	*sql.Tx
	guard *guardedConn
}

// ExecContext sends a savepoint's statements even if their context has ended, because GORM ignores their errors.
func (g *gormTx) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	if strings.HasPrefix(query, "SAVEPOINT ") || strings.HasPrefix(query, "ROLLBACK TO ") {
		ctx = context.WithoutCancel(ctx)
	}
	return g.Tx.ExecContext(ctx, query, args...)
}

// PrepareContext keeps the guard's statements out of GORM's cache, where they would fail all other transactions.
func (g *gormTx) PrepareContext(context.Context, string) (*sql.Stmt, error) {
	return nil, g.guard.seal.Refuse(errPrepare)
}

// StmtContext gets a statement of that cache, which database/sql then refuses.
func (g *gormTx) StmtContext(ctx context.Context, stmt *sql.Stmt) *sql.Stmt {
	_ = g.guard.seal.Refuse(errPrepare)
	return g.Tx.StmtContext(ctx, stmt)
}
