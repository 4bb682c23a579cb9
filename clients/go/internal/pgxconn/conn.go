// Package pgxconn runs a worker's own statements on connections of pgx, for both adapters.
package pgxconn

import (
	"context"
	"crypto/tls"
	"net"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"pgoutbox.invalid/outbox/v2/internal/driver"
)

const closeTimeout = time.Second

// Run is [driver.Conn.Run] in one round trip. It bypasses the application's tracer and statement cache.
func Run(ctx context.Context, conn *pgconn.PgConn, discard func(), statements []string) (driver.Result, error) {
	var result driver.Result
	stop := context.AfterFunc(ctx, discard)
	// The application chooses what a context does to a statement of pgx, so a closed socket ends the wait instead.
	answers := conn.Exec(context.Background(), strings.Join(statements, "; "))
	for answers.NextResult() {
		answer := answers.ResultReader()
		for answer.NextRow() {
			row := make([]string, len(answer.Values()))
			for i, value := range answer.Values() {
				row[i] = string(value)
			}
			result.Rows = append(result.Rows, row)
		}
		if _, err := answer.Close(); err == nil {
			result.Done++
		}
	}
	err := answers.Close()
	if !stop() {
		return result, context.Cause(ctx)
	}
	return result, err
}

// Socket returns what any goroutine can close without blocking, even during a statement.
func Socket(conn *pgconn.PgConn) net.Conn {
	if secure, ok := conn.Conn().(*tls.Conn); ok {
		return secure.NetConn()
	}
	return conn.Conn()
}

// Close says goodbye to the server, and closes a connection that nobody uses.
func Close(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	_ = conn.Close(ctx) // The socket is closed in any case.
}

// own is a connection outside any pool.
type own struct {
	conn   *pgx.Conn
	socket net.Conn
	source *Source
}

func (o *own) Run(ctx context.Context, statements ...string) (driver.Result, error) {
	return Run(ctx, o.conn.PgConn(), o.Discard, statements)
}

func (o *own) Joins() bool               { return true }
func (o *own) Listener() driver.Listener { return o.source }
func (o *own) Release()                  { Close(o.conn) }
func (o *own) Discard()                  { _ = o.socket.Close() }
func (o *own) PID() uint32               { return o.conn.PgConn().PID() }

func (o *own) Wait(ctx context.Context) error {
	for {
		if err := o.conn.PgConn().WaitForNotification(ctx); ctx.Err() != nil {
			return nil
		} else if err != nil {
			return err
		}
	}
}
