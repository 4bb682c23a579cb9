/*
 * replay_pages.c
 *	  Reads the events that other sidecars have published from the source, a page at a time.
 *
 * Each call to the source is one statement, and no transaction is open here
 * meanwhile. The connection belongs to this process, so the bridge never waits
 * for it. The source's half is sql/source/55-replay.sql.
 */
#include "postgres.h"

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "port/pg_bswap.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/memutils.h"

#include "log/log.h"
#include "log/text.h"
#include "replay/replay_sources.h"
#include "runtime/clock.h"
#include "source/source.h"

#define RETRY_US INT64CONST(1000000)

static int failures = 0; /* of the last calls, in a row */
static int64 retry_at = 0;
static char trouble[OUTBOX_SOURCE_TEXT_SIZE];

/* ------------------------------------------------------------------ asking */

/* The first failure may only mean that an idle connection was closed. */
const char *
outbox_replay_page_trouble(void)
{
	return failures > 1 ? trouble : NULL;
}

/* Returns the connection string, and closes the connection if outbox.bridge() has changed that. Inside SPI. */
static const char *
follow_conninfo(const char *current)
{
	static char *conninfo = NULL;

	if (conninfo == NULL || strcmp(conninfo, current) != 0)
	{
		outbox_source_disconnect();
		conninfo = MemoryContextStrdup(TopMemoryContext, current);
	}
	return conninfo;
}

/* Returns false if the source must be asked again later, and raises an error if it refuses. */
static bool
ask(const OutboxReplayJob *job, const char *wanted, int64 after, bool must_be_whole)
{
	MemoryContext caller = CurrentMemoryContext;
	Oid types[] = {UUIDOID, TEXTOID, INT8OID, BOOLOID, INT4OID};
	Datum values[] = {UUIDPGetDatum(&job->batch_id), CStringGetTextDatum(wanted), Int64GetDatum(after), BoolGetDatum(must_be_whole),
					  Int32GetDatum(OUTBOX_PAGE_BYTES)};

	Assert(!IsTransactionState());
	if (outbox_clock_now() < retry_at)
		return false;
	outbox_replay_begin();
	outbox_spi_run("SELECT r.conninfo, r.request || jsonb_build_object('whole', $4, 'bytes', $5)"
				   " FROM outbox.replay_job j, outbox.takeover_request(j, $2, $3) r WHERE j.batch_id = $1",
				   lengthof(types), types, values);
	if (SPI_processed == 0)
		ereport(ERROR, (errcode(ERRCODE_UNDEFINED_OBJECT), errmsg("replay %s was deleted", job->id)));

	const char *conninfo = follow_conninfo(outbox_spi_text(0, 1));
	const char *request = MemoryContextStrdup(caller, outbox_spi_text(0, 2));

	outbox_replay_end();
	MemoryContextSwitchTo(caller);

	const char *error = outbox_source_read(conninfo, request);

	if (error == NULL && outbox_source_rows() == 0)
		error = "the source gave no answer";
	if (error == NULL)
	{
		failures = 0;
		return true;
	}
	if (outbox_source_has_refused())
		ereport(ERROR, (errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE), errmsg("%s", outbox_text_to_ascii(error))));
	snprintf(trouble, sizeof(trouble), "could not read the source: %s", error);
	retry_at = failures == 0 ? 0 : outbox_clock_now() + RETRY_US;
	failures = Min(failures + 1, 2);
	return false;
}

static void
fail_for_format(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_PROTOCOL_VIOLATION),
			 errmsg("the source's page has an unexpected format"),
			 errhint("Run outbox-source.sql on the source again.")));
}

Datum
outbox_replay_page_answer(void)
{
	Datum answer = outbox_text_datum(outbox_source_value(0, SOURCE_ANSWER));

	return DirectFunctionCall1(jsonb_in, CStringGetDatum(TextDatumGetCString(answer)));
}

int64
outbox_replay_page_reached(Datum answer, int64 after)
{
	Oid type = JSONBOID;

	outbox_spi_read("SELECT ($1->'reached')::bigint", 1, &type, &answer);

	int64 reached = DatumGetInt64(outbox_spi_result(1, Int64GetDatum(0)));

	if (reached <= after)
		fail_for_format();
	return reached;
}

