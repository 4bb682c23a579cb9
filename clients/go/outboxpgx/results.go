package outboxpgx

import (
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// guardedRows tell the seal if they hand out the bare connection. So does all that leads to rows.
type guardedRows struct {
	pgx.Rows
	seal *driver.Seal
}

func (r guardedRows) Conn() *pgx.Conn {
	r.seal.Expose()
	return r.Rows.Conn()
}

func (r guardedRows) Scan(into ...any) error { return guardedRow{r.Rows, r.seal}.Scan(into...) }

type guardedRow struct {
	pgx.Row
	seal *driver.Seal
}

func (r guardedRow) Scan(into ...any) error {
	if len(into) == 1 {
		if scanner, ok := into[0].(pgx.RowScanner); ok {
			return r.Row.Scan(guardedScanner{scanner, r.seal})
		}
	}
	return r.Row.Scan(into...)
}

type guardedScanner struct {
	pgx.RowScanner
	seal *driver.Seal
}

func (s guardedScanner) ScanRow(rows pgx.Rows) error {
	return s.RowScanner.ScanRow(guardedRows{rows, s.seal})
}

type guardedBatch struct {
	pgx.BatchResults
	seal *driver.Seal
}

func (b guardedBatch) Query() (pgx.Rows, error) {
	rows, err := b.BatchResults.Query()
	return guardedRows{rows, b.seal}, err
}

func (b guardedBatch) QueryRow() pgx.Row { return guardedRow{b.BatchResults.QueryRow(), b.seal} }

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
	err := r.guardedRows.Scan(into...)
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
	guardedRow
	done func()
}

func (r *openRow) Scan(into ...any) error {
	err := r.guardedRow.Scan(into...)
	r.done()
	return err
}

type openBatch struct {
	guardedBatch
	batch *pgx.Batch
	done  func()
}

// Close runs the batch's callbacks. It may change them, because a batch is sent only once.
func (b *openBatch) Close() error {
	for _, query := range b.batch.QueuedQueries {
		if callback := query.Fn; callback != nil {
			query.Fn = func(results pgx.BatchResults) error { return callback(guardedBatch{results, b.seal}) }
		}
	}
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
