package outbox

import (
	"fmt"
	"time"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

// The library's errors wrap these, so test for them with [errors.Is]. An error of the server is the driver's own.
var (
	// ErrInvalid is for an argument, an option or a registration that cannot be honoured.
	ErrInvalid = core.ErrInvalid
	// ErrPayload is for a payload that JSON cannot hold, or that does not fit its handler's type.
	ErrPayload = core.ErrPayload
	// ErrNoTransaction is for an event without a transaction.
	ErrNoTransaction = core.ErrNoTransaction
	// ErrOutside is for a handler's event in another transaction than the handler's. See [Outside].
	ErrOutside = core.ErrOutside
	// ErrNoHandler fails the attempt of a message whose type has no handler.
	ErrNoHandler = core.ErrNoHandler
	// ErrRefused is for a handler or a hook that would break its transaction, for example with COMMIT or a plain
	// SET, or that uses it too late. The attempt fails, even if the handler ignores the error.
	ErrRefused = core.ErrRefused
	// ErrTimeout is the [context.Cause] of a handler that has outlasted [Options.Timeout], and its attempt's error.
	ErrTimeout = core.ErrTimeout
	// ErrCommitUnknown is logged for a commit without an answer. The message returns only if the commit has failed.
	ErrCommitUnknown = core.ErrCommitUnknown
	// ErrRival is for a second worker of a queue, if its handlers differ from those of the first.
	ErrRival = core.ErrRival
)

// RetryAfter returns an error that fails the attempt, and chooses the wait before the next one.
// The cause may be nil. The wait is cut to between 0 and 360 days.
func RetryAfter(wait time.Duration, cause error) error {
	return &RetryAfterError{Wait: wait, Cause: cause}
}

// Snooze returns an error that rolls the attempt back without counting it, and lets the message wait.
// It is ignored if it is joined with another error.
//
// A deadline that has passed less than a second ago counts as now. For a wait before that, or beyond 360 days,
// it returns [ErrInvalid], which fails the attempt.
func Snooze(wait time.Duration) error {
	if wait <= -time.Second || wait > core.MaxWait {
		return fmt.Errorf("%w: a snooze must be between 0 and 360 days, not %v", ErrInvalid, wait)
	}
	return &SnoozeError{Wait: max(wait, 0)}
}

// Park returns an error that fails the attempt, and parks the message at once. The cause may be nil.
func Park(cause error) error {
	return &ParkError{Cause: cause}
}

// RetryAfterError is the error of [RetryAfter].
type RetryAfterError struct {
	Wait  time.Duration
	Cause error
}

func (e *RetryAfterError) Error() string { return withCause("retry after "+e.Wait.String(), e.Cause) }
func (e *RetryAfterError) Unwrap() error { return e.Cause }

// SnoozeError is the error of [Snooze].
type SnoozeError struct {
	Wait time.Duration
}

func (e *SnoozeError) Error() string { return "snooze for " + e.Wait.String() }

// ParkError is the error of [Park].
type ParkError struct {
	Cause error
}

func (e *ParkError) Error() string { return withCause("parked by its handler", e.Cause) }
func (e *ParkError) Unwrap() error { return e.Cause }

func withCause(text string, cause error) string {
	if cause == nil {
		return text
	}
	return fmt.Sprintf("%s: %v", text, cause)
}

// steering looks only at the error itself. The worker calls it for each cause.
func steering(err error) (core.Verdict, bool) {
	switch e := err.(type) {
	case *RetryAfterError:
		return core.Verdict{Outcome: core.Retry}.Waiting(e.Wait), true
	case *SnoozeError:
		return core.Verdict{Outcome: core.Snooze}.Waiting(e.Wait), true
	case *ParkError:
		return core.Verdict{Outcome: core.Park}, true
	}
	return core.Verdict{}, false
}