/* ---------------------------------------------------------------- counting */

void
outbox_replay_page_count(const OutboxReplayJob *job, int64 *reached, int64 *count)
{
	MemoryContext memory = AllocSetContextCreate(TopMemoryContext, "outbox replay count", ALLOCSET_DEFAULT_SIZES);
	MemoryContext caller = MemoryContextSwitchTo(memory);

	if (ask(job, "survey", *reached, false))
	{
		outbox_replay_begin();

		Oid types[] = {UUIDOID, JSONBOID};
		Datum values[] = {UUIDPGetDatum(&job->batch_id), outbox_replay_page_answer()};

		outbox_spi_run("SELECT sum(c.events)::bigint FROM outbox.replay_job j, outbox.takeover_counts(j, $2) c WHERE j.batch_id = $1",
					   lengthof(types), types, values);
		*count += DatumGetInt64(outbox_spi_result(1, Int64GetDatum(0)));
		*reached = outbox_replay_page_reached(values[1], *reached);
		outbox_replay_end();
	}
	MemoryContextSwitchTo(caller);
	MemoryContextDelete(memory);
}

/* ------------------------------------------------------------------ events */

/* Returns false for null. */
static bool
read_fixed(int at, OutboxSourceColumn column, void *to, int size)
{
	const char *value = outbox_source_value(at, column);

	if (value == NULL)
		return false;
	if (outbox_source_length(at, column) != size)
		fail_for_format();
	memcpy(to, value, size);
	return true;
}

/* Returns 0 for null. */
static int64
read_int64(int at, OutboxSourceColumn column)
{
	uint64 value = 0;

	(void) read_fixed(at, column, &value, sizeof(value));
	return (int64) pg_ntoh64(value);
}

/* Returns a copy in UTF-8, which is the encoding of every sidecar, or NULL. */
static char *
read_text(int at, OutboxSourceColumn column, int encoding)
{
	const char *value = outbox_source_value(at, column);
	char *converted = value == NULL ? NULL : pg_any_to_server(value, outbox_source_length(at, column), encoding);

	return converted != NULL && converted == value ? pstrdup(value) : converted;
}

/* As in the log, only a text is converted. */
static void
read_payload(int at, int encoding, OutboxRow *row)
{
	const char *bytes = outbox_source_value(at, SOURCE_PAYLOAD);
	int length = outbox_source_length(at, SOURCE_PAYLOAD);
	const char *converted;

	if (bytes == NULL || !read_fixed(at, SOURCE_PAYLOAD_KIND, &row->payload_kind, 1))
		fail_for_format();
	if (row->payload_kind != PAYLOAD_TEXT && row->payload_kind != PAYLOAD_JSONB)
		row->payload_kind = PAYLOAD_BYTES;
	converted = row->payload_kind == PAYLOAD_TEXT ? pg_any_to_server(bytes, length, encoding) : bytes;
	row->payload = converted != bytes ? converted : memcpy(palloc(length + 1), bytes, length + 1);
	row->payload_len = converted != bytes ? (int) strlen(converted) : length;
}

