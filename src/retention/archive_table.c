/*
 * archive_table.c
 *	  Archives a range in ClickHouse without replacing other events, and asks
 *	  afterwards whether it is there.
 *
 * A table that is sorted by (database, position) alone merges rows of two servers,
 * of a restored copy, or of a database that was created again under its name. Such
 * a table is searched for other events at the positions of the range, which then
 * stays in the database. The answer to an INSERT is no evidence either, because a
 * server that buffers confirms rows before it has stored them.
 */
#include "retention/archive.h"

#include "catalog/pg_type.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "utils/memutils.h"

#include "history/archive_http.h"
#include "history/clickhouse.h"
#include "runtime/clock.h"
#include "runtime/settings.h"
#include "runtime/test_points.h"
#include "runtime/worker.h"
#include "wire/url.h"

/* The keys of so many events stay below ClickHouse's default max_query_size of 256 kB. */
#define BATCH 2000

/* An INSERT stays open while its first batches are compared again, so this must take little time. */
#define LAST_MOMENT_BATCHES 10

/* Another server that passed its last check before our rows arrived gets so long to end its INSERT. Then we look again. */
#define RIVAL_US INT64_C(2000000)

/* This is ClickHouse's ACCESS_DENIED. */
#define DENIED "Code: 497"

/* While it waits for the network, the cleaner looks so often whether it must end. */
#define MAX_WAIT_MS 100

/* ----------------------------------------------------------------- requests */

static void
wait_for_network(ArchiveHttp *http)
{
	pgstat_report_wait_start(PG_WAIT_EXTENSION);
	outbox_archive_http_wait(http, MAX_WAIT_MS);
	pgstat_report_wait_end();
	/* This ends the process if it was told to, or if the postmaster has died. */
	outbox_worker_pause(0, PG_WAIT_EXTENSION);
}

/* Lets the transfer go on until it wants more, or has ended. */
static ArchiveHttpState
go_on(ArchiveHttp *http, ArchiveError *error)
{
	ArchiveHttpState state;

	while ((state = outbox_archive_http_step(http, error)) == ARCHIVE_HTTP_WAITS)
		wait_for_network(http);
	return state;
}

static ArchiveHttpState
give(ArchiveHttp *http, const char *bytes, size_t length, ArchiveError *error)
{
	outbox_archive_http_give(http, bytes, length);
	return go_on(http, error);
}

/* ClickHouse may take a closed connection for the end of the rows, but it drops the block that has a malformed one. */
static void
abandon(ArchiveHttp *http)
{
	static const char row[] = "abandoned\n";
	ArchiveError expected;

	if (give(http, row, strlen(row), &expected) == ARCHIVE_HTTP_WANTS_MORE)
		(void) give(http, NULL, 0, &expected);
}

/* The first batch is there. */
static bool
send_batches(ArchiveHttp *http, OutboxArchiveRows *rows, bool (*may_end)(void *arg, ArchiveError *error), void *arg, ArchiveError *error)
{
	ArchiveHttpState state;

	do
	{
		state = give(http, rows->buffer.data, rows->buffer.length, error);
		OUTBOX_TEST_POINT("archive-sending");
	} while (state == ARCHIVE_HTTP_WANTS_MORE && outbox_archive_rows_next(rows));
	if (state != ARCHIVE_HTTP_WANTS_MORE)
		return state != ARCHIVE_HTTP_FAILED;
	if (!rows->changed && may_end(arg, error))
		return give(http, NULL, 0, error) == ARCHIVE_HTTP_DONE;
	abandon(http);
	return rows->changed;
}

/*
 * Sends rows to outbox.archive_url, and returns true when the server has confirmed
 * them all or the rows have changed. If may_end refuses, the INSERT is abandoned.
 */
static bool
outbox_archive_send(OutboxArchiveRows *rows, bool (*may_end)(void *arg, ArchiveError *error), void *arg, ArchiveError *error)
{
	ArchiveHttp *http;
	volatile bool good = false;

	if (!outbox_archive_rows_next(rows))
		return true;
	http = outbox_archive_http_open(outbox_archive_url, rows->with_streams ? ARCHIVE_COLUMNS ", stream" : ARCHIVE_COLUMNS, error);
	if (http == NULL)
		return false;
	PG_TRY();
	{
		good = send_batches(http, rows, may_end, arg, error);
		if (!good && outbox_archive_http_answer(http)[0] != '\0')
			ereport(LOG,
					(errmsg("ClickHouse answered the INSERT of outbox with: %s", outbox_archive_http_answer(http))));
	}
	PG_FINALLY();
	{
		outbox_archive_http_close(http);
	}
	PG_END_TRY();
	return good;
}

