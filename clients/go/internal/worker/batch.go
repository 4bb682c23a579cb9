package worker

import (
	"slices"
	"sync"
	"time"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

var released = core.Verdict{Outcome: core.Release}

// batch has the messages that were received for one slot. The slot tries the first part in a transaction, and
// reports the outcome, until no part is left. What a method returns must be given back in one call, or the leases
// of an aggregate's later messages would look lapsed.
type batch struct {
	parts       [][]core.Message
	receivedAt  time.Time
	lease       time.Duration
	first       core.Message
	uncommitted int
	firstError  error
}

func newBatch(messages []core.Message, receivedAt time.Time, lease time.Duration) *batch {
	return &batch{
		parts:       [][]core.Message{messages},
		receivedAt:  receivedAt,
		lease:       lease,
		first:       messages[0],
		uncommitted: len(messages),
	}
}

func (b *batch) pop() []core.Message {
	part := b.parts[0]
	b.parts = b.parts[1:]
	return part
}

func (b *batch) committed() {
	b.uncommitted -= len(b.pop())
}

// refused is for a first part of which a message could not be taken.
func (b *batch) refused() []core.GiveBack {
	part := b.pop()
	if len(part) > 1 {
		b.halve(part)
		return nil
	}
	return judged(slices.Concat(part, b.removeSuccessors(part)), released)
}

// failed returns nothing if it halves the first part. An interrupted part is not halved: each half could hang again.
func (b *batch) failed(f failure) []core.GiveBack {
	part := b.pop()
	if b.firstError == nil {
		b.firstError = f.err
	}
	if f.verdict.WaitMS != nil {
		others := core.Verdict{Outcome: core.Release, WaitMS: f.verdict.WaitMS}
		return append(judged(part, f.verdict), b.abandon(others)...)
	}
	if len(part) > 1 && !f.isInterruption {
		b.halve(part)
		return nil
	}
	return append(judged(part, f.verdict), judged(b.removeSuccessors(part), released)...)
}

// releaseLateParts comes before each attempt. The parts that wait for it would lose an attempt when their lease ends.
func (b *batch) releaseLateParts() []core.GiveBack {
	if len(b.parts) < 2 || time.Since(b.receivedAt) < b.lease/2 {
		return nil
	}
	first := b.pop()
	late := b.abandon(released)
	b.parts = [][]core.Message{first}
	return late
}

// abandon removes all parts.
func (b *batch) abandon(verdict core.Verdict) []core.GiveBack {
	messages := slices.Concat(b.parts...)
	b.parts = nil
	return judged(messages, verdict)
}

func (b *batch) halve(part []core.Message) {
	middle := (len(part) + 1) / 2
	b.parts = slices.Insert(b.parts, 0, part[:middle], part[middle:])
}

func (b *batch) removeSuccessors(of []core.Message) (successors []core.Message) {
	aggregates := map[[2]string]bool{}
	for _, m := range of {
		aggregates[[2]string{m.AggregateType, m.AggregateID}] = true
	}
	var parts [][]core.Message
	for _, part := range b.parts {
		var kept []core.Message
		for _, m := range part {
			if aggregates[[2]string{m.AggregateType, m.AggregateID}] {
				successors = append(successors, m)
			} else {
				kept = append(kept, m)
			}
		}
		if len(kept) > 0 {
			parts = append(parts, kept)
		}
	}
	b.parts = parts
	return successors
}

func judged(messages []core.Message, verdict core.Verdict) []core.GiveBack {
	given := make([]core.GiveBack, len(messages))
	for i, m := range messages {
		given[i] = core.GiveBack{EventID: m.ID, Attempt: m.Attempt, Verdict: verdict}
	}
	return given
}

const (
	firstPause   = 30 * time.Second
	longestPause = 10 * time.Minute
)

// batchPause is the time after a deadlock in which a worker takes single messages. Halving would not help: the
// halves deadlock again, and the server takes a second to notice each deadlock.
type batchPause struct {
	mutex  sync.Mutex
	length time.Duration
	endsAt time.Time
}

func (p *batchPause) isOn() bool {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return time.Now().Before(p.endsAt)
}

// begin returns the length of the new pause, or 0 if one is on already.
func (p *batchPause) begin() time.Duration {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	switch since := time.Since(p.endsAt); {
	case since < 0:
		return 0
	case since <= p.length:
		p.length = min(2*p.length, longestPause)
	default:
		p.length = firstPause
	}
	p.endsAt = time.Now().Add(p.length)
	return p.length
}
