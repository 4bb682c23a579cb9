package pgxconn

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"

	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// Source opens connections outside any pool. It is a [driver.Listener].
type Source struct {
	Config *pgx.ConnConfig
	Err    error // why there is no Config

	// These are a pool's hooks, which may fetch a password or set a role.
	BeforeConnect func(context.Context, *pgx.ConnConfig) error
	AfterConnect  func(context.Context, *pgx.Conn) error
}

// Check returns the error of the settings.
func (s *Source) Check() error { return s.Err }

// Identity names the server, the database and the login.
func (s *Source) Identity() any {
	return fmt.Sprintf("%q %d %q %q", s.Config.Host, s.Config.Port, s.Config.Database, s.Config.User)
}

// Connect opens a connection.
func (s *Source) Connect(ctx context.Context, notify func(channel string)) (driver.ListenConn, error) {
	config := s.Config.Copy()
	if s.BeforeConnect != nil {
		if err := s.BeforeConnect(ctx, config); err != nil {
			return nil, err
		}
	}
	config.Tracer = nil
	config.OnNotification = func(_ *pgconn.PgConn, n *pgconn.Notification) { notify(n.Channel) }
	// Wait relies on pgx's default, with which the end of a context only interrupts the read.
	config.BuildContextWatcherHandler = func(conn *pgconn.PgConn) ctxwatch.Handler {
		return &pgconn.DeadlineContextWatcherHandler{Conn: conn.Conn()}
	}
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	if s.AfterConnect != nil {
		if err := s.AfterConnect(ctx, conn); err != nil {
			Close(conn)
			return nil, err
		}
	}
	return &own{conn: conn, socket: Socket(conn.PgConn()), source: s}, nil
}
