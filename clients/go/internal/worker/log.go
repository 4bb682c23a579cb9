package worker

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

// repeatInterval is the time after which a lasting trouble is logged again.
const repeatInterval = time.Minute

// Fields returns the attributes that name a message in the log.
func Fields(m core.Message) []any {
	return []any{
		"event_id", m.ID, "event_type", m.Type, "aggregate_type", m.AggregateType, "aggregate_id", m.AggregateID,
		"attempt", m.Attempt,
	}
}

// logger rate-limits repeated troubles.
type logger struct {
	*slog.Logger
	mutex    sync.Mutex
	loggedAt map[[2]string]time.Time // by text and SQLSTATE
}

func newLogger(base *slog.Logger) *logger {
	return &logger{Logger: base, loggedAt: map[[2]string]time.Time{}}
}

func (l *logger) warnRarely(ctx context.Context, text string, err error) {
	if l.isNews(text, err) {
		l.WarnContext(ctx, text, "error", err)
	}
}

func (l *logger) errorRarely(ctx context.Context, text string, err error) {
	if l.isNews(text, err) {
		l.ErrorContext(ctx, text, "error", err)
	}
}

func (l *logger) isNews(text string, err error) bool {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	key := [2]string{text, core.SQLState(err)}
	if time.Since(l.loggedAt[key]) < repeatInterval {
		return false
	}
	l.loggedAt[key] = time.Now()
	return true
}