/* The row is as the log of the sidecar that published it had it, except that created_at is the source's. */
static void
read_event(int at, int encoding, OutboxRow *row)
{
	TimestampTz not_before = read_int64(at, SOURCE_NOT_BEFORE);

	*row = (OutboxRow) {
		.position = pg_strtoint64(outbox_source_value(at, SOURCE_ANSWER)),
		.created_at = outbox_unix_us(read_int64(at, SOURCE_CREATED_AT)),
		.occurred_at = outbox_unix_us(read_int64(at, SOURCE_OCCURRED_AT)),
		.not_before = not_before <= 0 || TIMESTAMP_NOT_FINITE(not_before) ? 0 : outbox_unix_us(not_before),
		.has_version = outbox_source_value(at, SOURCE_AGGREGATE_VERSION) != NULL,
		.aggregate_version = read_int64(at, SOURCE_AGGREGATE_VERSION),
		.aggregate_type = read_text(at, SOURCE_AGGREGATE_TYPE, encoding),
		.aggregate_id = read_text(at, SOURCE_AGGREGATE_ID, encoding),
		.event_type = read_text(at, SOURCE_EVENT_TYPE, encoding),
		.subject = read_text(at, SOURCE_SUBJECT, encoding),
		.content_type = read_text(at, SOURCE_CONTENT_TYPE, encoding),
		.dataschema = read_text(at, SOURCE_DATASCHEMA, encoding),
		.headers = read_text(at, SOURCE_HEADERS, encoding),
	};
	if (!read_fixed(at, SOURCE_EVENT_ID, row->event_id.data, UUID_LEN) || row->aggregate_type == NULL || row->aggregate_id == NULL ||
		row->event_type == NULL)
		fail_for_format();
	read_payload(at, encoding, row);
}

/* Removes the events that the log has too. That of a sidecar that began empty has none. Inside SPI. */
static void
leave_out_logged(const OutboxReplayJob *job, OutboxReplayPage *page)
{
	Oid type = INT8OID;
	Datum up_to = Int64GetDatum(Min(job->takeover_position, job->to_position));

	outbox_spi_run("SELECT WHERE outbox.has_published($1)", 1, &type, &up_to);
	if (SPI_processed == 0 || page->count == 0)
		return;

	ArrayBuildState *ids = NULL;
	ArrayBuildState *times = NULL;
	ArrayBuildState *positions = NULL;

	for (const OutboxRow *row = page->rows; row < page->rows + page->count; row++)
	{
		ids = accumArrayResult(ids, PointerGetDatum(row->event_id.data), false, UUIDOID, page->memory);
		times = accumArrayResult(times, TimestampTzGetDatum(row->occurred_at - outbox_unix_us(0)), false, TIMESTAMPTZOID, page->memory);
		positions = accumArrayResult(positions, Int64GetDatum(row->position), false, INT8OID, page->memory);
	}

	Oid types[] = {UUIDARRAYOID, TIMESTAMPTZARRAYOID, INT8ARRAYOID, INT8OID};
	Datum values[] = {makeArrayResult(ids, page->memory), makeArrayResult(times, page->memory), makeArrayResult(positions, page->memory), up_to};

	outbox_spi_run("SELECT outbox.not_logged($1, $2, $3, $4)", lengthof(types), types, values);
	page->count = (int) SPI_processed;
	for (int i = 0; i < page->count; i++)
		page->rows[i] = page->rows[DatumGetInt64(outbox_spi_value(i, 1)) - 1];
}

/* A page that has events may have ended at its limit in bytes, so the next one begins after its last event. */
static void
take_page(const OutboxReplayJob *job, OutboxReplayPage *page)
{
	int encoding = outbox_source_encoding();
	int64 after = page->reached;

	outbox_replay_begin();
	page->reached = outbox_replay_page_reached(outbox_replay_page_answer(), after);
	MemoryContextSwitchTo(page->memory);
	page->rows = palloc(outbox_source_rows() * sizeof(OutboxRow));
	for (int at = 1; at < outbox_source_rows(); at++)
	{
		read_event(at, encoding, &page->rows[page->count]);
		page->reached = page->rows[page->count++].position;
		if (page->reached <= after)
			fail_for_format();
	}
	page->must_be_whole |= page->count > 0;
	leave_out_logged(job, page);
	outbox_replay_end();
}

bool
outbox_replay_page_read(const OutboxReplayJob *job, OutboxReplayPage *page)
{
	MemoryContext caller = MemoryContextSwitchTo(page->memory);
	bool has_answer;

	MemoryContextReset(page->memory);
	page->count = 0;
	has_answer = ask(job, "events", page->reached, page->must_be_whole);
	if (has_answer)
		take_page(job, page);
	MemoryContextSwitchTo(caller);
	return has_answer;
}

void
outbox_replay_page_disconnect(void)
{
	outbox_source_disconnect();
	failures = 0;
}
