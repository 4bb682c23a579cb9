package worker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"pgoutbox.invalid/outbox/v2/internal/core"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

const (
	// answerTimeout limits a slot's begin and rollback. With the wait for the pool, it stays within a lease.
	answerTimeout = 5 * time.Second
	// longestHold is how long a busy slot keeps a connection from the application, and from the pool's own checks.
	longestHold = 100 * time.Millisecond
	// troublePause keeps a slot that cannot begin from taking the same messages again and again.
	troublePause = 250 * time.Millisecond
)

var errNoAnswer = errors.New("outbox: the database does not answer")

// slot runs one attempt at a time.
type slot struct {
	*Worker
	conn       driver.Conn // or nil
	acquiredAt time.Time
}

func (s *slot) run() {
	for b := s.backlog.occupy(); b != nil; b = s.backlog.occupy() {
		for a := s.begin(b); a != nil; {
			a = s.handle(a)
		}
		if s.conn != nil {
			s.conn.Release()
			s.conn = nil
		}
		s.backlog.vacate()
		s.lookIfLow()
	}
}

// lookIfLow follows each attempt, because no notification tells of the next message of its aggregate.
func (s *slot) lookIfLow() {
	s.mayHave.Store(true)
	if s.backlog.isLow() {
		s.wake()
	}
}

// begin returns an attempt whose transaction has begun, or nil when the batch has no part left.
func (s *slot) begin(b *batch) *attempt {
	for len(b.parts) > 0 && s.mayBegin(b) {
		s.giveBack(b.releaseLateParts())
		if err := s.connect(b); err != nil {
			s.giveBack(b.abandon(released))
			s.noConnection(err)
			return nil
		}
		a := s.newAttempt(b)
		err := s.send(s.handling, s.beginStatements(a)...)
		if err == nil {
			return a
		}
		s.notBegun(a, err)
	}
	s.giveBack(b.abandon(released))
	return nil
}

func (s *slot) mayBegin(b *batch) bool {
	return s.stopping.Err() == nil && (len(b.parts[0]) == 1 || !s.pause.isOn())
}

// connect gives up while the lease still lasts, so that a wait for the pool costs no attempt.
func (s *slot) connect(b *batch) (err error) {
	if s.conn != nil {
		return nil
	}
	patience := max(b.lease*2/5-time.Since(b.receivedAt), time.Second)
	ctx, cancel := context.WithTimeout(s.stopping, patience)
	defer cancel()
	s.conn, err = s.Pool.Acquire(ctx)
	s.acquiredAt = time.Now()
	return err
}

func (s *slot) noConnection(err error) {
	if s.stopping.Err() == nil {
		s.log.warnRarely(s.handling, "outbox: the pool gives no connection for a handler", err)
		s.Pool.CloseIdle(s.stopping)
		sleep(s.stopping, troublePause)
	}
}

func (s *slot) send(ctx context.Context, statements ...string) error {
	ctx, cancel := context.WithTimeoutCause(untraced(ctx), answerTimeout, errNoAnswer)
	defer cancel()
	_, err := s.conn.Run(ctx, statements...)
	return err
}

// notBegun costs no attempt.
func (s *slot) notBegun(a *attempt, err error) {
	code := core.SQLState(err)
	if core.IsAnswer(err) {
		s.rollBack(a, code == core.ReadOnlyTransaction)
	} else {
		s.discard(a)
	}
	s.end(a, nil)
	if code == core.AlreadyTaken {
		s.giveBack(a.batch.refused())
		return
	}
	s.giveBack(a.batch.abandon(released))
	if code == core.SerializationFailure || s.stopping.Err() != nil {
		return
	}
	s.log.warnRarely(s.handling, "outbox: an attempt could not begin", err)
	if s.conn == nil {
		s.Pool.CloseIdle(s.stopping)
	}
	sleep(s.stopping, troublePause)
}

// handle finishes an attempt, and returns the slot's next one, or nil.
func (s *slot) handle(a *attempt) (next *attempt) {
	ctx, cancel := s.start(a)
	defer cancel()
	ending, err := s.callHandler(ctx, a)
	if err == nil {
		next, err = s.commit(ctx, a, !ending.IsExposed)
	}
	if err == nil {
		s.committed(a)
	} else {
		f := s.inspect(err)
		cause := context.Cause(ctx)
		f.isExcused = cause == errStopped || cause == errSibling
		f.isInterruption = cause != nil || a.isCommitting.Load() && errors.Is(err, core.ErrCommitUnknown)
		s.rollBack(a, f.isReadOnly)
		s.failed(a, f)
	}
	if ending.IsExposed {
		s.discard()
	}
	if next == nil {
		return s.begin(a.batch)
	}
	s.lookIfLow()
	return next
}

