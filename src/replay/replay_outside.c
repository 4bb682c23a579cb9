/*
 * replay_outside.c
 *	  Sources of a replay that SQL can't read, opened for a row of
 *	  outbox.replay_job: the server's side of replay_archive.c and
 *	  replay_clickhouse.c.
 */
#include "postgres.h"

#include <signal.h>

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "commands/dbcommands.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "storage/pmsignal.h"
#include "utils/builtins.h"
#include "utils/memutils.h"

#include "broker/signals.h"
#include "history/archive_http.h"
#include "history/replay_archive.h"
#include "history/replay_clickhouse.h"
#include "history/replay_filter.h"
#include "log/log.h"
#include "replay/replay_sources.h"

bool
outbox_replay_is_outside(const OutboxReplayJob *job)
{
	return strcmp(job->source, "archive") == 0 || strcmp(job->source, "clickhouse") == 0;
}

/*
 * Who wants to end this process needn't wait for a file to be checked, or for a
 * server. Signals are blocked meanwhile, or they aren't; a worker ignores the one
 * that cancels.
 */
static bool
go_on(void *arg)
{
	sigset_t	pending;

	sigpending(&pending);
	return PostmasterIsAliveInternal() && !ProcDiePending && !QueryCancelPending && !sigismember(&pending, SIGTERM) &&
		(MyBgworkerEntry != NULL || !sigismember(&pending, SIGINT));
}

/* In the current memory context. A conversion takes a transaction. */
static const char *
keep_utf8(const char *text)
{
	MemoryContext memory = CurrentMemoryContext;
	bool		own = !IsTransactionState();
	const char *kept = NULL;

	if (text == NULL)
		return NULL;
	if (own)
		StartTransactionCommand();
	kept = MemoryContextStrdup(memory, outbox_event_utf8(text));
	if (own)
		CommitTransactionCommand();
	MemoryContextSwitchTo(memory);
	return kept;
}

static int64
unix_time(TimestampTz time)
{
	if (TIMESTAMP_IS_NOBEGIN(time))
		return PG_INT64_MIN;
	return TIMESTAMP_IS_NOEND(time) ? PG_INT64_MAX : outbox_unix_us(time);
}

/* The next event of such a source. libcurl may start a thread, which must not run our signal handlers. */
OutboxSourceResult
outbox_replay_outside_next(OutboxReplaySource *source, OutboxRow *row)
{
	OutboxSourceResult result;
	sigset_t	saved;

	outbox_signals_block(&saved);
	result = source->next(source, row);
	outbox_signals_restore(&saved);
	return result;
}

/* Kept, as it takes a transaction to look it up. */
static const char *
database_name(void)
{
	static char	name[NAMEDATALEN] = "";

	if (name[0] == '\0')
	{
		bool		own = !IsTransactionState();

		if (own)
			StartTransactionCommand();
		strlcpy(name, get_database_name(MyDatabaseId), sizeof(name));
		if (own)
			CommitTransactionCommand();
	}
	return name;
}

/* For who filters without SQL. Its texts are in the current memory context. */
void
outbox_replay_filter_of(const OutboxReplayJob *job, OutboxReplayFilter *filter)
{
	*filter = (OutboxReplayFilter) {
		.subject = keep_utf8(job->subject),
		.event_type = keep_utf8(job->event_type),
		.aggregate_type = keep_utf8(job->aggregate_type),
		.aggregate_id = keep_utf8(job->aggregate_id),
		.from_time = unix_time(job->from_time),
		.to_time = unix_time(job->to_time),
		.from_position = job->has_start || job->from_position > 1 ? job->from_position : 0,
		.to_position = job->to_position,
	};
}

static int64
number_at(uint64 row, int column)
{
	return outbox_spi_is_null(row, column) ? 0 : DatumGetInt64(outbox_spi_value(row, column));
}

/* Reads the ranges that this database has removed after it archived them in the job's source, into the current memory context. */
static OutboxKnownRanges
known_ranges(const OutboxReplayJob *job)
{
	MemoryContext memory = CurrentMemoryContext;
	bool		own = !IsTransactionState();
	char		place[1024];
	Oid			type = TEXTOID;
	Datum		value;
	OutboxSpan *spans;
	int			count;

	if (strcmp(job->source, "archive") == 0)
		value = CStringGetTextDatum(job->source_text);
	else
	{
		outbox_archive_http_mask(job->source_text, place, sizeof(place));
		value = CStringGetTextDatum(place);
	}
	if (own)
		outbox_replay_begin();
	outbox_spi_read("SELECT range, events, first_position, last_position, first_time, last_time FROM outbox.archives"
					" WHERE pg_catalog.rtrim(destination, '/') = pg_catalog.rtrim($1, '/') AND state = 'd' AND removed_at IS NOT NULL"
					" ORDER BY range",
					1, &type, &value);
	count = (int) SPI_processed;
	spans = MemoryContextAlloc(memory, sizeof(OutboxSpan) * (count + 1));
	for (int i = 0; i < count; i++)
		spans[i] = (OutboxSpan) {number_at(i, 1), number_at(i, 2), number_at(i, 3), number_at(i, 4), unix_time(number_at(i, 5)), unix_time(number_at(i, 6))};
	if (own)
		outbox_replay_end();
	MemoryContextSwitchTo(memory);
	return (OutboxKnownRanges) {spans, count};
}

/*
 * The events behind a position; what it needs is in the current memory context. ERROR if they can't be had.
 * A caller that is in a transaction must be connected to SPI.
 */
OutboxReplaySource *
outbox_replay_outside_open(const OutboxReplayJob *job, const OutboxEnvelope *envelope, int64 behind)
{
	OutboxReplayFilter *filter = palloc(sizeof(OutboxReplayFilter));
	const char *place = keep_utf8(job->source_text);
	OutboxKnownRanges known = known_ranges(job);
	OutboxReplaySource *source;
	char		error[OUTBOX_SOURCE_TEXT_SIZE];

	outbox_replay_filter_of(job, filter);
	if (strcmp(job->source, "archive") == 0)
	{
		OutboxArchiveWish wish = {place, NULL, filter, envelope, go_on, known};

		source = outbox_replay_archive_open(&wish, behind, error);
	}
	else
	{
		OutboxClickhouseWish wish = {place, keep_utf8(database_name()), filter, envelope, go_on, known};

		source = outbox_replay_clickhouse_open(&wish, behind, error);
	}
	if (source == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_EXTERNAL_ROUTINE_EXCEPTION),
				 errmsg("%s", error)));
	return source;
}
