/*
 * cli_database.c
 *	  Events of a replay from a database that has the extension, as any client
 *	  whose role has outbox.grant_reader().
 *
 * No transaction stays open, so retention may remove events meanwhile. The events
 * are therefore counted first, in blocks of positions, and a block that comes with
 * fewer is an error before anything of it is sent.
 */
#include <libpq-fe.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "history/replay_gap.h"
#include "tools/cli/cli.h"
#include "wire/encode.h"

/* A block has so many positions. */
#define BLOCK_TEXT "1000"

struct CliDatabase
{
	PGconn	   *connection;
	PGresult   *blocks;			/* counted once, so that a source that is opened again is held against the same numbers */
	PGresult   *routes;			/* holds the texts of the routes */
};

typedef struct DatabaseSource
{
	OutboxReplaySource base;
	CliDatabase *database;
	const OutboxReplayFilter *filter;
	const OutboxEnvelope *envelope;
	int64_t		behind;
	int			block;			/* the next one to read */
	PGresult   *batch;
	int			at;
	int			count;
	unsigned char *payload;		/* of the row handed out last */
} DatabaseSource;

/* A message of libpq's as one line. */
static void
take_message(const char *what, const char *message, char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	char	   *end;

	snprintf(error, OUTBOX_SOURCE_TEXT_SIZE, "%s: %s", what, message);
	end = error + strlen(error);
	while (end > error && (end[-1] == '\n' || end[-1] == ' '))
		*--end = '\0';
}

/* Returns 0 for null. */
static long long
number_at(const PGresult *result, int row, int column)
{
	return strtoll(PQgetvalue(result, row, column), NULL, 10);
}

CliDatabase *
cli_database_connect(const char *conninfo, char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	static CliDatabase database;
	const char *keywords[] = {"dbname", NULL};
	const char *values[] = {conninfo, NULL};

	database.connection = PQconnectdbParams(keywords, values, true);
	if (PQstatus(database.connection) != CONNECTION_OK)
	{
		take_message("could not connect to the database", PQerrorMessage(database.connection), error);
		return NULL;
	}
	PQclear(PQexec(database.connection, "SET client_encoding = 'UTF8'; SET default_transaction_read_only = on; SET jit = off; SET application_name = 'outbox-replay'"));
	return &database;
}

/* Returns the first value of a query, which stays for the life of the process; NULL if it fails or has no row. */
const char *
cli_database_value(CliDatabase *database, const char *query)
{
	const PGresult *result = PQexec(database->connection, query);

	return PQntuples(result) > 0 ? PQgetvalue(result, 0, 0) : NULL;
}

void
cli_database_forget(CliDatabase *database)
{
	if (database == NULL)
		return;
	PQclear(database->blocks);
	database->blocks = NULL;
}

/* -------------------------------------------------------------------- routes */

/* A role that was granted only outbox.events may not read the routes, but it may see that there has never been one. */
static const char has_routes_query[] =
	"SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace"
	" WHERE n.nspname = 'outbox' AND c.relname = 'routing' AND pg_relation_size(c.oid) > 0";

static const char routes_query[] =
	"SELECT aggregate_type, partitions, stream, subject_template, stream_config FROM outbox.route_partitions"
	" ORDER BY convert_to(aggregate_type, 'UTF8'), partition";

bool
cli_database_routes(CliDatabase *database, OutboxRouteList *routes, char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	PGresult   *result = PQexec(database->connection, has_routes_query);

	if (PQntuples(result) > 0)
	{
		PQclear(result);
		result = PQexec(database->connection, routes_query);
	}
	database->routes = result;
	if (PQresultStatus(result) != PGRES_TUPLES_OK)
	{
		take_message("could not read the routes, for which a role needs outbox.grant_reader()", PQerrorMessage(database->connection), error);
		return false;
	}
	routes->count = PQntuples(result);
	routes->routes = calloc((size_t) routes->count + 1, sizeof(OutboxRoute));
	if (routes->routes == NULL)
	{
		snprintf(error, OUTBOX_SOURCE_TEXT_SIZE, "out of memory");
		return false;
	}
	for (int i = 0; i < routes->count; i++)
		routes->routes[i] = (OutboxRoute) {
			.aggregate_type = PQgetvalue(result, i, 0),
			.partitions = (int) strtol(PQgetvalue(result, i, 1), NULL, 10),
			.stream = PQgetvalue(result, i, 2),
			.subject_template = PQgetvalue(result, i, 3),
			.stream_config = PQgetvalue(result, i, 4),
		};
	return true;
}

