package worker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/trace"

	"pgoutbox.invalid/outbox/v2/internal/core"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// attempt is one transaction, for the first part of a batch.
type attempt struct {
	batch    *batch
	messages []core.Message
	key      int64
	seal     driver.Seal

	ctx       context.Context // It has the span, and ends when the attempt is interrupted or over.
	interrupt context.CancelCauseFunc
	span      trace.Span

	beganAt      time.Time
	isCommitting atomic.Bool
}

// newAttempt starts a span, which end must end.
func (w *Worker) newAttempt(b *batch) *attempt {
	a := &attempt{batch: b, messages: b.parts[0], key: rand.Int64()}
	a.ctx, a.span = w.telemetry.start(w.handling, a.messages)
	a.ctx, a.interrupt = context.WithCancelCause(a.ctx)
	return a
}

func (w *Worker) beginStatements(a *attempt) []string {
	return []string{core.Begin, core.BeginAttempt(w.Queue, a.messages, a.key, traceparentOf(a.ctx))}
}

// start is for an attempt whose transaction has begun. It returns the context with the timeout.
func (w *Worker) start(a *attempt) (context.Context, context.CancelFunc) {
	a.beganAt = time.Now()
	w.watchdog.add(a)
	return context.WithTimeoutCause(driver.WithSeal(a.ctx, &a.seal), w.Timeout, timeoutError(w.Timeout))
}

// end takes nil for an attempt that has not failed by its own fault.
func (w *Worker) end(a *attempt, f *failure) {
	w.watchdog.remove(a)
	w.telemetry.end(a, f)
	a.interrupt(nil)
}

type timeoutError time.Duration

func (e timeoutError) Error() string {
	return fmt.Sprintf("%v after %v: if it needs longer, raise the option Timeout", core.ErrTimeout, time.Duration(e))
}

func (e timeoutError) Is(target error) bool {
	return target == core.ErrTimeout || target == context.DeadlineExceeded
}
