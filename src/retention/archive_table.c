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
#include "pgstat.h"

#include "history/clickhouse.h"
#include "log/log.h"
#include "runtime/clock.h"
#include "runtime/settings.h"
#include "runtime/test_points.h"
#include "runtime/worker.h"

/* The keys of so many events stay below ClickHouse's default max_query_size of 256 kB. */
#define BATCH 2000

/* Each INSERT makes a part in ClickHouse, so it has many batches of rows. */
#define INSERT_BYTES (16 * 1024 * 1024)

/* Another server that passed its last check before our rows arrived gets so long to end its INSERT. Then we look again. */
#define RIVAL_US INT64_C(2000000)

/* This is ClickHouse's ACCESS_DENIED. */
#define DENIED "Code: 497"

/* These engines have written their rows to disk when they confirm an INSERT. */
#define DURABLE "match(engine, '(MergeTree|^(Tiny|Stripe)?Log|^Distributed)$')"

/* These tables merge rows that have the same sorting key, and the key does not tell events apart. */
#define MERGES_EVENTS                                                                \
	"match(engine, 'MergeTree$') AND NOT match(engine, '^(Replicated|Shared)?MergeTree$')" \
	" AND NOT match(sorting_key, '(^|, )`?(event_id|position)`?( DESC)?(,|$)')"

/* The client gives up after 120 seconds of silence. The server must do so earlier, to say what it was waiting for. */
#define QUORUM_TIMEOUT_MS "90000"

typedef struct Table
{
	OutboxClickhouse server;
	OutboxArchiveRows *rows;
	const OutboxArchived *archived;
	OutboxBuffer whose; /* the condition for this database's rows */
	OutboxBuffer insert;
	bool may_replace; /* it may merge different events of one position */
	int64 events; /* that the last comparison has looked for */
	int64 stored; /* and has found */
} Table;

/* Ends the process if it was told to, or if the postmaster has died. */
static bool
go_on(void *arg)
{
	outbox_worker_pause(0, PG_WAIT_EXTENSION);
	return true;
}

/*
 * Returns the engine of this table, or of the one behind a Distributed table, that meets a condition.
 * The latter can be judged only if this server has it too. The result is "" if there is none, and NULL after an error.
 */
static const char *
find_engine(OutboxClickhouse *server, const char *this, const char *condition)
{
	return outbox_clickhouse_select(server,
									"any(engine) FROM system.tables WHERE %s AND (%s OR concat(database, ', ', name) IN (SELECT"
									" extract(replaceAll(engine_full, '\\'', ''), '^Distributed[^,]*, ([^,]*, [^,)]*)') FROM system.tables WHERE %s))",
									condition, this, this);
}

/* Fails if the table would not keep each event, and sets may_replace. */
static bool
check_engine(Table *table)
{
	OutboxClickhouse *server = &table->server;
	const char *this = psprintf("database = %s AND name = '%s'", server->database, server->name);
	const char *row = find_engine(server, this, "NOT " DURABLE);

	if (row == NULL)
		return false;
	if (row[0] != '\0')
		return outbox_clickhouse_fail(server, "the engine %s does not store rows durably. Use a table as defined in docs/retention.md", row);
	row = find_engine(server, this, MERGES_EVENTS);
	if (row == NULL)
		return false;
	if (row[0] != '\0')
		return outbox_clickhouse_fail(server,
									  "the engine %s would merge different events, because the sorting key has neither event_id nor position. "
									  "Use a table as defined in docs/retention.md",
									  row);
	row = outbox_clickhouse_select(server,
								   "countIf(match(engine, '^((Replicated|Shared)?MergeTree|(Tiny|Stripe)?Log)$')"
								   " OR engine LIKE '%%ReplacingMergeTree' AND match(sorting_key, '(^|, )event_id(,|$)')),"
								   " countIf(match(engine, '^(Replacing)?MergeTree') AND version() > '21' AND engine_full NOT LIKE '%%fsync_after_insert%%')"
								   " FROM system.tables WHERE %s",
								   this);
	if (row == NULL)
		return false;
	table->may_replace = row[0] != '1';
	if (strstr(row, "\t1") != NULL)
		return outbox_clickhouse_fail(server,
									  "the table can lose its newest rows in a power failure. "
									  "Run in ClickHouse: ALTER TABLE %s MODIFY SETTING fsync_after_insert = 1, fsync_part_directory = 1",
									  server->table);
	return true;
}

