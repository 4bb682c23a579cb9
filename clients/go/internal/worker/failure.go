package worker

import (
	"context"
	"fmt"
	"runtime/debug"
	"strings"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

const (
	mostCauses    = 100_000 // An error can be its own cause.
	mostTextBytes = 4000    // The queue keeps 1,000 characters.
)

// failure is what the worker knows of an attempt's error.
type failure struct {
	err            error
	verdict        core.Verdict
	isDeadlock     bool
	isReadOnly     bool
	isInterruption bool // The worker has ended the attempt, or does not know its outcome.
	isExcused      bool // The worker has ended it for a reason of its own.
}

// inspect reads an error and its causes. Their methods are the application's code, which can panic.
func (w *Worker) inspect(err error) (f failure) {
	walk := inspection{steering: w.Steering, failure: failure{err: err}}
	defer func() {
		if recover() != nil || walk.visited > mostCauses {
			f = w.inspect(fmt.Errorf("outbox: the handler has returned a %T that cannot be read", err))
		}
	}()
	walk.visit(err)
	switch f = walk.failure; {
	case walk.snooze.Outcome != "" && !walk.hasOtherError && f.verdict.Outcome == "":
		f.verdict = walk.snooze
		return f
	case f.verdict.Outcome == "":
		f.verdict.Outcome = core.Retry
	}
	if walk.text == "" {
		walk.text = fmt.Sprintf("%T", err)
	}
	f.verdict.Error = strings.ReplaceAll(walk.text[:min(len(walk.text), mostTextBytes)], "\x00", "?")
	return f
}

type inspection struct {
	failure
	steering      func(error) (core.Verdict, bool)
	text          string
	snooze        core.Verdict
	hasOtherError bool // A branch of the causes ends in something else than a snooze.
	visited       int
}

func (i *inspection) visit(err error) {
	if i.visited++; i.visited > mostCauses {
		return
	}
	if text := err.Error(); i.text == "" {
		i.text = text
	} else if len(i.text) < mostTextBytes && !strings.Contains(i.text, text) {
		i.text += ": " + text
	}
	if server, ok := err.(interface{ SQLState() string }); ok {
		i.isDeadlock = i.isDeadlock || server.SQLState() == core.DeadlockDetected
		i.isReadOnly = i.isReadOnly || server.SQLState() == core.ReadOnlyTransaction
	}
	if verdict, ok := i.steering(err); ok && verdict.Outcome == core.Snooze {
		i.snooze = verdict
		return
	} else if ok && i.verdict.Outcome == "" {
		i.verdict = verdict
	}
	isLeaf := true
	for _, cause := range causesOf(err) {
		if cause != nil {
			isLeaf = false
			i.visit(cause)
		}
	}
	i.hasOtherError = i.hasOtherError || isLeaf
}

func causesOf(err error) []error {
	switch wrapper := err.(type) {
	case interface{ Unwrap() error }:
		return []error{wrapper.Unwrap()}
	case interface{ Unwrap() []error }:
		return wrapper.Unwrap()
	}
	return nil
}

// callSafely sends the outcome of the application's code, even if that panics or ends its goroutine.
func callSafely(ctx context.Context, call func(context.Context) error, outcome chan<- error) {
	var err error
	hasReturned := false
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("outbox: the handler has panicked: %v\n%s", value, debug.Stack())
		} else if !hasReturned {
			err = fmt.Errorf("outbox: the handler has ended its goroutine\n%s", debug.Stack())
		}
		outcome <- err
	}()
	err = call(ctx)
	hasReturned = true
}
