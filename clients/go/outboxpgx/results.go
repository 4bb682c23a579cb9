package outboxpgx

import (
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// guardedRows tell the seal if they hand out the bare connection.
type guardedRows struct {
	pgx.Rows
	seal *driver.Seal
}

func (r guardedRows) Conn() *pgx.Conn {
	r.seal.Expose()
	return r.Rows.Conn()
}

// openRows tells the seal when the connection is free again. So do openRow and openBatch.
type openRows struct {
	guardedRows
	done func()
}

func (r *openRows) Next() bool {
	hasRow := r.Rows.Next()
	if !hasRow {
		r.done()
	}
	return hasRow
}

// Scan follows pgx, which closes the rows after an error.
func (r *openRows) Scan(into ...any) error {
	err := r.Rows.Scan(into...)
	if err != nil {
		r.Close()
	}
	return err
}

func (r *openRows) Close() {
	r.Rows.Close()
	r.done()
}

type openRow struct {
	pgx.Row
	done func()
}

func (r *openRow) Scan(into ...any) error {
	err := r.Row.Scan(into...)
	r.done()
	return err
}

type openBatch struct {
	pgx.BatchResults
	seal *driver.Seal
	done func()
}

func (b *openBatch) Query() (pgx.Rows, error) {
	rows, err := b.BatchResults.Query()
	return guardedRows{rows, b.seal}, err
}

func (b *openBatch) Close() error {
	err := b.BatchResults.Close()
	b.done()
	return err
}

// refusedRows are those of a statement that was not sent.
type refusedRows struct {
	pgx.Rows
	err error
}

func (r refusedRows) Close()                                       {}
func (r refusedRows) Err() error                                   { return r.err }
func (r refusedRows) CommandTag() pgconn.CommandTag                { return pgconn.CommandTag{} }
func (r refusedRows) FieldDescriptions() []pgconn.FieldDescription { return nil }
func (r refusedRows) Next() bool                                   { return false }
func (r refusedRows) Scan(...any) error                            { return r.err }
func (r refusedRows) Values() ([]any, error)                       { return nil, r.err }
func (r refusedRows) RawValues() [][]byte                          { return nil }
func (r refusedRows) Conn() *pgx.Conn                              { return nil }
func (r refusedRows) TypeMap() *pgtype.Map                         { return pgtype.NewMap() }

type refusedBatch struct {
	pgx.BatchResults
	err error
}

func (b refusedBatch) Exec() (pgconn.CommandTag, error) { return pgconn.CommandTag{}, b.err }
func (b refusedBatch) Query() (pgx.Rows, error)         { return refusedRows{err: b.err}, b.err }
func (b refusedBatch) QueryRow() pgx.Row                { return refusedRows{err: b.err} }
func (b refusedBatch) Close() error                     { return b.err }