/* A user who may not change these settings can still archive if the rows can be looked up afterwards. */
static bool
turn_skipping_off(OutboxClickhouse *server)
{
	const char *names = "name IN ('input_format_allow_errors_num', 'input_format_allow_errors_ratio')";
	bool may_look_up = outbox_clickhouse_select(server, "uniqExact(database, position, event_id, created_at) FROM %s WHERE 0", server->table) != NULL;

	return may_look_up ? outbox_clickhouse_prefer(server, names, "0") : outbox_clickhouse_set(server, names, "0");
}

/* Makes the answer to an INSERT mean that all of its rows are stored. */
static bool
set_up_inserts(OutboxClickhouse *server)
{
	/* The quorum "auto" is a majority of the replicas, and came with version 22.9. A table's own async_insert overrides ours. */
	return outbox_clickhouse_set(server, "name = 'async_insert'", "0") && turn_skipping_off(server) &&
		outbox_clickhouse_set(server, "name IN ('insert_distributed_sync', 'distributed_foreground_insert', 'wait_for_async_insert')", "1") &&
		outbox_clickhouse_set(server, "name = 'insert_quorum' AND value = '0' AND version() > '23'", "auto") &&
		outbox_clickhouse_prefer(server, "name = 'insert_quorum_timeout' AND toUInt64OrZero(value) > " QUORUM_TIMEOUT_MS, QUORUM_TIMEOUT_MS);
}

/* A table of version 1.0.0 keeps working, but cannot record the streams. */
static bool
check_stream_column(Table *table)
{
	if (!outbox_clickhouse_has_column(&table->server, "stream", &table->rows->with_streams))
		return false;
	if (!table->rows->with_streams)
		ereport(WARNING,
				(errmsg("ClickHouse table \"%s\" does not record which stream took each event", table->server.table),
				 errdetail("The events are archived without their streams."),
				 errhint("Run in ClickHouse: ALTER TABLE %s ADD COLUMN stream Nullable(String)", table->server.table)));
	return true;
}

/* Without the column, a replay of the table could not tell that it lacks the events of other sidecars. */
static bool
check_takeovers_column(Table *table)
{
	bool has_column;

	if (!outbox_clickhouse_has_column(&table->server, "takeovers", &has_column))
		return false;
	return has_column ||
		outbox_clickhouse_fail(&table->server, "the table cannot record a sidecar's takeover. Run in ClickHouse: ALTER TABLE %s ADD COLUMN takeovers Nullable(String)",
							   table->server.table);
}

/* Returns the question about the next events after a position, which advances; NULL if there are none. */
static char *
next_question(Table *table, int64 *position, int64 last)
{
	Oid			types[] = {INT8OID, INT8ARRAYOID, INT8OID};
	Datum		values[] = {Int64GetDatum(*position), table->archived->kept, Int64GetDatum(last)};
	MemoryContext caller = CurrentMemoryContext;
	char	   *question = NULL;

	outbox_retire_must_begin(table->rows->retention);
	outbox_spi_run(psprintf("SELECT count(*), max(position), string_agg(position::text, ','), string_agg(quote_literal(event_id"
							" || to_char(created_at AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"')), ',')"
							" FROM (SELECT position, event_id, created_at FROM outbox.log_%d"
							"  WHERE position > $1 AND position <> ALL ($2) AND position <= $3 ORDER BY position LIMIT %d) batch",
							table->rows->child, BATCH),
				   lengthof(types), types, values);
	if (!outbox_spi_is_null(0, 2))
	{
		table->events += DatumGetInt64(outbox_spi_value(0, 1));
		*position = DatumGetInt64(outbox_spi_value(0, 2));
		question = psprintf("uniqExactIf(position, ours), minIf(position, NOT ours) FROM (SELECT position,"
							" concat(toString(event_id), created_at) IN (%s) AS ours FROM %s WHERE position IN (%s) AND %s)",
							outbox_spi_text(0, 4), table->server.table, outbox_spi_text(0, 3), table->whose.data);
		question = MemoryContextStrdup(caller, question);
	}
	outbox_retire_commit();
	MemoryContextSwitchTo(caller);
	return question;
}

/* Counts the range's events after one position and up to another. Fails if they may replace other events. */
static bool
compare(Table *table, int64 after, int64 last)
{
	OutboxClickhouse *server = &table->server;
	char	   *question;

	table->events = table->stored = 0;
	while ((question = next_question(table, &after, last)) != NULL)
	{
		const char *row = outbox_clickhouse_select(server, "%s", question);
		char	   *other;

		pfree(question);
		if (row == NULL && table->may_replace && strstr(server->error, DENIED) != NULL)
			return outbox_clickhouse_fail(server, "the table may replace events of the same position, and the user may not read it. "
												  "Grant SELECT on the table, or use a table as defined in docs/retention.md");
		if (row == NULL)
			return false;
		table->stored += strtoll(row, &other, 10);
		if (table->may_replace && strtoll(other, NULL, 10) > 0)
			return outbox_clickhouse_fail(server,
										  "the table has other events of this database's name, first at position %s, and may replace them. They come from another "
										  "server, a copy, or an earlier database of this name. Use a table of its own, or one as defined in docs/retention.md",
										  other + 1);
	}
	return true;
}