/* Runs a query there whose only value begins with ARCHIVE_ANSWER. The rest of the value is the answer. */
static bool
outbox_archive_ask(const char *query, char *answer, ArchiveError *error)
{
	ArchiveHttp *http = outbox_archive_http_open(outbox_archive_url, NULL, error);
	volatile bool good = false;

	if (http == NULL)
		return false;
	PG_TRY();
	{
		good = give(http, query, strlen(query), error) == ARCHIVE_HTTP_WANTS_MORE && give(http, NULL, 0, error) == ARCHIVE_HTTP_DONE;
		if (good)
			strlcpy(answer, outbox_archive_http_answer(http), ARCHIVE_ANSWER_SIZE);
	}
	PG_FINALLY();
	{
		outbox_archive_http_close(http);
	}
	PG_END_TRY();
	return good;
}

/* ------------------------------------------------------------------- checks */

typedef struct Check
{
	OutboxArchiveRows *rows;
	const OutboxArchived *archived;
	char		table[OUTBOX_TABLE_SIZE];
	bool		may_replace;	/* the table may merge different events of one position */

	/* These are the results of the last comparison. */
	long long	events;
	long long	stored;
	long long	others;
	long long	first_other;
} Check;

static void
raise_for_url(const ArchiveError *error)
{
	char		url[1024];

	outbox_archive_http_mask(outbox_archive_url, url, sizeof(url));
	outbox_archive_raise(psprintf("could not send to \"%s\"", url), error);
}

/* An engine that is unknown here, such as Distributed or Buffer, may pass its rows on to a table that replaces them. */
static void
look_at_table(Check *check)
{
	const char *host = strstr(outbox_archive_url, "://");
	const char *dot;
	char	   *query;
	char		answer[ARCHIVE_ANSWER_SIZE];
	ArchiveError error;

	/* The setting is a valid URL, unless a reload has just emptied it. */
	if (host == NULL || !outbox_url_read_table(strchr(host + 3, '/'), check->table))
		elog(ERROR, "outbox.archive_url names no table");
	dot = strchr(check->table, '.');
	query = psprintf("SELECT concat('" ARCHIVE_ANSWER "', toString(count())) FROM system.tables WHERE database = %s AND name = '%s'"
					 " AND (match(engine, '^(Replicated|Shared)?MergeTree$') OR match(engine, '^(Tiny|Stripe)?Log$')"
					 " OR engine LIKE '%%ReplacingMergeTree' AND match(sorting_key, '(^|, )event_id(,|$)')) FORMAT TabSeparated",
					 dot == NULL ? "currentDatabase()" : psprintf("'%.*s'", (int) (dot - check->table), check->table),
					 dot == NULL ? check->table : dot + 1);
	if (!outbox_archive_ask(query, answer, &error))
		raise_for_url(&error);
	check->may_replace = answer[0] != '1';
}

/* A table of version 1.0.0 keeps working, but cannot record the streams. */
static bool
has_stream_column(const Check *check)
{
	char		query[OUTBOX_CLICKHOUSE_QUESTION_SIZE];
	char		answer[ARCHIVE_ANSWER_SIZE];
	ArchiveError error;

	outbox_clickhouse_stream_question(check->table, ARCHIVE_ANSWER, query);
	if (!outbox_archive_ask(query, answer, &error))
		raise_for_url(&error);
	if (answer[0] != '1')
		ereport(WARNING,
				(errmsg("ClickHouse table \"%s\" does not record which stream took each event", check->table),
				 errdetail("The events are archived without their streams."),
				 errhint("Run in ClickHouse: ALTER TABLE %s ADD COLUMN stream Nullable(String)", check->table)));
	return answer[0] == '1';
}

/* Builds the question about the next events after a position, which advances. Returns their number. */
static int64
next_question(const Check *check, int64 *position, StringInfo query)
{
	Oid			types[] = {INT8OID, INT8ARRAYOID, INT4OID};
	Datum		values[] = {Int64GetDatum(*position), check->archived->kept, Int32GetDatum(BATCH)};
	MemoryContext caller = CurrentMemoryContext;
	char		database[1024];
	int64		count;

	outbox_retire_must_begin(check->rows->retention);
	outbox_spi_run(psprintf("SELECT count(*), max(position), string_agg(position::text, ','), string_agg(quote_literal(event_id"
							" || to_char(created_at AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"')), ',')"
							" FROM (SELECT position, event_id, created_at FROM outbox.log_%d"
							"  WHERE position > $1 AND position <> ALL ($2) ORDER BY position LIMIT $3) batch",
							check->rows->child),
				   lengthof(types), types, values);
	count = DatumGetInt64(outbox_spi_result(1, Int64GetDatum(0)));
	if (count > 0)
	{
		*position = DatumGetInt64(outbox_spi_result(2, Int64GetDatum(0)));
		outbox_clickhouse_quote(database, sizeof(database), check->rows->database);
		resetStringInfo(query);
		appendStringInfo(query,
						 "SELECT concat('" ARCHIVE_ANSWER "', toString(uniqExactIf(position, ours)), ' ', toString(countIf(NOT ours)), ' ',"
						 " toString(minIf(position, NOT ours))) FROM (SELECT position, concat(toString(event_id), created_at) IN (%s) AS ours"
						 " FROM %s WHERE position IN (%s) AND database = %s) FORMAT TabSeparated",
						 outbox_spi_text(0, 4), check->table, outbox_spi_text(0, 3), database);
	}
	outbox_retire_commit();
	MemoryContextSwitchTo(caller);
	return count;
}