/* -------------------------------------------------------------------- events */

#define MICROSECONDS(column) "(extract(epoch FROM " column ") * 1000000)::bigint"
#define TIMES MICROSECONDS("occurred_at") ", " MICROSECONDS("created_at")
#define NOT_BEFORE "CASE WHEN not_before BETWEEN 'epoch' AND '9999-01-01' THEN " MICROSECONDS("not_before") " ELSE 0 END"

#define FROM_TIME "(to_timestamp($3::bigint / 1000000) + ($3::bigint % 1000000) * interval '1 microsecond')"
#define TO_TIME "(to_timestamp($4::bigint / 1000000) + ($4::bigint % 1000000) * interval '1 microsecond')"

/* The parameters are those of run_filtered(). */
#define WANTED \
	" WHERE position >= $1::bigint AND position <= $2::bigint AND publish_state = 'published'" \
	" AND last_error IS DISTINCT FROM 'erased'" \
	" AND created_at >= " FROM_TIME " AND created_at <= " TO_TIME \
	" AND ($5::text IS NULL OR event_type = $5) AND ($6::text IS NULL OR aggregate_type = $6) AND ($7::text IS NULL OR aggregate_id = $7)"

/* Columns as read_row() takes them. $8 says that a text is wanted in UTF-8, as the structured envelope has it. */
static const char read_query[] =
	"SELECT position, event_id, aggregate_type, aggregate_id, event_type, subject, kind, coalesce("
	"convert_to(payload_text, CASE WHEN $8 THEN 'UTF8' ELSE getdatabaseencoding() END), bytes), headers::text, " TIMES
	", content_type, dataschema, aggregate_version, " NOT_BEFORE " FROM outbox.events"
	" JOIN (SELECT * FROM outbox.sent_payloads WHERE position BETWEEN $1 AND $2) p USING (position)" WANTED " ORDER BY position";

static const char blocks_query[] = "SELECT min(position), max(position), count(*) FROM outbox.events" WANTED " GROUP BY position / " BLOCK_TEXT " ORDER BY 1";

static const char removed_query[] = "SELECT outbox.removed_between($1, $2, " FROM_TIME ", " TO_TIME ")";

/* Has a row with the remedy if the role lacks a privilege that a replay needs. */
static const char grant_query[] =
	"SELECT format('SELECT outbox.grant_reader(%L);', current_user)"
	" WHERE NOT (has_table_privilege('outbox.sent_payloads', 'SELECT')"
	" AND has_function_privilege('outbox.removed_between'::regproc, 'EXECUTE')"
	" AND has_function_privilege('outbox.check_log_replay'::regproc, 'EXECUTE'))";

OutboxKnownRanges
cli_database_ranges(CliDatabase *database)
{
	PGresult   *result = PQexec(database->connection, "SELECT generation, events, first_position, last_position, " MICROSECONDS("oldest") ", " MICROSECONDS("coalesce(newest, at)") " FROM outbox.purges ORDER BY 1");
	OutboxSpan *spans = calloc((size_t) PQntuples(result) + 1, sizeof(OutboxSpan));
	int			count = spans != NULL ? PQntuples(result) : 0;

	for (int i = 0; i < count; i++)
		spans[i] = (OutboxSpan) {number_at(result, i, 0), number_at(result, i, 1), number_at(result, i, 2), number_at(result, i, 3),
								 number_at(result, i, 4), number_at(result, i, 5), true};
	PQclear(result);
	return (OutboxKnownRanges) {spans, count};
}

/* PostgreSQL's own limits are inside these. */
static int64_t
within_years(int64_t time)
{
	const int64_t limit = INT64_C(200000000000000000);

	return time < -INT64_C(60000000000000000) ? -INT64_C(60000000000000000) : time > limit ? limit :
																							 time;
}

