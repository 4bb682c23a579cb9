// Package driver says what an adapter must provide, and keeps a handler's statements inside its transaction.
package driver

import "context"

// Driver is an adapter whose handlers get a Tx.
type Driver[Tx any] interface {
	Pool
	// Guard returns the handle of the transaction on a connection of Acquire. All its calls pass the seal.
	Guard(conn Conn, seal *Seal) (Tx, error)
	// GuardTx does the same for a test's transaction.
	GuardTx(tx Tx, seal *Seal) (Tx, error)
}

// Pool is the application's pool.
type Pool interface {
	// Size returns the most connections that handlers can have, or an error if there can be none.
	Size() (int, error)
	// Identity is comparable. Two pools with the same one lead to the same database.
	Identity() any
	// Control returns a connection that a worker keeps for its own statements.
	Control(ctx context.Context) (Conn, error)
	// Acquire returns a connection for attempts.
	Acquire(ctx context.Context) (Conn, error)
	// CloseIdle closes the idle connections. After one has died, trying each of the others would take long.
	CloseIdle(ctx context.Context)
}

// Conn is a connection. Only Discard may be called while another call runs.
type Conn interface {
	// Run sends statements without parameters, up to the first error. At most one of them may have rows.
	// If ctx ends meanwhile, it discards the connection.
	Run(ctx context.Context, statements ...string) (Result, error)
	// Joins reports whether Run needs only one round trip, and counts Result.Done exactly.
	Joins() bool
	// Listener returns a way to listen in the database of a control connection, or nil.
	Listener() Listener
	// Release gives up a connection that is in no transaction.
	Release()
	// Discard closes the connection, and frees its place in the pool. It does not block, and may be repeated.
	Discard()
}

// Result is the answer to [Conn.Run].
type Result struct {
	Done int        // the number of statements that are known to have succeeded
	Rows [][]string // with an empty string for a null
}

// Value returns the first column of the first row, or "".
func (r Result) Value() string {
	if len(r.Rows) == 0 {
		return ""
	}
	return r.Rows[0][0]
}

// Listener opens connections that get notifications.
type Listener interface {
	// Check returns an error if the listener's settings are invalid.
	Check() error
	// Identity is comparable. The workers whose listeners have the same one share a connection.
	Identity() any
	// Connect returns a connection outside any pool, whose calls pass each notification's channel to notify.
	Connect(ctx context.Context, notify func(channel string)) (ListenConn, error)
}

// ListenConn is a connection of a [Listener].
type ListenConn interface {
	Conn
	// PID returns the process id that the driver got when it connected.
	PID() uint32
	// Wait reads notifications. It returns nil when ctx ends, and the connection then stays usable.
	Wait(ctx context.Context) error
}