/* Compares the range with the table, for so many batches at most. Returns false if the server could not be asked. */
static bool
compare(Check *check, int64 max_batches, ArchiveError *error)
{
	StringInfoData query;
	int64		position = PG_INT64_MIN;
	int64		count;

	initStringInfo(&query);
	check->events = check->stored = check->others = 0;
	while (max_batches-- > 0 && (count = next_question(check, &position, &query)) > 0)
	{
		char		answer[ARCHIVE_ANSWER_SIZE];
		char	   *end;

		if (!outbox_archive_ask(query.data, answer, error))
			return false;
		check->events += count;
		check->stored += strtoll(answer, &end, 10);
		check->others = strtoll(end, &end, 10);
		check->first_other = strtoll(end, NULL, 10);
		if (check->may_replace && check->others > 0)
			break;
	}
	pfree(query.data);
	return true;
}

/* Returns false, with the reason, unless it is known that the range replaces no other events. */
static bool
is_harmless(Check *check, int64 max_batches, ArchiveError *error)
{
	if (!check->may_replace)
		return true;
	if (!compare(check, max_batches, error))
	{
		if (strstr(error->text, DENIED) != NULL)
			outbox_archive_complain(error, ARCHIVE_SYSTEM, 0,
									"the table may replace events of the same position, and the user may not read it. "
									"Grant SELECT on the table, or use a table as defined in docs/archive.md");
		return false;
	}
	return check->others == 0 ||
		outbox_archive_complain(error, ARCHIVE_SYSTEM, 0,
								"the table has other events of this database's name, first at position %lld, and may replace them. They come from another "
								"server, a copy, or an earlier database of this name. Use a table of its own, or one as defined in docs/archive.md",
								check->first_other);
}

static bool
may_end_insert(void *check, ArchiveError *error)
{
	bool		harmless = is_harmless(check, LAST_MOMENT_BATCHES, error);

	OUTBOX_TEST_POINT("archive-checked");
	return harmless;
}

/* A user who may only insert has nothing but the server's answer, which must do for a table that replaces no other events. */
static bool
is_stored(Check *check, ArchiveError *error)
{
	if (!compare(check, PG_INT64_MAX, error))
		return !check->may_replace && strstr(error->text, DENIED) != NULL;
	if (check->may_replace && check->others > 0)
		return outbox_archive_complain(error, ARCHIVE_SYSTEM, 0, "the table has got other events at position %lld meanwhile", check->first_other);
	return check->stored == check->events ||
		outbox_archive_complain(error, ARCHIVE_SYSTEM, 0, "the server has confirmed the rows, but has only %lld of the %lld events",
								check->stored, check->events);
}

bool
outbox_archive_table_has(OutboxArchiveRows *rows, const OutboxArchived *archived)
{
	Check		check = {.rows = rows, .archived = archived};
	ArchiveError error;

	look_at_table(&check);
	return is_stored(&check, &error);
}

void
outbox_archive_to_table(OutboxArchiveRows *rows, const OutboxArchived *archived)
{
	Check		check = {.rows = rows, .archived = archived};
	ArchiveError error;

	look_at_table(&check);
	rows->with_streams = rows->with_streams && has_stream_column(&check);
	if (!is_harmless(&check, PG_INT64_MAX, &error) || !outbox_archive_send(rows, may_end_insert, &check, &error) ||
		(!rows->changed && !is_stored(&check, &error)))
		raise_for_url(&error);
	OUTBOX_TEST_POINT("archive-stored");
	if (!check.may_replace || rows->changed || rows->events == 0)
		return;
	for (int64 until = outbox_clock_now() + RIVAL_US; outbox_clock_now() < until;)
		outbox_worker_pause(100, PG_WAIT_EXTENSION);
	if (!is_stored(&check, &error))
		raise_for_url(&error);
}
