package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"pgoutbox.invalid/outbox/v2"
)

const (
	pollInterval = 50 * time.Millisecond
	insertEffect = "INSERT INTO effects (queue, aggregate, event, attempt, name) VALUES ($1, $2, $3, $4, $5)"
)

type payload struct {
	Attempts [][]step
	Value    any
}

type step struct {
	Do    string
	Text  string
	Steps []step
}

type program[Tx any] struct {
	settings
	client[Tx]
	requests chan func()
}

// serveRequests stands for a web server, which was started before the worker.
func (p *program[Tx]) serveRequests() {
	p.requests = make(chan func())
	go func() {
		for request := range p.requests {
			request()
		}
	}()
}

// handling runs the steps of one message.
type handling[Tx any] struct {
	*program[Tx]
	tx    Tx
	event outbox.Event[payload]
}

type markKey struct{}

func (h handling[Tx]) list(ctx context.Context, steps []step) error {
	for _, s := range steps {
		if s.Do == "mark" {
			if ctx.Value(markKey{}) != nil {
				return errors.New("the context has a mark")
			}
			ctx = context.WithValue(ctx, markKey{}, true)
		} else if err := h.run(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

func (h handling[Tx]) run(ctx context.Context, s step) error {
	switch s.Do {
	case "list":
		return h.list(ctx, s.Steps)
	case "try":
		for _, inner := range s.Steps {
			_ = h.run(ctx, inner)
		}
	case "all":
		return h.all(ctx, s.Steps)
	case "detach":
		go func() { _ = h.list(ctx, s.Steps) }()
	case "unless":
		if !h.isOpen(s.Text) {
			return h.list(ctx, s.Steps)
		}
	case "meant":
		return h.list(outbox.Outside(ctx), s.Steps)
	case "wrap":
		return wrapped{h.list(ctx, s.Steps)}
	case "group":
		return errors.Join(h.list(ctx, s.Steps))
	case "await_cancel":
		<-ctx.Done()
		h.note("cancelled")
		return ctx.Err()
	default:
		// No other step heeds the handler's cancellation.
		return h.runInDatabase(context.WithoutCancel(ctx), s)
	}
	return nil
}

func (h handling[Tx]) runInDatabase(ctx context.Context, s step) error {
	switch s.Do {
	case "write", "add":
		return h.write(ctx, s.Text)
	case "sql":
		return h.Exec(ctx, h.tx, s.Text)
	case "commit":
		return h.Commit(ctx, h.tx)
	case "rollback":
		return h.Rollback(ctx, h.tx)
	case "repository":
		return h.Nested(ctx, h.tx, func(tx Tx) error { return h.on(tx).list(ctx, s.Steps) })
	case "enqueue":
		return h.Enqueue(ctx, h.tx, h.invoice(s.Text, struct{}{}))
	case "echo":
		return h.Enqueue(ctx, h.tx, h.invoice(s.Text, line{"value": h.event.Payload.Value}))
	case "enqueue_nan":
		return h.Enqueue(ctx, h.tx, h.invoice(s.Text, line{"value": math.NaN()}))
	case "derive":
		return h.Enqueue(ctx, h.tx, h.derived(s.Text))
	case "enqueue_outside":
		// An enqueue on the pool does not compile. A transaction of its own is the nearest thing that does.
		return h.inNewTransaction(ctx, []step{{Do: "enqueue", Text: s.Text}})
	case "write_outside":
		return h.ExecOnPool(ctx, insertEffect, h.effect(s.Text)...)
	case "read_outside":
		return h.ExecOnPool(ctx, "SELECT count(*) FROM effects")
	case "request":
		outcome := make(chan error)
		h.requests <- func() { outcome <- h.inNewTransaction(context.Background(), s.Steps) }
		return <-outcome
	case "lazy":
		// A handler can return only an error. What comes nearest is a query that it leaves unread.
		return h.LeaveUnread(ctx, h.tx, "INSERT INTO strays DEFAULT VALUES RETURNING 1")
	}
	return h.runInProcess(s)
}

func (h handling[Tx]) runInProcess(s step) error {
	milliseconds, _ := strconv.Atoi(s.Text)
	switch s.Do {
	case "reconnect": // No transaction of Go has such a call.
	case "note":
		h.note(s.Text)
	case "wait":
		for !h.isOpen(s.Text) {
			time.Sleep(pollInterval)
		}
	case "hang":
		select {}
	case "fail":
		return errors.New(strings.NewReplacer("<nul>", "\x00", "<surrogate>", "\xed").Replace(s.Text))
	case "fail_oddly":
		return (*os.PathError)(nil)
	case "retry_after":
		return outbox.RetryAfter(time.Duration(milliseconds)*time.Millisecond, nil)
	case "snooze":
		return outbox.Snooze(time.Duration(milliseconds) * time.Millisecond)
	case "park":
		return outbox.Park(errors.New(s.Text))
	case "spoil":
		clear(h.event.Payload.Attempts)
		clear(h.event.Data)
	case "child":
		return endChild()
	case "exit":
		return syscall.Kill(os.Getpid(), syscall.SIGKILL)
	default:
		return fmt.Errorf("unknown step %q", s.Do)
	}
	return nil
}

func (h handling[Tx]) on(tx Tx) handling[Tx] {
	h.tx = tx
	return h
}

func (h handling[Tx]) all(ctx context.Context, steps []step) error {
	outcomes := make(chan error, len(steps))
	for _, s := range steps {
		go func() { outcomes <- h.run(ctx, s) }()
	}
	for range steps {
		if err := <-outcomes; err != nil {
			return err
		}
	}
	return nil
}

func (h handling[Tx]) inNewTransaction(ctx context.Context, steps []step) error {
	tx, err := h.Begin(ctx)
	if err != nil {
		return err
	}
	if err := h.on(tx).list(ctx, steps); err != nil {
		return errors.Join(err, h.Rollback(ctx, tx))
	}
	return h.Commit(ctx, tx)
}

func (h handling[Tx]) effect(name string) []any {
	return []any{h.Queue, h.event.AggregateID, h.event.ID, h.event.Attempt, name}
}

func (h handling[Tx]) write(ctx context.Context, name string) error {
	return h.Exec(ctx, h.tx, insertEffect, h.effect(name)...)
}

func (h handling[Tx]) invoice(eventType string, payload any) outbox.Outgoing {
	return outbox.Outgoing{AggregateType: "invoice", AggregateID: h.event.AggregateID, Type: eventType, Payload: payload}
}

func (h handling[Tx]) derived(label string) outbox.Outgoing {
	e := h.invoice(label, struct{}{})
	e.ID, e.AcceptDuplicate = h.event.DeriveID(label), true
	e.NotBefore = time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)
	e.OccurredAt = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)
	e.Subject, e.Priority, e.AggregateVersion = "outbox.derived", 5, new(int64(7))
	e.ContentType, e.DataSchema, e.Headers = "application/x+json", "urn:derived", map[string]string{"a": "b"}
	return e
}

func (h handling[Tx]) note(text string) {
	emit(line{"note": text, "event": h.event.ID, "attempt": h.event.Attempt})
}

func (h handling[Tx]) isOpen(gate string) bool {
	_, err := os.Stat(filepath.Join(h.Gates, gate))
	return err == nil
}

// wrapped does not repeat its cause in its text.
type wrapped struct{ cause error }

func (w wrapped) Error() string { return "wrapped" }
func (w wrapped) Unwrap() error { return w.cause }

func endChild() error {
	child := exec.Command("sleep", "60")
	if err := child.Start(); err != nil {
		return err
	}
	if err := child.Process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	_ = child.Wait() // It reports the signal.
	return nil
}
