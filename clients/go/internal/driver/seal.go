package driver

import (
	"context"
	"fmt"
	"sync"
	"time"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

// The refusals that adapters share.
var (
	ErrRolledBack = fmt.Errorf("%w: the handler has rolled its transaction back", core.ErrRefused)

	errEnded = fmt.Errorf("%w: the handler's transaction is over", core.ErrRefused)
	errBusy  = fmt.Errorf("%w: the connection is busy: read or close the results of a statement before the next",
		core.ErrRefused)
	errUnfinished = fmt.Errorf("%w: the handler has returned while a statement was running, or its results were open",
		core.ErrRefused)
)

// Seal stands between one handler and its connection. Any goroutine may use it, at any time.
// Its first refusal is final and fails the attempt, even if the handler ignores the error.
type Seal struct {
	// Handle is the handler's transaction, if its adapter needs that to recognize it.
	Handle any
	// Cleanup is set by an adapter that has something to free after End. It may use the connection.
	Cleanup func()
	// Savepoints must be told of each statement, inside Do.
	Savepoints Savepoints

	turn sync.Mutex // is held during a call

	mutex     sync.Mutex // guards the rest
	refusal   error
	calls     int // that run, or wait for their turn
	calledAt  time.Time
	isReading bool
	isExposed bool
	isSettled bool // Nothing has run since the handler's own commit.
}

// Do runs one call on the connection, unless the seal refuses it or one of its texts.
func (s *Seal) Do(call func() error, texts ...string) error {
	for _, text := range texts {
		if err := checkText(text); err != nil {
			return s.Refuse(err)
		}
	}
	s.locked(func() { s.calls++ })
	defer s.locked(func() { s.calls-- })
	s.turn.Lock()
	defer s.turn.Unlock()
	if err := s.admit(); err != nil {
		return err
	}
	return call()
}

func (s *Seal) locked(change func()) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	change()
}

func (s *Seal) admit() error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.refusal == nil && s.isReading {
		s.refusal = errBusy
	}
	s.isSettled, s.calledAt = false, time.Now()
	return s.refusal
}

// Refuse fails the attempt, and returns the first refusal.
func (s *Seal) Refuse(err error) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.refusal == nil {
		s.refusal = err
	}
	return s.refusal
}

// Reading notes that results occupy the connection until done is called. Call it inside Do.
func (s *Seal) Reading() (done func()) {
	s.locked(func() { s.isReading = true })
	return sync.OnceFunc(func() { s.locked(func() { s.isReading = false }) })
}

// Expose notes that the handler has got the bare connection. It could keep that, so nobody else may get it.
func (s *Seal) Expose() {
	s.locked(func() { s.isExposed = true })
}

// SkipCommit takes the place of the handler's commit.
func (s *Seal) SkipCommit() error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.isSettled = true
	return s.refusal
}

// RollBack fails the attempt, and reports whether it did. It does nothing right after SkipCommit, or after a refusal.
func (s *Seal) RollBack() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.isSettled || s.refusal != nil {
		return false
	}
	s.refusal = ErrRolledBack
	return true
}

// Waiting returns for how long the current call has been running, or 0.
func (s *Seal) Waiting() time.Duration {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.calls == 0 || s.calledAt.IsZero() {
		return 0
	}
	return time.Since(s.calledAt)
}

// Ending is the state in which a handler has left its connection.
type Ending struct {
	Refusal   error // The attempt must not commit.
	IsBusy    bool  // The handler still uses the connection, which can only be discarded.
	IsExposed bool  // The connection must be discarded after this transaction.
}

// End refuses all later calls. It does not wait for one that is running.
func (s *Seal) End() Ending {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	ending := Ending{Refusal: s.refusal, IsBusy: s.calls > 0 || s.isReading, IsExposed: s.isExposed}
	if ending.IsBusy && ending.Refusal == nil {
		ending.Refusal = errUnfinished
	}
	if ending.Refusal == nil {
		ending.Refusal = s.Savepoints.verify(0)
	}
	s.refusal = errEnded
	return ending
}

type sealKey struct{}

// WithSeal returns the context of a handler with this seal, or with nil that of code outside any handler.
func WithSeal(ctx context.Context, seal *Seal) context.Context {
	return context.WithValue(ctx, sealKey{}, seal)
}

// CheckInside refuses an event of a handler, unless isOwn confirms that it goes through the handler's seal.
func CheckInside(ctx context.Context, isOwn func(*Seal) bool) error {
	seal, _ := ctx.Value(sealKey{}).(*Seal)
	if seal == nil || isOwn(seal) {
		return nil
	}
	err := fmt.Errorf("%w: pass the handler's own, or use outbox.Outside(ctx) if that is meant", core.ErrOutside)
	_ = seal.Refuse(err) // An earlier refusal would not explain this one.
	return err
}
