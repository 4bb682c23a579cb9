package outboxsql

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

var errCommit = fmt.Errorf("%w: a handler must not commit its *sql.Tx: the worker does that. With GORM, replace "+
	"Begin() and Commit() by Transaction()", outbox.ErrRefused)

// session is a *sql.Conn in a transaction, or a *sql.Tx.
type session interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	PrepareContext(ctx context.Context, query string) (*sql.Stmt, error)
}

// guard returns a transaction whose calls pass the seal, and then go to the session.
// A *sql.Tx is a struct, which cannot be wrapped. So the seal lies below it, in a driver with one connection.
func guard(inner session, seal *driver.Seal) (*sql.Tx, error) {
	db := sql.OpenDB(&guardedConn{inner, seal})
	tx, err := db.Begin()
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	seal.Handle = tx
	seal.Cleanup = func() {
		// This closes the handler's statements and rows. The seal has ended, so it rolls nothing back.
		_ = tx.Rollback()
		_ = db.Close()
	}
	return tx, nil
}

type guardQuestion struct{}

// guardOf returns the guard of a handler's transaction, or nil. It asks with an empty statement, which a guard
// answers itself.
func guardOf(tx *sql.Tx) (guard *guardedConn) {
	if tx != nil {
		_, _ = tx.ExecContext(context.WithValue(context.Background(), guardQuestion{}, &guard), "")
	}
	return guard
}

// guardedConn is the connector, the driver, the connection and the transaction of a guard.
type guardedConn struct {
	inner session
	seal  *driver.Seal
}

func (g *guardedConn) Connect(context.Context) (sqldriver.Conn, error) { return g, nil }
func (g *guardedConn) Driver() sqldriver.Driver                        { return g }
func (g *guardedConn) Open(string) (sqldriver.Conn, error)             { return g, nil }
func (g *guardedConn) Begin() (sqldriver.Tx, error)                    { return g, nil }
func (g *guardedConn) Close() error                                    { return nil }
func (g *guardedConn) Commit() error                                   { return g.seal.Refuse(errCommit) }

func (g *guardedConn) Rollback() error {
	g.seal.RollBack()
	return nil
}

// CheckNamedValue leaves all conversions to the real driver.
func (g *guardedConn) CheckNamedValue(*sqldriver.NamedValue) error { return nil }

func (g *guardedConn) ExecContext(
	ctx context.Context, query string, args []sqldriver.NamedValue,
) (result sqldriver.Result, err error) {
	if answer, ok := ctx.Value(guardQuestion{}).(**guardedConn); ok {
		*answer = g
		return sqldriver.ResultNoRows, nil
	}
	err = g.seal.Do(func() (err error) {
		if result, err = g.inner.ExecContext(ctx, query, valuesOf(args)...); err == nil {
			g.seal.Savepoints.Note(ctx, query)
		}
		return err
	}, query)
	return result, err
}

func (g *guardedConn) QueryContext(
	ctx context.Context, query string, args []sqldriver.NamedValue,
) (sqldriver.Rows, error) {
	note := func() { g.seal.Savepoints.Note(ctx, query) }
	return guardRows(g.seal, note, func() (*sql.Rows, error) {
		return g.inner.QueryContext(ctx, query, valuesOf(args)...)
	}, query)
}

func (g *guardedConn) Prepare(query string) (sqldriver.Stmt, error) {
	return g.PrepareContext(context.Background(), query)
}

func (g *guardedConn) PrepareContext(ctx context.Context, query string) (sqldriver.Stmt, error) {
	stmt := &guardedStmt{query: query, seal: g.seal}
	prepare := func() (err error) { stmt.inner, err = g.inner.PrepareContext(ctx, query); return err }
	if err := g.seal.Do(prepare, query); err != nil {
		return nil, err
	}
	return stmt, nil
}

func valuesOf(args []sqldriver.NamedValue) []any {
	values := make([]any, len(args))
	for i, arg := range args {
		if values[i] = arg.Value; arg.Name != "" {
			values[i] = sql.Named(arg.Name, arg.Value)
		}
	}
	return values
}

type guardedStmt struct {
	inner *sql.Stmt
	query string
	seal  *driver.Seal
}

func (s *guardedStmt) Close() error  { return s.inner.Close() }
func (s *guardedStmt) NumInput() int { return -1 }

// The interface demands Exec and Query, but database/sql calls only their variants with a context.
func (s *guardedStmt) Exec([]sqldriver.Value) (sqldriver.Result, error) {
	return nil, errors.ErrUnsupported
}

func (s *guardedStmt) Query([]sqldriver.Value) (sqldriver.Rows, error) {
	return nil, errors.ErrUnsupported
}

func (s *guardedStmt) ExecContext(
	ctx context.Context, args []sqldriver.NamedValue,
) (result sqldriver.Result, err error) {
	err = s.seal.Do(func() (err error) {
		if result, err = s.inner.ExecContext(ctx, valuesOf(args)...); err == nil {
			s.seal.Savepoints.Note(ctx, s.query)
		}
		return err
	})
	return result, err
}

func (s *guardedStmt) QueryContext(ctx context.Context, args []sqldriver.NamedValue) (sqldriver.Rows, error) {
	note := func() { s.seal.Savepoints.Note(ctx, s.query) }
	return guardRows(s.seal, note, func() (*sql.Rows, error) { return s.inner.QueryContext(ctx, valuesOf(args)...) })
}