/* Runs a query with so many of the filter's parameters, for a range of positions. If it fails, the result is NULL. */
static PGresult *
run_filtered(DatabaseSource *source, const char *query, int parameters, int64_t first, int64_t last)
{
	char		numbers[4][24];
	const char *values[] = {numbers[0], numbers[1], numbers[2], numbers[3], source->filter->event_type,
							source->filter->aggregate_type, source->filter->aggregate_id, source->envelope->mode == OUTBOX_ENVELOPE_STRUCTURED ? "t" : "f"};
	PGresult   *result;

	snprintf(numbers[0], sizeof(numbers[0]), "%lld", (long long) first);
	snprintf(numbers[1], sizeof(numbers[1]), "%lld", (long long) last);
	snprintf(numbers[2], sizeof(numbers[2]), "%lld", (long long) within_years(source->filter->from_time));
	snprintf(numbers[3], sizeof(numbers[3]), "%lld", (long long) within_years(source->filter->to_time));
	result = PQexecParams(source->database->connection, query, parameters, NULL, values, NULL, NULL, 0);
	if (PQresultStatus(result) == PGRES_TUPLES_OK)
		return result;
	take_message("could not read outbox.events", PQerrorMessage(source->database->connection), source->base.error);
	PQclear(result);
	return NULL;
}

/* Reads the next block, unless all of it is sent already. */
static bool
read_batch(DatabaseSource *source)
{
	const PGresult *blocks = source->database->blocks;
	long long first = number_at(blocks, source->block, 0);
	long long last = number_at(blocks, source->block, 1);
	long long expected = number_at(blocks, source->block, 2);

	source->block++;
	if (last <= source->behind)
		return true;
	PQclear(source->batch);
	source->batch = run_filtered(source, read_query, 8, first, last);
	source->at = 0;
	source->count = PQntuples(source->batch);
	if (source->batch == NULL)
		return false;
	return source->count >= expected ||
		outbox_source_fail(&source->base, "retention has removed %lld events between positions %lld and %lld before they were sent; replay them from the archive, unless they were erased",
						   expected - source->count, first, last);
}

/* Fails unless the database has the checks of a replay, and the role may call them and read the exact payloads. */
static bool
check_access(DatabaseSource *source)
{
	const char *grant;

	if (cli_database_value(source->database, "SELECT 1 WHERE to_regproc('outbox.check_log_replay') IS NULL") != NULL)
		return outbox_source_fail(&source->base, "the database's extension is older than this command; run ALTER EXTENSION outbox UPDATE there, as docs/upgrading.md says");
	grant = cli_database_value(source->database, grant_query);
	return grant == NULL ||
		outbox_source_fail(&source->base, "this role may not check that the replay is whole and exact; as a superuser, run %s", grant);
}

/* Fails if the replay starts among events that were removed earlier. */
static bool
check_start(DatabaseSource *source, int64_t first)
{
	PGresult   *result = run_filtered(source, removed_query, 4, first, source->filter->to_position);
	bool		good = result != NULL && PQgetisnull(result, 0, 0);

	if (result != NULL && !good)
		snprintf(source->base.error, sizeof(source->base.error), "%s; replay those from the archive, and the database with --from-position after them",
				 PQgetvalue(result, 0, 0));
	PQclear(result);
	return good;
}

/* Fails if the database is a sidecar, and a takeover makes the replay incomplete or wrong. */
static bool
check_takeovers(DatabaseSource *source, int64_t first)
{
	const OutboxReplayFilter *filter = source->filter;
	char *subject = filter->subject != NULL ? PQescapeLiteral(source->database->connection, filter->subject, strlen(filter->subject)) : NULL;
	char *query = NULL;
	PGresult *result = NULL;

	if ((filter->subject != NULL && subject == NULL) ||
		asprintf(&query, "SELECT outbox.check_log_replay($1, $2, %s, %s, $5, $6, $7, %s, '%d', '%d')", FROM_TIME, TO_TIME,
				 subject != NULL ? subject : "NULL", filter->subject_is_type, outbox_replay_has_start(filter, source->behind)) < 0)
		(void) outbox_source_fail(&source->base, "could not pass the topic to the database");
	else
	{
		result = run_filtered(source, query, 7, first, filter->to_position);
		free(query);
	}
	PQfreemem(subject);
	if (result == NULL)
		return false;
	PQclear(result);
	return true;
}

