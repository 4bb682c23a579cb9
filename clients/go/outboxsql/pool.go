package outboxsql

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"time"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// idleTimeout is the time that CloseIdle gives the driver for its check of an idle connection.
const idleTimeout = 100 * time.Millisecond

type poolDriver struct {
	db *sql.DB
}

func (d poolDriver) Size() (int, error) {
	if d.db == nil {
		return 0, fmt.Errorf("%w: the database is nil", outbox.ErrInvalid)
	}
	switch size := d.db.Stats().MaxOpenConnections; size {
	case 0:
		return math.MaxInt, nil
	case 1:
		return 0, fmt.Errorf("%w: the pool has one connection, but a queue needs one beside those of its handlers",
			outbox.ErrInvalid)
	default:
		return size - 1, nil
	}
}

func (d poolDriver) Identity() any { return d.db }

// Control takes a connection of the pool, because database/sql cannot open any other.
func (d poolDriver) Control(ctx context.Context) (driver.Conn, error) {
	c, err := d.Acquire(ctx)
	if err != nil && ctx.Err() != nil {
		d.CloseIdle(context.WithoutCancel(ctx))
	}
	return c, err
}

func (d poolDriver) Acquire(ctx context.Context) (driver.Conn, error) {
	pooled, err := d.db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	c := &conn{pooled: pooled}
	if err := pooled.Raw(c.identify); err != nil {
		return nil, err
	}
	return c, nil
}

func (d poolDriver) CloseIdle(ctx context.Context) {
	for range d.db.Stats().Idle {
		limited, cancel := context.WithTimeout(ctx, idleTimeout)
		if idle, err := d.db.Conn(limited); err == nil {
			evict(idle)
		}
		cancel()
	}
}

func (poolDriver) Guard(c driver.Conn, seal *driver.Seal) (*sql.Tx, error) {
	return guard(c.(*conn).pooled, seal)
}

func (poolDriver) GuardTx(tx *sql.Tx, seal *driver.Seal) (*sql.Tx, error) {
	return guard(tx, seal)
}
