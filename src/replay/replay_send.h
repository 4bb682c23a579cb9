/*
 * replay_send.h
 *	  Sends the events of a job, for a replay and for the repair of a verify.
 */
#ifndef OUTBOX_REPLAY_SEND_H
#define OUTBOX_REPLAY_SEND_H

#include "jobs/replay_worker.h"
#include "replay/replay_sources.h"

/* Opens a job's events after a position. */
typedef OutboxReplaySource *(*OutboxReplayOpen)(int64 after);

/* Call this first, when the job is claimed. The result lasts as long as the process. */
extern const OutboxEnvelope *outbox_replay_prepare(OutboxJobWorker *worker);

/*
 * Sends the events of the job's own source or, if there is an "open", that many
 * events of another one. Returns the job's new state; NULL if another process is to continue.
 */
extern const char *outbox_replay_send(OutboxReplayOpen open, int64 count);

/* The figures with which the job ends. An error that is given replaces their own. */
extern void outbox_replay_last_figures(const OutboxJobWorker *worker, const char *error, OutboxReplayFigures *figures);

#endif /* OUTBOX_REPLAY_SEND_H */
