package driver

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

var (
	errSharedSavepoint = fmt.Errorf("%w: the rollback of a savepoint covers a statement of another goroutine: "+
		"use the transaction in one goroutine while a savepoint is open", core.ErrRefused)
	errLostRollback = fmt.Errorf("%w: the context of an open savepoint has ended, so its rollback may not have been "+
		"sent: give the savepoint the handler's context, and limit only the calls inside it. With GORM, use "+
		"outboxsql.ForGORM()", core.ErrRefused)
)

// Savepoints follows those of an attempt, to find a rollback that has erased too much, or was never sent.
// It fails no statement, because that error could take the place of the handler's own, as in pgx.BeginFunc.
type Savepoints struct {
	mutex     sync.Mutex
	open      []savepoint
	begun     int    // how many there have been
	goroutine string // of the last statement
	switches  int    // how often that has changed
	refusal   error
}

type savepoint struct {
	name     string
	ctx      context.Context // is nil once no rollback can be missing
	number   int
	switches int
}

// Note is for each text that has run, in the goroutine and with the context of its call.
func (s *Savepoints) Note(ctx context.Context, text string) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(s.open) == 0 && !strings.Contains(strings.ToLower(text), "savepoint") {
		return
	}
	if current := goroutineID(); current != s.goroutine {
		s.goroutine = current
		s.switches++
	}
	for verb, name := range outlines(text) {
		switch i := s.find(name); {
		case verb == "savepoint":
			s.open = append(s.open, savepoint{name, ctx, s.begun, s.switches})
			s.begun++
		case verb == "release" && i >= 0:
			s.judge(s.open[i].number + 1) // The later ones end too, and their writes stay.
			s.open = s.open[:i]
		case verb == "rollback" && i >= 0:
			if s.open[i].switches != s.switches {
				s.refusal = errSharedSavepoint
			}
			s.open = s.open[:i+1]
			s.open[i].ctx = nil
		}
	}
}

func (s *Savepoints) find(name string) int {
	for i, each := range slices.Backward(s.open) {
		if each.name == name {
			return i
		}
	}
	return -1
}

// judge gives the last word on the savepoints from a number on. A driver drops a rollback whose context has ended,
// and GORM releases no savepoint, so that cannot be told from a success.
func (s *Savepoints) judge(first int) {
	for i, each := range s.open {
		if each.number < first || each.ctx == nil {
			continue
		}
		if each.ctx.Err() != nil {
			s.refusal = errLostRollback
		}
		s.open[i].ctx = nil
	}
}

// Watch returns a call that judges the savepoints of a handler or a hook as soon as that returns.
// An outer hook may then end their context.
func (s *Savepoints) Watch(call func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		s.mutex.Lock()
		first := s.begun
		s.mutex.Unlock()
		if err := call(ctx); err != nil {
			return err
		}
		return s.verify(first)
	}
}

func (s *Savepoints) verify(first int) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.judge(first)
	return s.refusal
}

// goroutineID is all that tells the users of a transaction apart. A stack begins with "goroutine 7 [running]:".
func goroutineID() string {
	head := make([]byte, 32)
	id, _, _ := strings.Cut(string(head[:runtime.Stack(head, false)]), " [")
	return id
}
