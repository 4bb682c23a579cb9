package worker

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"pgoutbox.invalid/outbox/v2/internal/core"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

const (
	// renewInterval is well below the 30 seconds after which the server ends the session of a silent listener.
	renewInterval = 10 * time.Second
	firstRetry    = 500 * time.Millisecond
)

// listeners has those of the process by their identities. Its mutex also guards their members.
var listeners = struct {
	sync.Mutex
	byIdentity map[any]*listener
}{byIdentity: map[any]*listener{}}

// listener wakes the workers that share its connection. Nothing here is an error, because they also poll.
type listener struct {
	identity any
	members  []*member // It is replaced, and never changed.
	renewNow context.CancelFunc
	stop     context.CancelFunc
	ended    chan struct{}
}

// member is a worker's share of a listener. Its methods accept nil.
type member struct {
	listener *listener
	source   driver.Listener
	queue    string
	wake     func()
	log      *slog.Logger
	channel  atomic.Value // a string, which is empty while the worker can only poll
}

func join(source driver.Listener, queue string, wake func(), log *slog.Logger) *member {
	listeners.Lock()
	defer listeners.Unlock()
	identity := source.Identity()
	l := listeners.byIdentity[identity]
	if l == nil {
		ctx, stop := context.WithCancel(context.Background())
		l = &listener{identity: identity, renewNow: func() {}, stop: stop, ended: make(chan struct{})}
		listeners.byIdentity[identity] = l
		go l.run(ctx)
	}
	m := &member{listener: l, source: source, queue: queue, wake: wake, log: log}
	m.channel.Store("")
	l.members = append(slices.Clone(l.members), m)
	l.renewNow()
	return m
}

// leave waits for the end of a listener that has no other member.
func (m *member) leave() {
	if m == nil {
		return
	}
	l := m.listener
	listeners.Lock()
	l.members = slices.DeleteFunc(slices.Clone(l.members), func(other *member) bool { return other == m })
	isLast := len(l.members) == 0
	if isLast {
		delete(listeners.byIdentity, l.identity)
	}
	listeners.Unlock()
	if isLast {
		l.stop()
		<-l.ended
	}
}

func (m *member) isListening() bool {
	return m != nil && m.channel.Load() != ""
}

// tune wakes the worker after a change: a message may have come while nobody listened, or it must poll more often.
func (m *member) tune(channel string) {
	if m.channel.Swap(channel) != channel {
		m.wake()
	}
}

// round returns the members, and a context that ends after this time or when another one joins.
func (l *listener) round(ctx context.Context, length time.Duration) ([]*member, context.Context, context.CancelFunc) {
	listeners.Lock()
	defer listeners.Unlock()
	ctx, l.renewNow = context.WithTimeout(ctx, length)
	return l.members, ctx, l.renewNow
}

func (l *listener) current() []*member {
	listeners.Lock()
	defer listeners.Unlock()
	return l.members
}

func (l *listener) run(ctx context.Context) {
	defer close(l.ended)
	for retry := firstRetry; ctx.Err() == nil; retry = min(2*retry, renewInterval) {
		hasListened, err := l.listen(ctx)
		if hasListened {
			retry = firstRetry
		}
		members, pause, cancel := l.round(ctx, retry)
		for _, m := range members {
			m.tune("")
			m.log.Debug("outbox: the worker cannot listen, and polls", "error", err)
		}
		<-pause.Done()
		cancel()
	}
}

// listen returns when its connection is of no more use, as behind a pooler.
func (l *listener) listen(ctx context.Context) (hasListened bool, err error) {
	members := l.current()
	if len(members) == 0 {
		return false, nil
	}
	connecting, cancel := context.WithTimeout(ctx, silenceTimeout)
	defer cancel()
	// The newest member has the newest password.
	conn, err := members[len(members)-1].source.Connect(connecting, l.notify)
	if err != nil {
		return false, err
	}
	defer conn.Release()
	for hasChannel := true; hasChannel && err == nil && ctx.Err() == nil; {
		members, round, cancel := l.round(ctx, renewInterval)
		if hasChannel, err = renew(ctx, conn, members); hasChannel && err == nil {
			hasListened, err = true, conn.Wait(round)
		}
		cancel()
	}
	return hasListened, err
}

func renew(ctx context.Context, conn driver.ListenConn, members []*member) (hasChannel bool, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, silenceTimeout, errNoAnswer)
	defer cancel()
	for _, m := range members {
		result, err := conn.Run(ctx, core.Listen(m.queue, conn.PID()))
		// A missing queue or privilege must not end the connection of the others.
		if err != nil && !strings.HasPrefix(core.SQLState(err), "42") {
			return false, err
		}
		m.tune(result.Value())
		hasChannel = hasChannel || m.isListening()
	}
	return hasChannel, nil
}

func (l *listener) notify(channel string) {
	for _, m := range l.current() {
		if m.channel.Load() == channel {
			m.wake()
		}
	}
}
