/*
 * replay_job.h
 *	  A row of outbox.replay_job.
 */
#ifndef OUTBOX_REPLAY_JOB_H
#define OUTBOX_REPLAY_JOB_H

#include "postgres.h"

#include "access/htup.h"
#include "access/tupdesc.h"
#include "utils/uuid.h"

#include "log/catalog.h"
#include "runtime/shmem.h"

#define OUTBOX_PASSED_BYTES (128 * 1024)

/* The unpublished events that a job has left out. All is 0 if there are none. */
typedef struct OutboxReplayPassed
{
	TimestampTz at; /* the start of the first run that has passed one */
	TimestampTz unsure_from; /* a stream may have had one of them since then */
	bytea *aggregates; /* a bitmap of OUTBOX_PASSED_BYTES */
} OutboxReplayPassed;

/* Texts in the server's encoding; NULL: not given. */
typedef struct OutboxReplayJob
{
	pg_uuid_t	batch_id;
	char		id[37];			/* the same as text */
	const char *source;
	const char *source_text;
	const char *query;			/* of a source that is one */
	const char *subject;
	const char *event_type;
	const char *aggregate_type;
	const char *aggregate_id;
	TimestampTz	from_time;
	TimestampTz	to_time;
	int64		from_position;
	int64		to_position;
	bool		has_start;		/* the caller gave from_position or from_time */
	int64		takeover_position; /* the source gives what the log lacks up to here; 0: the source is not read */
	const char *target_url;
	const char *target_stream;
	const char *target_prefix;
	int64		rate;			/* 0: no limit */
	int64		total;			/* -1: not counted yet */
	int64		done;
	int64		not_due;
	int64		repeated;
	int64		ahead;			/* of the run before: they are repeated now */
	int64		reached;
	char	   *stored;			/* what the streams have acknowledged to earlier runs */
	OutboxReplayPassed passed; /* by earlier runs */
} OutboxReplayJob;

/* What a run writes into the row. */
typedef struct OutboxReplayFigures
{
	int64		total;			/* -1: not counted yet */
	int64		done;
	int64		not_due;
	int64		repeated;
	int64		ahead;
	int64		reached;
	TimestampTz	time_reached;	/* 0: none */
	const char *error;			/* NULL: none */
	const char *note;			/* NULL or "": none */
	const char *stored;			/* NULL: unchanged */
	OutboxReplayPassed passed;
} OutboxReplayFigures;

/* What the row says. */
typedef enum OutboxReplayWord
{
	OUTBOX_REPLAY_GO_ON,
	OUTBOX_REPLAY_WAIT,			/* publishing is paused */
	OUTBOX_REPLAY_CEASE /* cancelled */
} OutboxReplayWord;

static inline bool
outbox_replay_is_verify(const OutboxReplayJob *job)
{
	return strcmp(job->source, "verify") == 0;
}

/* replay_job.c: each is a transaction of its own but the ones that say so */
extern const OutboxCatalog *outbox_replay_begin_transaction(void);
extern void outbox_replay_begin(void);
extern void outbox_replay_end(void);
extern bool outbox_replay_may_publish(void);
extern bool outbox_replay_attach(OutboxDatabase **database);
extern bool outbox_replay_claim(OutboxReplayJob *job, bool *more);
extern void outbox_replay_lock(const pg_uuid_t *id);
extern bool outbox_replay_begin_run(const pg_uuid_t *id, OutboxReplayJob *job);
extern OutboxReplayWord outbox_replay_plan(OutboxReplayJob *job);
extern OutboxReplayWord outbox_replay_tell(const OutboxReplayJob *job, const OutboxReplayFigures *figures);
extern void outbox_replay_finish(const OutboxReplayJob *job, const OutboxReplayFigures *figures, const char *state);
extern int64 outbox_replay_count(const OutboxReplayJob *job);
extern void outbox_replay_read_job(const char *function, HeapTupleHeader row, OutboxReplayJob *job);

#endif /* OUTBOX_REPLAY_JOB_H */
