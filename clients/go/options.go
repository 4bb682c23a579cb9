package outbox

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"pgoutbox.invalid/outbox/v2/internal/driver"
)

const (
	mostDefaultConcurrency = 4
	mostConcurrency        = 10_000
	mostBatchSize          = 1000
)

// Options are those of a [Queue]. Each zero value stands for the default.
type Options struct {
	// Concurrency is the most handlers that run at once. Each needs a connection of the pool.
	// The default is half of the pool, between 1 and 4.
	Concurrency int

	// BatchSize is the most messages in one transaction, up to 1,000. It needs [OnBatch]. The default is 100.
	BatchSize int

	// Timeout ends a handler's transaction, even during a statement, and cancels its context.
	// The default is one minute.
	Timeout time.Duration

	// StopGrace is how long running handlers may go on when [Queue.Run] stops. After that, they are cancelled and
	// rolled back, which costs no attempt. The default is 10 seconds.
	StopGrace time.Duration

	// PollInterval is a fixed sleep between polls. By default, the sleep grows to 2 seconds while the queue is
	// idle, or to 100 milliseconds if the worker cannot listen.
	PollInterval time.Duration

	// IgnoreUnknown consumes the messages that have no handler, instead of failing them.
	// The first one of each type is logged.
	IgnoreUnknown bool

	// Listener wakes the worker when messages arrive. By default, a worker on pgx or its stdlib opens a connection
	// like those of its pool. Behind a pooler and with lib/pq, pass outboxpgx.NewListener with a direct address.
	// [NoListener] makes the worker only poll.
	Listener Listener

	// Logger defaults to [slog.Default].
	Logger *slog.Logger

	// TracerProvider and MeterProvider default to OpenTelemetry's global ones.
	TracerProvider trace.TracerProvider
	MeterProvider  metric.MeterProvider
}

// Driver connects a queue to a pool, and gives its handlers a Tx. Get one from outboxpgx or outboxsql.
type Driver[Tx any] interface {
	driver.Driver[Tx]
}

// Listener opens the connection on which workers hear of new messages. Get one from outboxpgx.
// The workers of a process share one connection for each database and login.
type Listener interface {
	driver.Listener
}

// NoListener is the [Options.Listener] of a worker that only polls.
var NoListener Listener = noListener{}

type noListener struct{ driver.Listener }

func (noListener) Check() error { return nil }

func (o Options) check(hasBatches bool) error {
	switch {
	case o.Concurrency < 0 || o.Concurrency > mostConcurrency:
		return fmt.Errorf("%w: Concurrency must be between 1 and %d", ErrInvalid, mostConcurrency)
	case o.BatchSize < 0 || o.BatchSize > mostBatchSize:
		return fmt.Errorf("%w: BatchSize must be between 1 and %d", ErrInvalid, mostBatchSize)
	case o.BatchSize > 0 && !hasBatches:
		return fmt.Errorf("%w: BatchSize needs a handler of OnBatch", ErrInvalid)
	case o.Timeout < 0 || o.StopGrace < 0 || o.PollInterval < 0:
		return fmt.Errorf("%w: Timeout, StopGrace and PollInterval must not be negative", ErrInvalid)
	case o.Listener != nil:
		return o.Listener.Check()
	}
	return nil
}

func (o Options) withDefaults(poolSize int, hasBatches bool) Options {
	o.Concurrency = cmp.Or(o.Concurrency, min(max(poolSize/2, 1), mostDefaultConcurrency))
	if hasBatches {
		o.BatchSize = cmp.Or(o.BatchSize, 100)
	}
	o.Timeout = cmp.Or(o.Timeout, time.Minute)
	o.StopGrace = cmp.Or(o.StopGrace, 10*time.Second)
	if o.TracerProvider == nil {
		o.TracerProvider = otel.GetTracerProvider()
	}
	if o.MeterProvider == nil {
		o.MeterProvider = otel.GetMeterProvider()
	}
	return o
}
