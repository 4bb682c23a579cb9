package outboxsql

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"io"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"pgoutbox.invalid/outbox/v2/internal/driver"
	"pgoutbox.invalid/outbox/v2/internal/pgxconn"
)

// conn is a connection of the pool. The worker begins and ends its transactions with plain statements.
type conn struct {
	pooled *sql.Conn
	pgx    *pgx.Conn // or nil with another driver
	socket io.Closer // ends a wait for the server from any goroutine, or is nil
	free   sync.Once
}

// pgxHolder is a connection of pgx's stdlib. Importing that package would register its driver.
type pgxHolder interface{ Conn() *pgx.Conn }

// identify looks at the driver's connection, also behind an instrumentation such as otelsql.
func (c *conn) identify(raw any) error {
	if wrapper, ok := raw.(interface{ Raw() sqldriver.Conn }); ok {
		raw = wrapper.Raw()
	}
	if stdlib, ok := raw.(pgxHolder); ok {
		c.pgx = stdlib.Conn()
		c.socket = pgxconn.Socket(c.pgx.PgConn())
	} else if t := reflect.TypeOf(raw); t.Kind() == reflect.Pointer && t.Elem().PkgPath() == "github.com/lib/pq" {
		// lib/pq goes on reading a silent socket after its context has ended. Its Close is safe during that read.
		c.socket = raw.(io.Closer)
	}
	return nil
}

func (c *conn) Joins() bool { return c.pgx != nil }

func (c *conn) Listener() driver.Listener {
	if c.pgx == nil {
		return nil
	}
	return &pgxconn.Source{Config: c.pgx.Config()}
}

func (c *conn) Run(ctx context.Context, statements ...string) (driver.Result, error) {
	if c.pgx == nil {
		return c.runPlain(ctx, statements)
	}
	var result driver.Result
	err := c.pooled.Raw(func(any) (err error) {
		result, err = pgxconn.Run(ctx, c.pgx.PgConn(), c.Discard, statements)
		return err
	})
	return result, err
}

// runPlain does not rely on the driver to obey the context.
func (c *conn) runPlain(ctx context.Context, statements []string) (driver.Result, error) {
	var result driver.Result
	ended := make(chan error, 1)
	go func() {
		var err error
		result.Rows, err = c.send(ctx, statements)
		ended <- err
	}()
	select {
	case err := <-ended:
		if err == nil || ctx.Err() == nil {
			return result, err
		}
	case <-ctx.Done():
	}
	c.Discard()
	return driver.Result{}, context.Cause(ctx)
}

// send needs a round trip of its own for a statement whose rows matter, because drivers may prepare a query.
func (c *conn) send(ctx context.Context, statements []string) ([][]string, error) {
	query := slices.IndexFunc(statements, func(statement string) bool {
		return strings.HasPrefix(statement, "SELECT") &&
			(len(statements) == 1 || !strings.HasPrefix(statement, "SELECT outbox."))
	})
	if query < 0 {
		return nil, c.exec(ctx, statements)
	}
	if err := c.exec(ctx, statements[:query]); err != nil {
		return nil, err
	}
	rows, err := c.query(ctx, statements[query])
	if err != nil {
		return nil, err
	}
	return rows, c.exec(ctx, statements[query+1:])
}

func (c *conn) exec(ctx context.Context, statements []string) error {
	if len(statements) == 0 {
		return nil
	}
	_, err := c.pooled.ExecContext(ctx, strings.Join(statements, "; "))
	return err
}

func (c *conn) query(ctx context.Context, statement string) (all [][]string, err error) {
	rows, err := c.pooled.QueryContext(ctx, statement)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }() // Err has reported any failure.
	columns, err := rows.Columns()
	if err != nil {
		return nil, err
	}
	values, targets := make([]sql.NullString, len(columns)), make([]any, len(columns))
	for i := range values {
		targets[i] = &values[i]
	}
	for rows.Next() {
		if err := rows.Scan(targets...); err != nil {
			return nil, err
		}
		row := make([]string, len(values))
		for i, value := range values {
			row[i] = value.String
		}
		all = append(all, row)
	}
	return all, rows.Err()
}

func (c *conn) Release() {
	c.free.Do(func() { _ = c.pooled.Close() }) // It fails only if the pool has dropped the connection already.
}

func (c *conn) Discard() {
	c.free.Do(func() {
		go func() {
			if c.socket != nil {
				_ = c.socket.Close()
			}
			evict(c.pooled)
		}()
	})
}

// evict has the pool close a connection, once no call uses it.
func evict(pooled *sql.Conn) {
	_ = pooled.Raw(func(raw any) error {
		// With stdlib.OpenDBFromPool, a connection that seems open would return to pgx's pool.
		if stdlib, ok := raw.(pgxHolder); ok {
			pgxconn.Close(stdlib.Conn())
		}
		return sqldriver.ErrBadConn
	})
}
