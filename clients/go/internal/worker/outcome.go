package worker

import (
	"log/slog"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

func (w *Worker) committed(a *attempt) {
	b := a.batch
	b.committed()
	w.backlog.noteHandled()
	w.telemetry.countConsumed(a)
	if b.uncommitted == 0 && b.firstError != nil {
		w.log.WarnContext(a.ctx, "outbox: a batch has failed, but its messages have passed in smaller parts",
			append(Fields(b.first), "error", b.firstError)...)
	}
	w.end(a, nil)
}

// failed decides what becomes of the messages of an attempt that is rolled back.
func (w *Worker) failed(a *attempt, f failure) {
	switch {
	case f.isExcused, w.excusesDeadlock(a, f):
		w.end(a, nil)
		w.giveBack(a.batch.abandon(released))
	case f.verdict.Outcome == core.Snooze:
		w.log.DebugContext(a.ctx, "outbox: the handler snoozes", Fields(a.messages[0])...)
		w.end(a, nil)
		w.giveBack(a.batch.abandon(f.verdict))
	default:
		// Nothing goes back from a part that is halved. Its guilty message will fail again, alone.
		given := a.batch.failed(f)
		if len(given) > 0 {
			w.logFailure(a, f)
			w.telemetry.countConsumed(a)
		}
		w.end(a, &f)
		w.giveBack(given)
	}
}

func (w *Worker) logFailure(a *attempt, f failure) {
	level, text := slog.LevelError, "outbox: an attempt has failed"
	if f.verdict.Outcome == core.Park {
		text = "outbox: the handler parks its message"
	} else if f.verdict.WaitMS != nil {
		level, text = slog.LevelWarn, "outbox: the handler asks for a retry"
	}
	fields := append(Fields(a.messages[0]), "error", f.err)
	if len(a.messages) > 1 {
		fields = append(fields, "batch_size", len(a.messages))
	}
	w.log.Log(a.ctx, level, text, fields...)
}

// excusesDeadlock pauses batches after one has deadlocked. During that pause, a single message can be the victim
// of another process's batch.
func (w *Worker) excusesDeadlock(a *attempt, f failure) bool {
	isBatch := len(a.messages) > 1
	if !f.isDeadlock || !isBatch && !w.pause.isOn() {
		return false
	}
	if isBatch {
		if length := w.pause.begin(); length > 0 {
			w.log.WarnContext(a.ctx, "outbox: a batch has deadlocked, so the worker takes single messages for a "+
				"while: sort the rows that a batch writes by their key", "pause", length, "error", f.err)
		}
		w.watchdog.interruptBatches(errSibling)
	}
	// No message of a batch is guilty, so Park holds only for a single message.
	return f.verdict.WaitMS == nil && (isBatch || f.verdict.Outcome != core.Park)
}