static bool
count_blocks(DatabaseSource *source)
{
	const OutboxReplayFilter *filter = source->filter;
	int64_t		first = source->behind < filter->from_position ? filter->from_position : source->behind + (source->behind < INT64_MAX);

	source->database->blocks = run_filtered(source, blocks_query, 7, first, filter->to_position);
	return source->database->blocks != NULL && check_access(source) &&
		(!outbox_replay_has_start(filter, source->behind) || check_start(source, first)) && check_takeovers(source, first);
}

static char *
value_at(const DatabaseSource *source, int column)
{
	return PQgetvalue(source->batch, source->at, column);
}

/* NULL for null. */
static char *
text_at(const DatabaseSource *source, int column)
{
	return PQgetisnull(source->batch, source->at, column) ? NULL : value_at(source, column);
}

static bool
read_row(DatabaseSource *source, OutboxRow *row)
{
	const char *version = text_at(source, 13);
	size_t		len;

	memset(row, 0, sizeof(*row));
	row->position = strtoll(value_at(source, 0), NULL, 10);
	(void) outbox_decode_uuid(value_at(source, 1), row->event_id.data);
	row->aggregate_type = value_at(source, 2);
	row->aggregate_id = value_at(source, 3);
	row->event_type = value_at(source, 4);
	row->subject = text_at(source, 5);
	row->payload_kind = value_at(source, 6)[0];
	PQfreemem(source->payload);
	source->payload = PQunescapeBytea((const unsigned char *) value_at(source, 7), &len);
	row->payload = (const char *) source->payload;
	row->payload_len = (int) len;
	row->headers = text_at(source, 8);
	row->occurred_at = strtoll(value_at(source, 9), NULL, 10);
	row->created_at = strtoll(value_at(source, 10), NULL, 10);
	row->content_type = text_at(source, 11);
	row->dataschema = text_at(source, 12);
	row->has_version = version != NULL;
	row->aggregate_version = version == NULL ? 0 : strtoll(version, NULL, 10);
	row->not_before = strtoll(value_at(source, 14), NULL, 10);
	source->at++;
	return source->payload != NULL || outbox_source_fail(&source->base, "out of memory");
}

static OutboxSourceResult
next(OutboxReplaySource *base, OutboxRow *row)
{
	DatabaseSource *source = (DatabaseSource *) base;

	do
	{
		while (source->at == source->count)
		{
			if (source->block == PQntuples(source->database->blocks))
				return OUTBOX_SOURCE_END;
			if (!read_batch(source))
				return OUTBOX_SOURCE_FAILED;
		}
		if (!read_row(source, row))
			return OUTBOX_SOURCE_FAILED;
	} while (row->position <= source->behind || !outbox_replay_filter_matches(source->filter, source->envelope, row));
	return OUTBOX_SOURCE_ROW;
}

static void
close_source(OutboxReplaySource *base)
{
	DatabaseSource *source = (DatabaseSource *) base;

	PQclear(source->batch);
	PQfreemem(source->payload);
	free(source);
}

OutboxReplaySource *
cli_database_open(CliDatabase *database, const OutboxReplayFilter *filter, const OutboxEnvelope *envelope, int64_t behind,
				  char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	DatabaseSource *source = calloc(1, sizeof(DatabaseSource));

	if (source == NULL)
	{
		strcpy(error, "out of memory");
		return NULL;
	}
	*source = (DatabaseSource) {.base = {.next = next, .close = close_source}, .database = database, .filter = filter, .envelope = envelope, .behind = behind};
	if (database->blocks != NULL || count_blocks(source))
		return (OutboxReplaySource *) source;
	memcpy(error, source->base.error, OUTBOX_SOURCE_TEXT_SIZE);
	free(source);
	return NULL;
}
