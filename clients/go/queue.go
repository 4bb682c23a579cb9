package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"pgoutbox.invalid/outbox/v2/internal/core"
	"pgoutbox.invalid/outbox/v2/internal/driver"
	"pgoutbox.invalid/outbox/v2/internal/worker"
)

var errNoQueue = fmt.Errorf("%w: a queue must come from NewQueue, with a driver", ErrInvalid)

// Queue has the handlers of one queue of the database, and runs them. Tx is pgx.Tx or *sql.Tx.
// Its methods are safe for concurrent use.
type Queue[Tx any] struct {
	name    string
	driver  Driver[Tx]
	options Options
	running atomic.Pointer[worker.Worker]

	mutex    sync.Mutex // guards the rest
	handlers map[route]*handler[Tx]
	hooks    []Hook[Tx]
	mistakes []error
}

// NewQueue returns a queue without handlers. It does not connect. In the database, outbox.subscribe_queue()
// creates the queue of this name.
func NewQueue[Tx any](name string, driver Driver[Tx], options Options) *Queue[Tx] {
	return &Queue[Tx]{name: name, driver: driver, options: options}
}

// Run handles messages until ctx ends. It then stops receiving, gives running handlers [Options.StopGrace] to
// finish, gives all other messages back, and returns nil. The handlers' contexts have the values of ctx.
//
// It returns [ErrInvalid] at once if an option or a registration is wrong, and [ErrRival] if this process already
// runs the queue with other handlers. It outlasts all other troubles, such as a database that is down, and logs them.
func (q *Queue[Tx]) Run(ctx context.Context) error {
	if ctx == nil {
		return fmt.Errorf("%w: the context is nil", ErrInvalid)
	}
	d, err := q.newDispatcher()
	if err != nil {
		return err
	}
	config, err := q.config(d)
	if err != nil {
		return err
	}
	leave, err := claim(place{q.driver.Identity(), q.name}, d.signature())
	if err != nil {
		return err
	}
	defer leave()
	w := worker.New(config)
	if !q.running.CompareAndSwap(nil, w) {
		return fmt.Errorf("%w: queue %q is running already", ErrInvalid, q.name)
	}
	defer q.running.Store(nil)
	if ctx.Err() == nil {
		w.Run(ctx)
	}
	return nil
}

// Alive reports whether [Queue.Run] is running, even without its database.
func (q *Queue[Tx]) Alive() bool {
	return q != nil && q.running.Load() != nil
}

// Ready reports whether the worker's last look for messages has succeeded, and it is not stopping.
func (q *Queue[Tx]) Ready() bool {
	if q == nil {
		return false
	}
	w := q.running.Load()
	return w != nil && w.Ready()
}

func (q *Queue[Tx]) logger() *slog.Logger {
	return cmp.Or(q.options.Logger, slog.Default()).With("queue", q.name)
}

// newDispatcher copies the registrations, so that attempts need no lock.
func (q *Queue[Tx]) newDispatcher() (*dispatcher[Tx], error) {
	if q == nil || q.driver == nil {
		return nil, errNoQueue
	}
	q.mutex.Lock()
	defer q.mutex.Unlock()
	switch {
	case q.name == "" || !core.IsText(q.name):
		return nil, fmt.Errorf("%w: %q is no name for a queue", ErrInvalid, q.name)
	case len(q.mistakes) > 0:
		return nil, errors.Join(q.mistakes...)
	case len(q.handlers) == 0:
		return nil, fmt.Errorf("%w: queue %q has no handler", ErrInvalid, q.name)
	}
	return &dispatcher[Tx]{
		handlers:      maps.Clone(q.handlers),
		hooks:         slices.Clone(q.hooks),
		ignoreUnknown: q.options.IgnoreUnknown,
		log:           q.logger(),
	}, nil
}

func (q *Queue[Tx]) config(d *dispatcher[Tx]) (worker.Config, error) {
	poolSize, err := q.driver.Size()
	if err = errors.Join(err, q.options.check(d.hasBatches())); err != nil {
		return worker.Config{}, err
	}
	o := q.options.withDefaults(poolSize, d.hasBatches())
	prepare := func(conn driver.Conn, seal *driver.Seal, rows []core.Message) (func(context.Context) error, error) {
		tx, err := q.driver.Guard(conn, seal)
		return func(ctx context.Context) error { return d.dispatch(ctx, tx, seal, rows) }, err
	}
	return worker.Config{
		Queue:        q.name,
		Version:      Version,
		Pool:         q.driver,
		Concurrency:  o.Concurrency,
		BatchSize:    o.BatchSize,
		Timeout:      o.Timeout,
		StopGrace:    o.StopGrace,
		PollInterval: o.PollInterval,
		Listener:     o.Listener,
		NoListener:   o.Listener == NoListener,
		Logger:       d.log,
		Tracers:      o.TracerProvider,
		Meters:       o.MeterProvider,
		Prepare:      prepare,
		Steering:     steering,
	}, nil
}
