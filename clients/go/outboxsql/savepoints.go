package outboxsql

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

var (
	errSharedSavepoint = fmt.Errorf("%w: the rollback of a savepoint covers a statement of another goroutine: "+
		"use the transaction in one goroutine", outbox.ErrRefused)
	errLostRollback = fmt.Errorf("%w: the context of an open savepoint has failed, so database/sql would not send "+
		"its rollback: give the savepoint, or GORM's Transaction(), the handler's context, and limit only the "+
		"calls inside it", outbox.ErrRefused)
)

// savepoints follows those of a handler. The seal keeps its calls apart.
type savepoints struct {
	seal      *driver.Seal
	open      []savepoint
	goroutine string // of the last statement
	switches  int    // how often that has changed
}

type savepoint struct {
	name     string
	ctx      context.Context // is nil after a rollback
	switches int
}

// note is for a text that has run. It fails the attempt if a rollback has erased the work of another goroutine.
func (s *savepoints) note(ctx context.Context, text string) error {
	commands := driver.SavepointCommands(text)
	if len(commands) == 0 && len(s.open) == 0 {
		return nil
	}
	if current := goroutineID(); current != s.goroutine {
		s.goroutine = current
		s.switches++
	}
	for _, command := range commands {
		switch i := s.find(command.Name); {
		case command.Verb == "savepoint":
			s.open = append(s.open, savepoint{command.Name, ctx, s.switches})
		case i < 0:
		case command.Verb == "release":
			// The later ones stay, because this keeps the writes that their lost rollback has left.
			s.open = slices.Delete(s.open, i, i+1)
		case s.open[i].switches != s.switches:
			return s.seal.Refuse(errSharedSavepoint)
		default:
			s.open = s.open[:i+1]
			s.open[i].ctx = nil
		}
	}
	return nil
}

func (s *savepoints) find(name string) int {
	for i, each := range slices.Backward(s.open) {
		if each.name == name {
			return i
		}
	}
	return -1
}

// verify looks for a rollback that may be lost: a *sql.Tx drops a statement with an ended context before the guard
// sees it. A plain cancel() tells nothing, because it also follows a success, and GORM releases no savepoint.
func (s *savepoints) verify() error {
	for _, each := range s.open {
		if each.ctx == nil {
			continue
		}
		if cause := context.Cause(each.ctx); cause != nil && !errors.Is(cause, context.Canceled) {
			return errLostRollback
		}
	}
	return nil
}

// goroutineID is all that tells the users of a *sql.Tx apart. A stack begins with "goroutine 7 [running]:".
func goroutineID() string {
	head := make([]byte, 32)
	id, _, _ := strings.Cut(string(head[:runtime.Stack(head, false)]), " [")
	return id
}
