package outbox

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"pgoutbox.invalid/outbox/v2/internal/core"
	"pgoutbox.invalid/outbox/v2/internal/driver"
	"pgoutbox.invalid/outbox/v2/internal/worker"
)

// mostIgnoredTypes limits the memory that a publisher of ever new types can take.
const mostIgnoredTypes = 1000

var (
	errNextAgain      = fmt.Errorf("%w: a hook may call next only once, and before it returns", ErrRefused)
	errNextUnfinished = fmt.Errorf("%w: a hook has returned without the result of next", ErrRefused)
)

// dispatcher finds the handlers of messages, and runs them inside the hooks.
type dispatcher[Tx any] struct {
	handlers      map[route]*handler[Tx]
	hooks         []Hook[Tx]
	ignoreUnknown bool
	log           *slog.Logger

	mutex        sync.Mutex
	ignoredTypes map[string]bool
}

func (d *dispatcher[Tx]) hasBatches() bool {
	for _, h := range d.handlers {
		if h.takesBatches {
			return true
		}
	}
	return false
}

// signature is the same for two dispatchers that consume the same messages.
func (d *dispatcher[Tx]) signature() string {
	var routes []string
	for r := range d.handlers {
		routes = append(routes, fmt.Sprintf("%q %q", r.aggregateType, r.eventType))
	}
	slices.Sort(routes)
	return fmt.Sprint(routes, d.ignoreUnknown)
}

// run is the messages for one call of a handler.
type run[Tx any] struct {
	handler  *handler[Tx]
	messages []Message
}

// dispatch reads all payloads first, so that no handler works in vain for a batch with an unusable message.
func (d *dispatcher[Tx]) dispatch(ctx context.Context, tx Tx, seal *driver.Seal, rows []core.Message) error {
	runs, err := d.split(ctx, rows)
	if err != nil {
		return err
	}
	calls := make([]func(context.Context) error, len(runs))
	for i, r := range runs {
		if calls[i], err = r.handler.bind(tx, r.messages); err != nil {
			return err
		}
		calls[i] = seal.Savepoints.Watch(calls[i])
		for _, hook := range slices.Backward(d.hooks) {
			calls[i] = seal.Savepoints.Watch(around(hook, tx, r.messages, calls[i]))
		}
	}
	for _, call := range calls {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := call(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (d *dispatcher[Tx]) split(ctx context.Context, rows []core.Message) (runs []run[Tx], err error) {
	for _, row := range rows {
		h := d.handlers[route{row.AggregateType, row.Type}]
		if h == nil {
			h = d.handlers[route{eventType: row.Type}]
		}
		if h == nil && d.ignoreUnknown {
			d.noteIgnored(ctx, row)
			continue
		} else if h == nil {
			return nil, fmt.Errorf("%w for the event type %q of the aggregate type %q: register one, "+
				"or set the option IgnoreUnknown", ErrNoHandler, row.Type, row.AggregateType)
		}
		m, err := parseMessage(row)
		if err != nil {
			return nil, err
		}
		if last := len(runs) - 1; last >= 0 && runs[last].handler == h && h.takesBatches {
			runs[last].messages = append(runs[last].messages, m)
		} else {
			runs = append(runs, run[Tx]{h, []Message{m}})
		}
	}
	return runs, nil
}

func (d *dispatcher[Tx]) noteIgnored(ctx context.Context, row core.Message) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	if d.ignoredTypes[row.Type] || len(d.ignoredTypes) >= mostIgnoredTypes {
		return
	}
	if d.ignoredTypes == nil {
		d.ignoredTypes = map[string]bool{}
	}
	d.ignoredTypes[row.Type] = true
	d.log.WarnContext(ctx, "outbox: the worker ignores events of this type", worker.Fields(row)...)
}

// around returns a call that succeeds only if both the hook and the inner call do.
func around[Tx any](
	hook Hook[Tx], tx Tx, messages []Message, inner func(context.Context) error,
) func(context.Context) error {
	return func(ctx context.Context) error {
		var isSpent atomic.Bool
		defer isSpent.Store(true)
		outcome := make(chan error, 1)
		next := func(ctx context.Context) error {
			if isSpent.Swap(true) {
				return errNextAgain
			}
			err := inner(ctx)
			outcome <- err
			return err
		}
		if err := hook(ctx, tx, messages, next); err != nil {
			return err
		}
		select {
		case err := <-outcome:
			return err
		default:
			return errNextUnfinished
		}
	}
}
