package outboxsql

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

var errLostRollback = fmt.Errorf("%w: the context of an open savepoint has failed, so database/sql would not send "+
	"its rollback: give the savepoint, or GORM's Transaction(), the handler's context, and limit only the "+
	"calls inside it", outbox.ErrRefused)

// savepoints follows those of a handler. The seal keeps its calls apart.
type savepoints struct {
	seal      *driver.Seal
	open      []savepoint
	goroutine string // of the last statement that was no read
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
	if len(commands) == 0 && (len(s.open) == 0 || driver.OnlyReads(text)) {
		return nil
	}
	if current := driver.GoroutineID(); current != s.goroutine {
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
			return s.seal.Refuse(driver.ErrSharedSavepoint)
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
