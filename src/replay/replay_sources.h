/*
 * replay_sources.h
 *	  The sources and the target of a replay in the server.
 */
#ifndef OUTBOX_REPLAY_SOURCES_H
#define OUTBOX_REPLAY_SOURCES_H

#include "jobs/replay_job.h"

#include "history/replay_filter.h"
#include "history/replay_run.h"
#include "log/held.h"

/* replay_target.c */
extern void outbox_replay_give_way(void);
extern void outbox_replay_connect(const OutboxReplayJob *job, const OutboxRunTarget *target, const bool *paused, Broker **broker);

/* replay_log.c */
static inline bool
outbox_replay_is_log(const OutboxReplayJob *job)
{
	return strcmp(job->source, "log") == 0;
}

extern OutboxReplaySource *outbox_replay_log_open(const OutboxReplayJob *job, OutboxDatabase *database,
												  const OutboxEnvelope *envelope, int64 behind);
extern int64 outbox_replay_log_published_at(OutboxReplaySource *base, const OutboxRow *row);
extern bool outbox_replay_log_count(OutboxReplaySource *source, int64 *count);
extern OutboxReplayPassed outbox_replay_log_passed(void);

/* The source ends after this position, and goes on when the limit is raised. */
extern void outbox_replay_log_limit(OutboxReplaySource *source, int64 position);

/* A row of the log, and what is recorded of its publication. */
typedef struct OutboxLogVisit
{
	OutboxLogRow log;			/* without its payload */
	int64		payload_size;
	bool		id_given;		/* by the caller of enqueue() */
	bool		published;
	bool		has_failed;		/* at least one attempt has */
	TimestampTz settled_at;		/* DT_NOEND: the ledger doesn't have it */
	const char *stream;			/* NULL: the ledger names none */
	bool		outside;		/* an outside relay has published it */
} OutboxLogVisit;

extern bool outbox_replay_log_visit(OutboxReplaySource *source, bool gentle, void (*visit)(OutboxLogVisit *event, void *arg), void *arg);
extern void outbox_replay_log_skip(OutboxReplaySource *source, int64 position);

/* replay_takeover.c: the events behind a position. Call it outside of a transaction. The job must outlast the source. */
extern OutboxReplaySource *outbox_replay_takeover_open(const OutboxReplayJob *job, OutboxDatabase *database,
													   const OutboxEnvelope *envelope, int64 behind);

/* replay_pages.c: a part of the events that other sidecars have published, and that the log lacks */
typedef struct OutboxReplayPage
{
	MemoryContext memory; /* holds the rows until the next page is read */
	OutboxRow *rows; /* in the order of their positions */
	int count;
	int64 reached; /* the next page begins after this position */
	bool must_be_whole; /* it is an error if the source has trimmed events after that position */
} OutboxReplayPage;

/*
 * These read the next page, or count the next events. Call them outside of a transaction. If the source cannot be read,
 * the first returns false, and neither moves on. They raise an error if it refuses.
 */
extern bool outbox_replay_page_read(const OutboxReplayJob *job, OutboxReplayPage *page);
extern void outbox_replay_page_count(const OutboxReplayJob *job, int64 *reached, int64 *count);

/* Returns the answer of the source's last read as jsonb. Inside a transaction. */
extern Datum outbox_replay_page_answer(void);

/* Returns the position that an answer has reached, which lies after the given one. Inside SPI. */
extern int64 outbox_replay_page_reached(Datum answer, int64 after);

/* Returns why the source cannot be read, or NULL. */
extern const char *outbox_replay_page_trouble(void);
extern void outbox_replay_page_disconnect(void);

/* replay_sql.c */
extern OutboxReplaySource *outbox_replay_sql_open(const OutboxReplayJob *job, int64 behind, int64 *count);

/* replay_outside.c: sources that the database doesn't read */
extern void outbox_replay_filter_of(const OutboxReplayJob *job, OutboxReplayFilter *filter);
extern bool outbox_replay_is_outside(const OutboxReplayJob *job);
extern OutboxReplaySource *outbox_replay_outside_open(const OutboxReplayJob *job, const OutboxEnvelope *envelope, int64 behind);

/* replay_erased.c */
extern bool outbox_replay_load_erasures(const OutboxReplayJob *job, OutboxDatabase *database);
extern bool outbox_replay_is_erased(uint64 aggregate, int64 position, int64 created_at);

/* replay_row.c */
extern const char *outbox_row_check(TupleDesc desc);
extern void outbox_row_read(HeapTuple tuple, TupleDesc desc, OutboxRow *row);

#endif /* OUTBOX_REPLAY_SOURCES_H */
