/*
 * replay_takeover.c
 *	  Events of a replay across a takeover: those of the log, and those that only
 *	  the source has, merged by position.
 *
 * The log decides on each event that it has. So the replay also covers what the
 * source lacks or does not know to be published yet.
 */
#include "postgres.h"

#include "utils/memutils.h"
#include "utils/wait_event.h"

#include "replay/replay_sources.h"
#include "runtime/worker.h"

/* The run asks again at once after OUTBOX_SOURCE_LATER, so an unreachable source needs a pause here. */
#define PAUSE_MS 50

typedef struct TakeoverSource
{
	OutboxReplaySource base;
	MemoryContext memory;
	const OutboxReplayJob *job;
	const OutboxEnvelope *envelope;
	OutboxReplayFilter filter;
	OutboxReplaySource *log;
	OutboxReplayPage page;
	int at; /* the next row of the page */
	bool is_resting; /* the log has no transaction, and the run has sent all that it was given */
} TakeoverSource;

/*
 * The source may take long. So the run first sends its batch, and afterwards gets no event before it has had its turn to
 * notice an erasure or the end of the lease.
 */
static OutboxSourceResult
turn_page(TakeoverSource *source)
{
	if (!source->is_resting)
		return OUTBOX_SOURCE_LATER;
	source->at = 0;
	if (!outbox_replay_page_read(source->job, &source->page))
		outbox_worker_pause(PAUSE_MS, PG_WAIT_EXTENSION);
	else if (source->page.reached >= source->job->takeover_position)
		outbox_replay_page_disconnect();
	return OUTBOX_SOURCE_LATER;
}

/* Returns the page's next row that the job wants, or NULL. The source has applied all filters but the subject. */
static const OutboxRow *
peek(TakeoverSource *source)
{
	for (; source->at < source->page.count; source->at++)
	{
		const OutboxRow *row = &source->page.rows[source->at];

		if (source->filter.subject == NULL || outbox_replay_filter_matches(&source->filter, source->envelope, row))
			return row;
	}
	return NULL;
}

static OutboxSourceResult
next(OutboxReplaySource *base, OutboxRow *row)
{
	TakeoverSource *source = (TakeoverSource *) base;
	const OutboxRow *waiting = peek(source);
	OutboxSourceResult result;

	if (waiting == NULL && source->page.reached < source->job->takeover_position)
		return turn_page(source);
	source->is_resting = false;
	outbox_replay_log_limit(source->log, waiting != NULL ? waiting->position : PG_INT64_MAX);
	result = source->log->next(source->log, row);
	if (result != OUTBOX_SOURCE_END || waiting == NULL)
		return result;
	*row = *waiting;
	source->at++;
	return OUTBOX_SOURCE_ROW;
}

static void
rest(OutboxReplaySource *base)
{
	TakeoverSource *source = (TakeoverSource *) base;

	source->log->rest(source->log);
	source->is_resting = true;
}

static void
close_source(OutboxReplaySource *base)
{
	TakeoverSource *source = (TakeoverSource *) base;

	source->log->close(source->log);
	MemoryContextDelete(source->memory);
}

OutboxReplaySource *
outbox_replay_takeover_open(const OutboxReplayJob *job, OutboxDatabase *database, const OutboxEnvelope *envelope, int64 behind)
{
	MemoryContext memory = AllocSetContextCreate(TopMemoryContext, "outbox replay takeover", ALLOCSET_SMALL_SIZES);
	MemoryContext caller = MemoryContextSwitchTo(memory);
	TakeoverSource *source = palloc0(sizeof(TakeoverSource));

	source->base.next = next;
	source->base.rest = rest;
	source->base.close = close_source;
	source->memory = memory;
	source->job = job;
	source->envelope = envelope;
	outbox_replay_filter_of(job, &source->filter);
	/* Events that were enqueued on a spare can make its gap begin after the positions of other sidecars. */
	source->filter.from_position = 0;
	source->filter.to_position = job->takeover_position;
	source->log = outbox_replay_log_open(job, database, envelope, behind);
	source->page.memory = AllocSetContextCreate(memory, "outbox replay page", ALLOCSET_DEFAULT_SIZES);
	source->page.reached = behind;
	/* A job without a start begins with the oldest event that the source has by then. */
	source->page.must_be_whole = job->has_start || behind > 0;
	source->is_resting = true;
	MemoryContextSwitchTo(caller);
	return &source->base;
}