/* A user who may only insert has nothing but the server's answer, which must do for a table that replaces no other events. */
static bool
is_stored(Table *table)
{
	if (!compare(table, 0, PG_INT64_MAX))
	{
		table->rows->lookup_denied = strstr(table->server.error, DENIED) != NULL;
		return table->rows->lookup_denied;
	}
	return table->stored == table->events ||
		outbox_clickhouse_fail(&table->server, "the server has confirmed the rows, but has only %lld of the %lld events",
							   (long long) table->stored, (long long) table->events);
}

/* Sends the next rows, unless they have changed. */
static bool
insert_rows(Table *table)
{
	OutboxClickhouse *server = &table->server;
	OutboxArchiveRows *rows = table->rows;
	int64		after = rows->last_position;
	const char *more_columns = psprintf("%s%s", rows->with_streams ? ", stream" : "", rows->note_count > 0 ? ", takeovers" : "");
	bool		good;

	table->insert.length = 0;
	outbox_buffer_put_text(&table->insert, psprintf("INSERT INTO %s (" ARCHIVE_COLUMNS "%s) FORMAT TabSeparated\n", server->table, more_columns));
	while (table->insert.length < INSERT_BYTES && outbox_archive_rows_next(rows))
		outbox_buffer_put(&table->insert, rows->buffer.data, rows->buffer.length);
	if (table->insert.no_memory)
		outbox_out_of_memory();
	if (rows->changed || rows->last_position == after)
		return true;
	OUTBOX_TEST_POINT("archive-sending");
	if (table->may_replace && !compare(table, after, rows->last_position))
		return false;
	OUTBOX_TEST_POINT("archive-checked");
	good = outbox_clickhouse_post(server, table->insert.data, table->insert.length);
	if (server->answer.length == 0 || server->answer.no_memory)
		return good;
	/* The answer can quote rows, so it is no part of the error, which monitors read. */
	outbox_clickhouse_fail(server, "%s", server->answer.data);
	ereport(LOG,
			(errmsg("ClickHouse answered the INSERT of outbox with: %s", server->error)));
	return outbox_clickhouse_fail(server, "the server answers with error %ld for the INSERT, whose text is in PostgreSQL's log",
								  strncmp(server->error, "Code: ", 6) == 0 ? strtol(server->error + 6, NULL, 10) : 0);
}

static bool
send_range(Table *table)
{
	OutboxArchiveRows *rows = table->rows;
	bool		good = (!rows->with_streams || check_stream_column(table)) && (rows->note_count == 0 || check_takeovers_column(table));

	while (good && !rows->at_end && !rows->changed)
		good = insert_rows(table);
	if (!good || rows->changed)
		return good;
	OUTBOX_TEST_POINT("archive-stored");
	for (int64 until = outbox_clock_now() + RIVAL_US; table->may_replace && rows->events > 0 && outbox_clock_now() < until;)
		outbox_worker_pause(100, PG_WAIT_EXTENSION);
	return is_stored(table);
}

bool
outbox_archive_to_table(OutboxArchiveRows *rows, const OutboxArchived *archived, const char *destination, bool was_sent)
{
	Table	   *table = palloc0(sizeof(Table));
	volatile bool is_there = false;

	table->rows = rows;
	table->archived = archived;
	outbox_clickhouse_put_value(&table->whose, "database = ", rows->database);
	PG_TRY();
	{
		bool		good = outbox_clickhouse_open(&table->server, outbox_archive_url, go_on) && check_engine(table) && set_up_inserts(&table->server);

		if (table->whose.no_memory)
			outbox_out_of_memory();
		is_there = good && was_sent && is_stored(table);
		if (!is_there && !(good && send_range(table)))
			ereport(ERROR,
					(errcode(ERRCODE_IO_ERROR),
					 errmsg("could not send to \"%s\": %s", destination, table->server.error)));
	}
	PG_FINALLY();
	{
		outbox_clickhouse_close(&table->server);
		free(table->whose.data);
		free(table->insert.data);
	}
	PG_END_TRY();
	return is_there;
}