// callHandler returns when the handler has, or when ctx ends. The handler then has no way to the connection.
func (s *slot) callHandler(ctx context.Context, a *attempt) (driver.Ending, error) {
	call, err := s.Prepare(s.conn, &a.seal, a.messages)
	if err == nil {
		outcome := make(chan error, 1)
		go callSafely(ctx, call, outcome)
		select {
		case err = <-outcome:
		case <-ctx.Done():
		}
	}
	ending := a.seal.End()
	if deadline, _ := ctx.Deadline(); !time.Now().Before(deadline) {
		// A socket with the same deadline can be quicker than the context's timer.
		<-ctx.Done()
	}
	// After an interruption, the handler's own error is only a consequence, such as "conn closed".
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	} else if err == nil {
		err = ending.Refusal
	}
	if ending.IsBusy || context.Cause(ctx) == errLost {
		s.discard(a)
	}
	s.cleanUp(a)
	return ending, err
}

// cleanUp does not wait for a connection that is discarded, because the handler may hold its locks.
func (s *slot) cleanUp(a *attempt) {
	switch {
	case a.seal.Cleanup == nil:
	case s.conn == nil:
		go a.seal.Cleanup()
	default:
		defer time.AfterFunc(answerTimeout, s.conn.Discard).Stop()
		a.seal.Cleanup()
	}
}

// commit also begins the next batch of the backlog, if that can share the round trip, and returns its attempt.
func (s *slot) commit(ctx context.Context, a *attempt, mayJoin bool) (next *attempt, err error) {
	statements := []string{core.Unseal, core.Commit}
	own := len(statements)
	if mayJoin && len(a.batch.parts) == 1 {
		next = s.follower()
	}
	if next != nil {
		statements = append(statements, s.beginStatements(next)...)
	}
	a.isCommitting.Store(true)
	result, err := s.conn.Run(ctx, statements...)
	if err == nil {
		return next, nil
	}
	hasCommitted := result.Done >= own
	if !core.IsAnswer(err) {
		s.discard(a, next)
	}
	if next != nil {
		s.putBack(next, err, hasCommitted)
	}
	if hasCommitted {
		return nil, nil
	}
	return nil, explainCommit(err)
}

func (s *slot) follower() *attempt {
	if !s.conn.Joins() || time.Since(s.acquiredAt) > longestHold {
		return nil
	}
	b := s.backlog.next()
	if b == nil {
		return nil
	}
	if !s.mayBegin(b) {
		s.giveBack(b.abandon(released))
		return nil
	}
	return s.newAttempt(b)
}

// putBack is for an attempt whose begin was joined with a commit, and has failed or was skipped.
func (s *slot) putBack(a *attempt, err error, wasTried bool) {
	if wasTried {
		s.notBegun(a, err)
	} else {
		s.end(a, nil)
	}
	if len(a.batch.parts) > 0 {
		s.backlog.add(a.batch)
	}
}

func explainCommit(err error) error {
	switch {
	case !core.IsAnswer(err):
		return fmt.Errorf("%w, and the message returns only if it has failed: %w", core.ErrCommitUnknown, err)
	case core.SQLState(err) == core.InFailedTransaction:
		return fmt.Errorf("outbox: the handler has ignored an SQL error: return it, or use a savepoint: %w", err)
	}
	return fmt.Errorf("outbox: the commit has failed: %w", err)
}

// rollBack ends the attempt's transaction, with its session if need be.
func (s *slot) rollBack(a *attempt, isReadOnly bool) {
	if s.conn == nil {
		return
	}
	ctx := context.WithoutCancel(s.handling)
	if s.send(ctx, core.Rollback) != nil {
		s.discard(a)
	} else if isReadOnly {
		_ = s.send(ctx, core.EndReadOnlySession) // It fails if it succeeds.
		s.discard()
	}
}

// discard closes the connection. That ends no running statement, so the sessions of the attempts are terminated.
func (s *slot) discard(attempts ...*attempt) {
	if s.conn == nil {
		return
	}
	s.conn.Discard()
	s.conn = nil
	for _, a := range attempts {
		if a != nil {
			s.chores.addTermination(a.key)
			s.wake()
		}
	}
}
