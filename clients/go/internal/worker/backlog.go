package worker

import (
	"math"
	"slices"
	"sync"
	"time"
)

// halfLife is the time after which a handled batch counts half towards the number to receive ahead.
const halfLife = 100 * time.Millisecond

// backlog has the batches that wait for a slot. It grows only while slots finish quickly, so that a slow worker
// keeps no messages from other processes.
type backlog struct {
	mutex     sync.Mutex
	arrived   sync.Cond
	batches   []*batch
	freeSlots int
	isClosed  bool

	handledLately float64
	decayedAt     time.Time
	lowWater      int // With more batches than this, receiving can wait.
}

func newBacklog(slots int) *backlog {
	b := &backlog{freeSlots: slots, decayedAt: time.Now()}
	b.arrived.L = &b.mutex
	return b
}

func (b *backlog) add(batches ...*batch) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.batches = append(b.batches, batches...)
	for range batches {
		b.arrived.Signal()
	}
}

// occupy waits for a batch, and counts the caller's slot as busy. It returns nil when the worker stops.
func (b *backlog) occupy() *batch {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	for len(b.batches) == 0 && !b.isClosed {
		b.arrived.Wait()
	}
	b.freeSlots--
	return b.pop()
}

// vacate counts the caller's slot as free.
func (b *backlog) vacate() {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.freeSlots++
}

// next returns a further batch for a busy slot, or nil. It leaves enough for the free slots.
func (b *backlog) next() *batch {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if len(b.batches) <= b.freeSlots {
		return nil
	}
	return b.pop()
}

func (b *backlog) pop() *batch {
	if len(b.batches) == 0 || b.isClosed {
		return nil
	}
	first := b.batches[0]
	b.batches = slices.Delete(b.batches, 0, 1)
	return first
}

// noteHandled counts an attempt that has committed.
func (b *backlog) noteHandled() {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.handledLately++
}

// isLow reports whether it is worth waking the control loop for more batches.
func (b *backlog) isLow() bool {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	return len(b.batches)-b.freeSlots <= b.lowWater
}

// room returns how many batches to receive now: one for each free slot, and as many as were handled lately.
func (b *backlog) room(mostAhead int) int {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	now := time.Now()
	b.handledLately *= math.Exp2(-float64(now.Sub(b.decayedAt)) / float64(halfLife))
	b.decayedAt = now
	ahead := min(int(b.handledLately), mostAhead)
	b.lowWater = ahead / 2
	waiting := len(b.batches) - b.freeSlots
	if waiting > b.lowWater {
		return 0
	}
	return ahead - waiting
}

// removeStale removes and returns the batches that have waited for longer than this, or all after close.
func (b *backlog) removeStale(patience time.Duration) (stale []*batch) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	oldest := time.Now().Add(-patience)
	b.batches = slices.DeleteFunc(b.batches, func(each *batch) bool {
		isStale := b.isClosed || each.receivedAt.Before(oldest)
		if isStale {
			stale = append(stale, each)
		}
		return isStale
	})
	return stale
}

func (b *backlog) close() {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.isClosed = true
	b.arrived.Broadcast()
}
