package outbox

import (
	"context"
	"errors"
	"fmt"

	"pgoutbox.invalid/outbox/v2/internal/codec"
)

// On registers the handler of an event type. Call it before [Queue.Run], which returns any mistake in it.
//
// What the handler writes through tx commits together with the removal of the message, when it returns nil.
// After an error or a panic, all is rolled back, and the message is retried. See also [RetryAfter], [Snooze]
// and [Park].
func On[T, Tx any](
	q *Queue[Tx], eventType string, handle func(ctx context.Context, tx Tx, e Event[T]) error, matches ...Match,
) {
	var handleOne func(context.Context, Tx, []Event[T]) error
	if handle != nil {
		handleOne = func(ctx context.Context, tx Tx, events []Event[T]) error { return handle(ctx, tx, events[0]) }
	}
	register(q, eventType, matches, handleOne, false)
}

// OnKind is [On] for the aggregate type and the event type of a [Kind].
func OnKind[T, Tx any](q *Queue[Tx], kind Kind[T], handle func(ctx context.Context, tx Tx, e Event[T]) error) {
	On(q, kind.Type, handle, OfAggregate(kind.AggregateType))
}

// OnBatch is like [On], but the queue then handles up to [Options.BatchSize] messages in one transaction.
// It never waits for a batch to fill. All handlers of that queue must take batches, and they share the transaction.
//
// The handler gets each run of consecutive messages that match it, in order. Use [OrType] to keep several types in
// one call. If a batch fails, its halves are tried, so that only the failing message loses an attempt.
// [RetryAfter] and [Snooze] apply to the whole batch.
func OnBatch[T, Tx any](
	q *Queue[Tx], eventType string, handle func(ctx context.Context, tx Tx, events []Event[T]) error, matches ...Match,
) {
	register(q, eventType, matches, handle, true)
}

// Match changes which messages a handler gets.
type Match struct {
	aggregateTypes []string
	eventTypes     []string
}

// OfAggregate limits a handler to the events of an aggregate type, or of several if it is repeated.
// Such a handler wins over one for the event type alone.
func OfAggregate(aggregateType string) Match {
	return Match{aggregateTypes: []string{aggregateType}}
}

// OrType gives a handler further event types.
func OrType(eventTypes ...string) Match {
	return Match{eventTypes: eventTypes}
}

// Hook runs around each call of a handler, inside its transaction. It must call next once, and may give it another
// context. The attempt fails if the hook skips next, or if next fails, whatever the hook returns.
type Hook[Tx any] func(ctx context.Context, tx Tx, messages []Message, next func(context.Context) error) error

// Use adds a hook. The first one is the outermost. Call it before [Queue.Run].
func (q *Queue[Tx]) Use(hook Hook[Tx]) {
	q.change("a hook", func() error {
		if hook == nil {
			return errors.New("it is nil")
		}
		q.hooks = append(q.hooks, hook)
		return nil
	})
}

// route has an empty aggregate type if it matches all.
type route struct {
	aggregateType string
	eventType     string
}

type handler[Tx any] struct {
	takesBatches bool
	// bind decodes the payloads, and returns the call of the application's handler.
	bind func(tx Tx, messages []Message) (func(context.Context) error, error)
}

func register[T, Tx any](
	q *Queue[Tx], eventType string, matches []Match, handle func(context.Context, Tx, []Event[T]) error, isBatch bool,
) {
	bind := func(tx Tx, messages []Message) (func(context.Context) error, error) {
		events := make([]Event[T], len(messages))
		for i, m := range messages {
			payload, err := codec.Decode[T](m.Data)
			if err != nil {
				return nil, err
			}
			events[i] = Event[T]{Message: m, Payload: payload}
		}
		return func(ctx context.Context) error { return handle(ctx, tx, events) }, nil
	}
	q.change(fmt.Sprintf("the handler of %q", eventType), func() error {
		if handle == nil {
			return errors.New("it is nil")
		}
		routes, err := routesOf(eventType, matches)
		if err = errors.Join(err, codec.CheckType[T]()); err != nil {
			return err
		}
		return q.add(routes, &handler[Tx]{takesBatches: isBatch, bind: bind})
	})
}

func routesOf(eventType string, matches []Match) (routes []route, err error) {
	all := Match{eventTypes: []string{eventType}}
	for _, match := range matches {
		all.aggregateTypes = append(all.aggregateTypes, match.aggregateTypes...)
		all.eventTypes = append(all.eventTypes, match.eventTypes...)
	}
	for _, eventType := range all.eventTypes {
		if len(all.aggregateTypes) == 0 {
			routes = append(routes, route{eventType: eventType})
		}
		for _, aggregateType := range all.aggregateTypes {
			if aggregateType == "" {
				return nil, errors.New("its aggregate type is empty")
			}
			routes = append(routes, route{aggregateType, eventType})
		}
	}
	return routes, nil
}

func (q *Queue[Tx]) add(routes []route, h *handler[Tx]) error {
	for _, other := range q.handlers {
		if other.takesBatches != h.takesBatches {
			return errors.New("a queue's handlers share a batch's transaction: register all of them with OnBatch, " +
				"and loop over the events where you need single ones. A second queue would lose the order " +
				"between an aggregate's event types")
		}
	}
	if q.handlers == nil {
		q.handlers = map[route]*handler[Tx]{}
	}
	for _, r := range routes {
		if q.handlers[r] != nil {
			return fmt.Errorf("the event type %q has a handler already", r.eventType)
		}
		q.handlers[r] = h
	}
	return nil
}

// change keeps a mistake for Run. If that has begun, only the log can tell.
func (q *Queue[Tx]) change(what string, apply func() error) {
	if q == nil {
		return
	}
	q.mutex.Lock()
	defer q.mutex.Unlock()
	if q.Alive() {
		q.logger().Error("outbox: a registration has no effect",
			"error", fmt.Errorf("%w: %s must be registered before Run", ErrInvalid, what))
	} else if err := apply(); err != nil {
		q.mistakes = append(q.mistakes, fmt.Errorf("%w: %s: %w", ErrInvalid, what, err))
	}
}
