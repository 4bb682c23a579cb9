package outboxpgx

import (
	"context"
	"fmt"
	"net"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/internal/driver"
	"pgoutbox.invalid/outbox/v2/internal/pgxconn"
)

type poolDriver struct {
	pool *pgxpool.Pool
}

func (d poolDriver) Size() (int, error) {
	if d.pool == nil {
		return 0, fmt.Errorf("%w: the pool is nil", outbox.ErrInvalid)
	}
	return int(d.pool.Config().MaxConns), nil
}

func (d poolDriver) Identity() any {
	config := d.pool.Config().ConnConfig
	return fmt.Sprintf("%q %d %q", config.Host, config.Port, config.Database)
}

// Control needs no place in the pool, so a full pool cannot hold up a timeout or a give-back.
func (d poolDriver) Control(ctx context.Context) (driver.Conn, error) {
	config := d.pool.Config()
	source := &pgxconn.Source{
		Config: config.ConnConfig, BeforeConnect: config.BeforeConnect, AfterConnect: config.AfterConnect,
	}
	return source.Connect(ctx, func(string) {})
}

func (d poolDriver) Acquire(ctx context.Context) (driver.Conn, error) {
	pooled, err := d.pool.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	c := &conn{pooled: pooled, bare: pooled.Conn(), socket: pgxconn.Socket(pooled.Conn().PgConn())}
	if c.tx, err = lastingTx(ctx, c.bare); err != nil {
		c.Discard()
		return nil, err
	}
	return c, nil
}

// lastingTx returns a pgx.Tx for whichever transaction the connection is in. The worker begins and ends those
// itself, but only pgx can make the value, and that takes a statement. So the connection keeps it.
func lastingTx(ctx context.Context, conn *pgx.Conn) (pgx.Tx, error) {
	const key = "outboxpgx.tx"
	data := conn.PgConn().CustomData()
	if tx, ok := data[key].(pgx.Tx); ok {
		return tx, nil
	}
	tx, err := conn.BeginTx(ctx, pgx.TxOptions{BeginQuery: "-- outbox"})
	if err == nil {
		data[key] = tx
	}
	return tx, err
}

func (d poolDriver) CloseIdle(ctx context.Context) {
	for _, idle := range d.pool.AcquireAllIdle(ctx) {
		pgxconn.Close(idle.Conn())
		idle.Release()
	}
}

func (d poolDriver) Guard(c driver.Conn, seal *driver.Seal) (pgx.Tx, error) {
	return d.GuardTx(c.(*conn).tx, seal)
}

func (poolDriver) GuardTx(tx pgx.Tx, seal *driver.Seal) (pgx.Tx, error) {
	return &guardedTx{Tx: tx, seal: seal, conn: tx.Conn()}, nil
}

// conn is a connection of the pool.
type conn struct {
	pooled *pgxpool.Conn
	bare   *pgx.Conn
	socket net.Conn
	tx     pgx.Tx
	free   sync.Once
}

func (c *conn) Run(ctx context.Context, statements ...string) (driver.Result, error) {
	return pgxconn.Run(ctx, c.bare.PgConn(), c.Discard, statements)
}

func (c *conn) Joins() bool               { return true }
func (c *conn) Listener() driver.Listener { return nil }
func (c *conn) Release()                  { c.free.Do(c.pooled.Release) }

// Discard touches only the socket, because a handler's goroutine may still be inside pgx.
func (c *conn) Discard() {
	c.free.Do(func() {
		c.pooled.Hijack()
		_ = c.socket.Close()
	})
}
