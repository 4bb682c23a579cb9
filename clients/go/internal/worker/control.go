package worker

import (
	"context"
	"time"

	"pgoutbox.invalid/outbox/v2/internal/core"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

const (
	singleLease = 10 * time.Second
	batchLease  = 30 * time.Second // It must also last while a batch is halved.

	mostMessagesAhead = 100
	mostBatchesAhead  = 2
	mostPerReceive    = 1000

	// backlogPatience is how long a message may wait for a slot, before other processes should get it.
	backlogPatience = time.Second
	// tick is the longest sleep of the control loop.
	tick = 250 * time.Millisecond
)

// control is the loop that runs a worker's own statements. Only its goroutine uses these fields.
type control struct {
	*Worker
	poller    poller
	conn      driver.Conn // or nil
	isChecked bool        // may_listen() has succeeded since the last failure.
	mayListen bool
	member    *member // of a listener, or nil
	failures  int     // in a row
}

func newControl(w *Worker) *control {
	return &control{Worker: w, poller: poller{interval: w.PollInterval, activeAt: time.Now()}}
}

// run returns when the slots have ended and their chores are done, or when ctx ends.
func (c *control) run(ctx context.Context, slotsEnded <-chan struct{}) {
	defer c.close(ctx)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for ctx.Err() == nil {
		wakeUp := c.wakeUp
		pause, err := c.step(ctx)
		if err != nil {
			pause, wakeUp = c.fail(ctx, err), nil
		}
		if slotsEnded == nil && c.chores.isEmpty() {
			return
		}
		if pause <= 0 {
			continue
		}
		timer.Reset(pause)
		select {
		case <-timer.C:
		case <-wakeUp:
		case <-slotsEnded:
			slotsEnded = nil
		case <-ctx.Done():
		}
	}
}

// step does what is due, and returns how long to sleep.
func (c *control) step(ctx context.Context) (time.Duration, error) {
	var stale []core.GiveBack
	for _, b := range c.backlog.removeStale(backlogPatience) {
		stale = append(stale, b.abandon(released)...)
	}
	c.giveBack(stale)
	for _, chore := range []func(context.Context) error{c.terminate, c.sendGiveBacks, c.watch} {
		if err := chore(ctx); err != nil {
			return 0, err
		}
	}
	if c.stopping.Err() != nil {
		return tick, nil
	}
	return c.receiveIfDue(ctx)
}

func (c *control) terminate(ctx context.Context) error {
	keys := c.chores.takeTerminations()
	if len(keys) == 0 {
		return nil
	}
	_, err := c.send(ctx, core.TerminateAttempts(keys))
	if c.isRefusal(ctx, err, "outbox: the worker cannot end the session of an attempt") {
		return nil
	} else if err != nil {
		c.chores.addTermination(keys...)
	}
	return err
}

// sendGiveBacks makes a call for each batch, so that a locked message holds up no others.
func (c *control) sendGiveBacks(ctx context.Context) error {
	calls := c.chores.takeGiveBacks()
	for i, call := range calls {
		_, err := c.send(ctx, core.GiveBackMany(c.Queue, call.messages)...)
		switch {
		case err == nil:
			c.poller.noteGivenBack(call.messages)
		case core.SQLState(err) == core.UndefinedObject:
			// The messages have gone with their queue.
		case c.isRefusal(ctx, err, "outbox: the worker cannot give messages back yet"):
			call.failures++
			call.dueAt = time.Now().Add(backoff(call.failures))
			c.chores.keep(call)
		default:
			c.chores.keep(calls[i:]...)
			return err
		}
	}
	return nil
}

func (c *control) watch(ctx context.Context) error {
	attempts, keys := c.watchdog.due()
	if len(keys) == 0 {
		return nil
	}
	result, err := c.send(ctx, core.RunningAttempts(keys))
	if c.isRefusal(ctx, err, "outbox: the worker cannot check its attempts") {
		return nil
	} else if err == nil {
		c.watchdog.judge(attempts, result.Rows)
	}
	return err
}

// isRefusal logs an error that has left the connection usable. The worker can still receive after it.
func (c *control) isRefusal(ctx context.Context, err error, text string) bool {
	if err == nil || c.conn == nil {
		return false
	}
	c.log.warnRarely(ctx, text, err)
	return true
}

func (c *control) receiveIfDue(ctx context.Context) (time.Duration, error) {
	asBatch, mostAhead := c.BatchSize > 0 && !c.pause.isOn(), mostMessagesAhead
	if asBatch {
		mostAhead = mostBatchesAhead
	}
	room := c.backlog.room(mostAhead)
	if room == 0 {
		return tick, nil
	}
	if pause := time.Until(c.poller.dueAt(c.member.isListening())); !c.mayHave.Swap(false) && pause > 0 {
		return min(pause, tick), nil
	}
	if !c.isChecked {
		if err := c.check(ctx); err != nil {
			return 0, err
		}
	}
	if err := c.receive(ctx, room, asBatch); err != nil {
		return 0, err
	}
	if !c.isChecked {
		c.recovered(ctx)
	}
	return 0, nil
}

func (c *control) receive(ctx context.Context, room int, asBatch bool) error {
	count, lease := min(room, mostPerReceive), singleLease
	if asBatch {
		count, lease = c.BatchSize, batchLease
	}
	sentAt := time.Now()
	result, err := c.send(ctx, core.Receive(c.Queue, count, lease, asBatch)...)
	if err != nil {
		return err
	}
	c.poller.notePoll(sentAt, len(result.Rows) > 0)
	if len(result.Rows) == 0 {
		return nil
	}
	messages := make([]core.Message, len(result.Rows))
	for i, row := range result.Rows {
		messages[i] = core.MessageOf(row)
	}
	// A message that has had an attempt comes alone, however many are due.
	if len(messages) == count || messages[0].Attempt > 1 {
		c.mayHave.Store(true)
	}
	c.backlog.add(batchesOf(messages, asBatch, lease)...)
	return nil
}

func batchesOf(messages []core.Message, asBatch bool, lease time.Duration) []*batch {
	now := time.Now()
	if asBatch {
		return []*batch{newBatch(messages, now, lease)}
	}
	batches := make([]*batch, len(messages))
	for i := range messages {
		batches[i] = newBatch(messages[i:i+1], now, lease)
	}
	return batches
}

// backoff returns the wait after so many failures in a row.
func backoff(failures int) time.Duration {
	return min(50*time.Millisecond<<min(failures, 10), 2*time.Second)
}
