package outboxsql

import (
	"cmp"
	"database/sql"
	sqldriver "database/sql/driver"
	"io"
	"reflect"

	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// guardedRows hands on the values of the real driver, and tells the seal when the connection is free again.
type guardedRows struct {
	inner   *sql.Rows
	done    func()
	columns []*sql.ColumnType
	values  []any
	targets []any // They point to the values.
	hasNext bool  // The inner rows have moved on to another result set.
}

// guardRows calls note if the query has run.
func guardRows(
	seal *driver.Seal, note func(), query func() (*sql.Rows, error), texts ...string,
) (sqldriver.Rows, error) {
	rows := &guardedRows{}
	err := seal.Do(func() (err error) {
		if rows.inner, err = query(); err != nil {
			return err
		}
		note()
		if err = rows.describe(); err != nil {
			return cmp.Or(rows.inner.Close(), err)
		}
		rows.done = seal.Reading()
		return nil
	}, texts...)
	if err != nil {
		return nil, err
	}
	return rows, nil
}

func (r *guardedRows) describe() (err error) {
	r.columns, err = r.inner.ColumnTypes()
	r.values, r.targets = make([]any, len(r.columns)), make([]any, len(r.columns))
	for i := range r.values {
		r.targets[i] = &r.values[i]
	}
	return err
}

func (r *guardedRows) Columns() []string {
	names := make([]string, len(r.columns))
	for i, column := range r.columns {
		names[i] = column.Name()
	}
	return names
}

func (r *guardedRows) Next(into []sqldriver.Value) error {
	if r.hasNext {
		return io.EOF
	}
	if !r.inner.Next() {
		if err := r.inner.Err(); err != nil {
			return err
		}
		r.hasNext = r.inner.NextResultSet()
		return cmp.Or(r.inner.Err(), io.EOF)
	}
	err := r.inner.Scan(r.targets...)
	for i, value := range r.values {
		into[i] = value
	}
	return err
}

func (r *guardedRows) HasNextResultSet() bool { return r.hasNext }

func (r *guardedRows) NextResultSet() error {
	if !r.hasNext && !r.inner.NextResultSet() {
		return cmp.Or(r.inner.Err(), io.EOF)
	}
	r.hasNext = false
	return r.describe()
}

func (r *guardedRows) Close() error {
	defer r.done()
	return r.inner.Close()
}

func (r *guardedRows) ColumnTypeScanType(i int) reflect.Type { return r.columns[i].ScanType() }
func (r *guardedRows) ColumnTypeDatabaseTypeName(i int) string {
	return r.columns[i].DatabaseTypeName()
}
func (r *guardedRows) ColumnTypeLength(i int) (int64, bool)  { return r.columns[i].Length() }
func (r *guardedRows) ColumnTypeNullable(i int) (bool, bool) { return r.columns[i].Nullable() }

func (r *guardedRows) ColumnTypePrecisionScale(i int) (int64, int64, bool) {
	return r.columns[i].DecimalSize()
}
