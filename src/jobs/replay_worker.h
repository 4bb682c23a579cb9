/*
 * replay_worker.h
 *	  The process that works on one row of outbox.replay_job.
 */
#ifndef OUTBOX_REPLAY_WORKER_H
#define OUTBOX_REPLAY_WORKER_H

#include "jobs/replay_job.h"
#include "runtime/replayers.h"

typedef struct OutboxJobWorker
{
	OutboxDatabase *database;
	OutboxReplayer *self;
	uint32 leave_calls; /* seen at the start */
	uint32 replay_calls; /* seen last */
	OutboxReplayJob job;
	bool claimed; /* the job is this process's */
	bool finished;
} OutboxJobWorker;

/* What distinguishes one kind of job from another. */
typedef struct OutboxJobKind
{
	bool has_caller; /* somebody waits for this process, so it can't leave its job to another one */
	void (*work)(OutboxJobWorker *worker);
	void (*stop)(OutboxJobWorker *worker, const ErrorData *error); /* is called outside of any transaction */
} OutboxJobKind;

extern void outbox_job_worker_connect(Oid dboid);

/* Takes a place among the database's jobs, works, and ends the process. */
extern void outbox_job_worker_run(const OutboxJobKind *kind);

/* Returns whether the process should end for a change of the database. Call it outside a transaction. */
extern bool outbox_job_worker_must_leave(OutboxJobWorker *worker);

/* Ends the process if it was told to end. */
extern void outbox_job_worker_check(void);

/* Records how the job has ended, in its row and in the server log. */
extern void outbox_job_worker_finish(OutboxJobWorker *worker, const OutboxReplayFigures *figures, const char *state);

#endif /* OUTBOX_REPLAY_WORKER_H */
