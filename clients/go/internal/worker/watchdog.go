package worker

import (
	"errors"
	"strconv"
	"sync"
	"time"
)

const (
	// watchInterval is the age at which an attempt is first checked, and the time between checks.
	watchInterval = time.Second
	// handlerGrace lets a handler report the SQL error that has ended its transaction.
	handlerGrace = 200 * time.Millisecond
	// silenceTimeout is how long a client and its session may wait for each other.
	silenceTimeout = 10 * time.Second
)

var errLost = errors.New("outbox: the handler's transaction is over, after an SQL error or a lost connection")

// watchdog interrupts the attempts whose transactions are over, so that they keep no slot.
type watchdog struct {
	mutex    sync.Mutex
	attempts map[*attempt]time.Time // with the time of the next check
}

func (d *watchdog) add(a *attempt) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	if d.attempts == nil {
		d.attempts = map[*attempt]time.Time{}
	}
	d.attempts[a] = a.beganAt.Add(watchInterval)
}

func (d *watchdog) remove(a *attempt) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	delete(d.attempts, a)
}

func (d *watchdog) interruptBatches(cause error) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	for a := range d.attempts {
		if len(a.messages) > 1 && !a.isCommitting.Load() {
			a.interrupt(cause)
		}
	}
}

// due returns the attempts to check now, and their keys.
func (d *watchdog) due() (attempts []*attempt, keys []int64) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	now := time.Now()
	for a, checkAt := range d.attempts {
		if !checkAt.After(now) {
			attempts, keys = append(attempts, a), append(keys, a.key)
			d.attempts[a] = now.Add(watchInterval)
		}
	}
	return attempts, keys
}

// judge takes the rows of running_attempts() for these attempts. Interrupting one that has ended does nothing.
func (*watchdog) judge(attempts []*attempt, rows [][]string) {
	idleTimes := map[string]time.Duration{}
	for _, row := range rows {
		idleTimes[row[0]], _ = time.ParseDuration(row[1] + "ms") // A null counts as 0.
	}
	for _, a := range attempts {
		idle, lasts := idleTimes[strconv.FormatInt(a.key, 10)]
		isCommitting := a.isCommitting.Load()
		isSilent := idle > silenceTimeout && (isCommitting || a.seal.Waiting() > silenceTimeout)
		if lasts && !isSilent {
			continue
		}
		grace := handlerGrace
		if isCommitting {
			// The answer to the commit waits for the next attempt's begin.
			grace = answerTimeout
		}
		time.AfterFunc(grace, func() { a.interrupt(errLost) })
	}
}
