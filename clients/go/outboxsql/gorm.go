package outboxsql

import (
	"context"
	"database/sql"
	"fmt"

	"pgoutbox.invalid/outbox/v2"
)

var (
	errBegin = fmt.Errorf("%w: GORM cannot begin a transaction in a handler: replace Begin() and Commit() by "+
		"Transaction(), and give the handler's session SkipDefaultTransaction", outbox.ErrRefused)
	errPrepare = fmt.Errorf("%w: GORM cannot share prepared statements with a handler: remove PrepareStmt from its "+
		"gorm.Session. It may stay in gorm.Config", outbox.ErrRefused)
)

// ConnPool has the methods of GORM's interface of that name.
type ConnPool interface {
	PrepareContext(ctx context.Context, query string) (*sql.Stmt, error)
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// ForGORM returns a handler's transaction for a session of GORM:
//
//	session := db.Session(&gorm.Session{Context: ctx, SkipDefaultTransaction: true})
//	session.Statement.ConnPool = outboxsql.ForGORM(tx)
//
// Begin() on that session fails the attempt. With the bare tx, GORM would skip the writes that follow, and tell only
// the handler. A transaction that is not a handler's is returned as it is.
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

func (g *gormTx) GetDBConn() (*sql.DB, error) { return g.guard.db, nil }

func (g *gormTx) BeginTx(context.Context, *sql.TxOptions) (*sql.Tx, error) {
	return g.Tx, g.guard.seal.Refuse(errBegin)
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
