package worker

import (
	"slices"
	"time"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

// mostRetries limits the times that a poller remembers. It leaves later ones to its usual polls.
const mostRetries = 1000

// poller decides when to look without a notification, because none tells of a retry or a lapsed lease.
type poller struct {
	interval time.Duration // 0 adapts it
	activeAt time.Time
	polledAt time.Time
	retries  []time.Time // when the messages that this worker has given back are due, in ascending order
}

// notePoll takes the time at which receive() was sent.
func (p *poller) notePoll(at time.Time, hasFound bool) {
	p.polledAt = at
	if hasFound {
		p.activeAt = at
		return
	}
	passed, _ := slices.BinarySearchFunc(p.retries, at, time.Time.Compare)
	p.retries = p.retries[passed:]
}

func (p *poller) noteGivenBack(messages []core.GiveBack) {
	now := time.Now()
	for _, m := range messages {
		dueAt := now.Add(longestWait(m))
		if i, isKnown := slices.BinarySearchFunc(p.retries, dueAt, time.Time.Compare); !isKnown {
			p.retries = slices.Insert(p.retries, i, dueAt)
		}
	}
	p.retries = p.retries[:min(len(p.retries), mostRetries)]
}

// longestWait follows the queue, whose wait doubles from 0.1 seconds to 10 minutes.
func longestWait(m core.GiveBack) time.Duration {
	switch {
	case m.WaitMS != nil:
		return time.Duration(*m.WaitMS) * time.Millisecond
	case m.Outcome == core.Retry:
		return min(50*time.Millisecond<<min(m.Attempt, 20), 10*time.Minute)
	}
	return 0
}

// dueAt returns the time of the next poll. The sleep grows with the time since the last message.
func (p *poller) dueAt(isListening bool) time.Time {
	interval := p.interval
	if quiet := p.polledAt.Sub(p.activeAt); interval == 0 && isListening {
		interval = min(max(quiet/4, 100*time.Millisecond), 2*time.Second)
	} else if interval == 0 {
		interval = min(max(quiet/4, 5*time.Millisecond), 100*time.Millisecond)
	}
	dueAt := p.polledAt.Add(interval)
	if len(p.retries) > 0 && p.retries[0].Before(dueAt) {
		return p.retries[0]
	}
	return dueAt
}
