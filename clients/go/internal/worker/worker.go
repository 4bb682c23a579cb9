// Package worker runs a queue's loop.
//
// One goroutine, the control loop, has a connection of its own. It receives messages into the backlog, gives them
// back, and watches the attempts. Each slot takes a batch from the backlog, and runs its attempts on a connection
// of the pool. So no slot waits for receive() while there is work. A single message is a batch of one.
package worker

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"pgoutbox.invalid/outbox/v2/internal/core"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// lastGiveBacks is the time that a stopping worker has to give its messages back.
const lastGiveBacks = 3 * time.Second

// These causes end an attempt at no cost for its messages.
var (
	errStopped = errors.New("outbox: the worker is stopping")
	errSibling = errors.New("outbox: another batch of the worker has deadlocked")
)

// Config has no defaults.
type Config struct {
	Queue        string
	Version      string // of the library
	Pool         driver.Pool
	Concurrency  int
	BatchSize    int // 0 for single messages
	Timeout      time.Duration
	StopGrace    time.Duration
	PollInterval time.Duration   // 0 adapts it
	Listener     driver.Listener // nil leaves it to the pool
	NoListener   bool
	Logger       *slog.Logger
	Tracers      trace.TracerProvider
	Meters       metric.MeterProvider

	// Prepare returns the call of the hooks and handlers, on the transaction of a connection.
	Prepare func(driver.Conn, *driver.Seal, []core.Message) (func(context.Context) error, error)
	// Steering returns the verdict that an error itself asks for, without regard to its causes.
	Steering func(error) (core.Verdict, bool)
}

// Worker runs once.
type Worker struct {
	Config
	log       *logger
	telemetry *telemetry
	backlog   *backlog
	chores    chores
	watchdog  watchdog
	pause     batchPause

	stopping context.Context // ends when the stop begins
	handling context.Context // ends after the stop's grace period
	wakeUp   chan struct{}
	mayHave  atomic.Bool // The queue may have a message that is due.
	isReady  atomic.Bool
}

// New returns a worker that has not started.
func New(config Config) *Worker {
	return &Worker{
		Config:    config,
		log:       newLogger(config.Logger),
		telemetry: newTelemetry(config),
		backlog:   newBacklog(config.Concurrency),
		wakeUp:    make(chan struct{}, 1),
	}
}

// Ready reports whether the last receive() has succeeded, and no stop has begun.
func (w *Worker) Ready() bool {
	return w.isReady.Load() && w.stopping.Err() == nil
}

// Run handles messages until ctx ends, and returns when its own goroutines have ended.
// Only a handler that ignores its cancellation can go on.
func (w *Worker) Run(ctx context.Context) {
	handling, cancelHandlers := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancelHandlers(errStopped)
	controlling, cancelControl := context.WithCancel(untraced(context.WithoutCancel(ctx)))
	defer cancelControl()
	w.stopping, w.handling = untraced(ctx), handling
	w.log.InfoContext(ctx, "outbox: the worker has started", "concurrency", w.Concurrency)

	var slots, loop sync.WaitGroup
	slotsEnded := make(chan struct{})
	for range w.Concurrency {
		slots.Go((&slot{Worker: w}).run)
	}
	loop.Go(func() { newControl(w).run(controlling, slotsEnded) })

	<-ctx.Done()
	w.backlog.close()
	w.wake()
	defer time.AfterFunc(w.StopGrace, func() { cancelHandlers(errStopped) }).Stop()
	slots.Wait()
	close(slotsEnded)
	defer time.AfterFunc(lastGiveBacks, cancelControl).Stop()
	loop.Wait()
	w.log.InfoContext(ctx, "outbox: the worker has stopped")
}

// wake ends the sleep of the control loop.
func (w *Worker) wake() {
	select {
	case w.wakeUp <- struct{}{}:
	default:
	}
}

// look has the control loop call receive(), as soon as the backlog has room.
func (w *Worker) look() {
	w.mayHave.Store(true)
	w.wake()
}

// giveBack has the control loop give the messages back, in one call.
func (w *Worker) giveBack(messages []core.GiveBack) {
	if len(messages) > 0 {
		w.chores.addGiveBack(messages)
		w.wake()
	}
}

// sleep returns early when ctx ends.
func sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}
