package worker

import (
	"slices"
	"sync"
	"time"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

// chores are the calls that slots leave to the control loop. Each is kept until it succeeds.
type chores struct {
	mutex        sync.Mutex
	terminations []int64
	giveBacks    []giveBack
}

type giveBack struct {
	messages []core.GiveBack
	failures int
	dueAt    time.Time
}

func (c *chores) addTermination(keys ...int64) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.terminations = append(c.terminations, keys...)
}

func (c *chores) takeTerminations() []int64 {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	keys := c.terminations
	c.terminations = nil
	return keys
}

func (c *chores) addGiveBack(messages []core.GiveBack) {
	c.keep(giveBack{messages: messages})
}

func (c *chores) keep(calls ...giveBack) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.giveBacks = append(c.giveBacks, calls...)
}

// takeGiveBacks removes and returns those that are due.
func (c *chores) takeGiveBacks() (due []giveBack) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	now := time.Now()
	c.giveBacks = slices.DeleteFunc(c.giveBacks, func(call giveBack) bool {
		if call.dueAt.After(now) {
			return false
		}
		due = append(due, call)
		return true
	})
	return due
}

func (c *chores) isEmpty() bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return len(c.terminations) == 0 && len(c.giveBacks) == 0
}
