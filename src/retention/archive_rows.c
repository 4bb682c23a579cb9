/*
 * archive_rows.c
 *	  The rows of a sealed child of the log as lines, or as rows for ClickHouse.
 *
 * Nobody writes into a sealed child, and only the cleaner empties it: so it can
 * be read in batches, each in a transaction of its own, by index scans in
 * position order. What may still change is whether an event is terminal: an
 * operator may redrive a dead letter. Then the rows aren't what was meant to be
 * archived, and are given up.
 */
#include "retention/archive.h"

#include <time.h>

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "log/ledger_lookup.h"
#include "log/log.h"
#include "log/log_scan.h"
#include "log/ring.h"
#include "log/text.h"
#include "runtime/clock.h"
#include "runtime/live_traffic.h"
#include "runtime/settings.h"
#include "runtime/worker.h"

/* One of these ends a batch. */
#define BATCH_ROWS 4096
#define BATCH_BYTES (1024 * 1024)

/* Beside live traffic batches are small, and pauses take so many times the processor time that went before. */
#define LIVE_BATCH_ROWS 256
#define LIVE_BATCH_BYTES (64 * 1024)
#define LIVE_PAUSE 4
#define MAX_PAUSE_US INT64CONST(200000)

/* So many notes of each kind fit into ARCHIVE_TAKEOVERS_SIZE. */
#define MOST_NOTES 25

/* Both scans stand on the next row. */
typedef struct Batch
{
	OutboxArchiveRows *rows;
	OutboxLogScan log;
	Relation	delivery;
	Relation	delivery_index;
	SysScanDesc	delivery_scan;
	HeapTuple	delivery_tuple;
	OutboxLedgerBucket *ledger;
	MemoryContext row_context;
	int			max_rows;
	size_t		max_bytes;
} Batch;

/* ------------------------------------------------------------------- texts */

static bool
is_ascii(const char *text, size_t length)
{
	for (size_t i = 0; i < length; i++)
	{
		if (IS_HIGHBIT_SET(text[i]))
			return false;
	}
	return true;
}

/* Whether the bytes of a text in the server's encoding are its UTF-8, too. */
static bool
is_utf8_already(const char *text, size_t length)
{
	if (GetDatabaseEncoding() == PG_UTF8 || is_ascii(text, length))
		return true;
	return GetDatabaseEncoding() == PG_SQL_ASCII && pg_encoding_verifymbstr(PG_UTF8, text, (int) length) == length;
}

/* All but last_error could be converted when it was enqueued: event_check.c. */
static const char *
utf8(const char *text)
{
	return text == NULL || is_utf8_already(text, strlen(text)) ? text : outbox_event_utf8(text);
}

/* An error's text may be anybody's; it must not be in the way. */
static const char *
utf8_or_ascii(const char *text)
{
	return is_utf8_already(text, strlen(text)) ? text : outbox_text_to_ascii(text);
}

static int64
archive_time(TimestampTz time)
{
	if (TIMESTAMP_IS_NOBEGIN(time))
		return ARCHIVE_TIME_BEGIN;
	if (TIMESTAMP_IS_NOEND(time))
		return ARCHIVE_TIME_END;
	return outbox_unix_us(time);
}

/* --------------------------------------------------------------- takeovers */

void
outbox_archive_rows_load_notes(OutboxArchiveRows *rows, int64 range, char kind)
{
	MemoryContext caller = CurrentMemoryContext;
	Oid types[] = {INT8OID, CHAROID, INT8OID};
	Datum values[] = {Int64GetDatum(range), CharGetDatum(kind), Int64GetDatum(MOST_NOTES)};

	outbox_retire_must_begin(rows->retention);
	outbox_spi_run(psprintf("SELECT due, note FROM outbox.takeover_notes("
							"(SELECT coalesce(max(last_position), 0) FROM outbox.archives WHERE range < $1 AND kind = $2 AND state = 'd'),"
							" (SELECT coalesce(max(position), 0) FROM outbox.log_%d), $3)",
							rows->child),
				   lengthof(types), types, values);
	rows->note_count = (int) SPI_processed;
	rows->notes = MemoryContextAlloc(caller, sizeof(OutboxArchiveNote) * SPI_processed);
	for (int i = 0; i < rows->note_count; i++)
		rows->notes[i] = (OutboxArchiveNote) {DatumGetInt64(outbox_spi_value(i, 1)), MemoryContextStrdup(caller, outbox_spi_text(i, 2))};
	outbox_retire_commit();
	MemoryContextSwitchTo(caller);
}

char *
outbox_archive_rows_notes(const OutboxArchiveRows *rows, int first)
{
	StringInfoData text;

	initStringInfo(&text);
	for (int i = first; i < rows->notes_passed; i++)
		appendStringInfo(&text, "%s%s", i > first ? " " : "", rows->notes[i].text);
	return text.data;
}

/* Returns the notes that become due at this position. The result is NULL if the range has none at all. */
static const char *
pass_notes(OutboxArchiveRows *rows, int64 position)
{
	int first = rows->notes_passed;

	while (rows->notes_passed < rows->note_count && rows->notes[rows->notes_passed].due <= position)
		rows->notes_passed++;
	return rows->note_count == 0 ? NULL : outbox_archive_rows_notes(rows, first);
}

/* -------------------------------------------------------------------- rows */

/* Positions are asked for in their order, so the lower ones are dropped from the list. */
static bool
is_kept(OutboxArchiveRows *rows, int64 position)
{
	for (; rows->kept_count > 0 && rows->kept[0] < position; rows->kept_count--)
		rows->kept++;
	return rows->kept_count > 0 && rows->kept[0] == position;
}

static int64
settled_at(Batch *batch, int64 position)
{
	TimestampTz time = outbox_ledger_settled_at(batch->ledger, position);

	return time == DT_NOEND ? ARCHIVE_TIME_UNKNOWN : archive_time(time);
}

/* A scan allocates while it advances, and keeps that memory. So the caller must not be in the row's context. */
static void
advance_delivery(Batch *batch, int64 position)
{
	TupleDesc	desc = RelationGetDescr(batch->delivery);
	bool		isnull;

	while (batch->delivery_tuple != NULL && DatumGetInt64(heap_getattr(batch->delivery_tuple, DELIVERY_POSITION, desc, &isnull)) < position)
		batch->delivery_tuple = systable_getnext_ordered(batch->delivery_scan, ForwardScanDirection);
}

/* What outbox.delivery says of the event, if anything. False: it isn't terminal. */
static bool
add_delivery(Batch *batch, ArchiveEvent *event)
{
	TupleDesc	desc = RelationGetDescr(batch->delivery);
	bool		isnull;
	char		state;

	event->state = "published";
	if (batch->delivery_tuple == NULL ||
		DatumGetInt64(heap_getattr(batch->delivery_tuple, DELIVERY_POSITION, desc, &isnull)) != event->position)
		return event->published_at != ARCHIVE_TIME_UNKNOWN;
	state = DatumGetChar(heap_getattr(batch->delivery_tuple, DELIVERY_STATE, desc, &isnull));
	event->last_error = utf8_or_ascii(TextDatumGetCString(heap_getattr(batch->delivery_tuple, DELIVERY_LAST_ERROR, desc, &isnull)));
	if (state == DELIVERY_DONE)
		return true;
	event->state = state == DELIVERY_DISCARDED ? "discarded" : "failed";
	event->published_at = ARCHIVE_TIME_UNKNOWN;
	return state == DELIVERY_DISCARDED || state == DELIVERY_FAILED;
}

static const char *
stream_of(Batch *batch, const ArchiveEvent *event)
{
	const char *stream = event->published_at == ARCHIVE_TIME_UNKNOWN ? NULL : outbox_ledger_stream(batch->ledger, event->position);

	return stream == NULL ? "" : stream;
}

/*
 * A replay must send the same message. The structured envelope converts a text to UTF-8.
 * The others don't, so the text goes as bytes, with the content type that a text has.
 */
static void
keep_bytes(ArchiveEvent *event)
{
	const char *text;

	if (event->payload_kind != PAYLOAD_TEXT || is_utf8_already(event->payload, event->payload_length))
		return;
	if (outbox_envelope == OUTBOX_ENVELOPE_STRUCTURED && (text = outbox_text_try_utf8(event->payload, (int) event->payload_length)) != NULL)
	{
		event->payload = text;
		event->payload_length = strlen(text);
		return;
	}
	event->payload_kind = PAYLOAD_BYTES;
	if (event->content_type == NULL)
		event->content_type = "application/json";
}

/* Appends the row where the scan stands. */
static bool
add_row(Batch *batch, int64 position)
{
	OutboxArchiveRows *rows = batch->rows;
	OutboxLogRow log_row;
	OutboxRow	row;
	ArchiveEvent event;

	outbox_log_scan_row(&batch->log, batch->log.tuple, &log_row);
	row = log_row.row;
	event = (ArchiveEvent) {
		.position = position,
		.event_id = row.event_id.data,
		.aggregate_type = utf8(row.aggregate_type),
		.aggregate_id = utf8(row.aggregate_id),
		.event_type = utf8(row.event_type),
		.subject = utf8(row.subject),
		.payload_kind = row.payload_kind,
		.payload = row.payload,
		.payload_length = (size_t) row.payload_len,
		.headers = utf8(row.headers),
		.occurred_at = row.occurred_at,
		.created_at = archive_time(log_row.created_at),
		.published_at = settled_at(batch, position),
		.priority = log_row.priority,
		.not_before = heap_attisnull(batch->log.tuple, LOG_NOT_BEFORE, NULL) ? ARCHIVE_TIME_UNKNOWN : archive_time(log_row.not_before),
		.content_type = utf8(row.content_type),
		.dataschema = utf8(row.dataschema),
		.aggregate_version = row.has_version ? &row.aggregate_version : NULL};
	keep_bytes(&event);
	if (!add_delivery(batch, &event))
		return false;
	/* Only outbox.erase() gives a published event a refusal. With this state, no reader of the archive sends it. */
	if (strcmp(event.state, "published") == 0 && !heap_attisnull(batch->log.tuple, LOG_REFUSAL, batch->log.desc))
		event.state = "discarded";
	if (rows->with_streams)
		event.stream = stream_of(batch, &event);
	event.takeovers = pass_notes(rows, position);
	if (rows->as_lines)
		outbox_archive_put_line(&rows->buffer, &event);
	else
		outbox_archive_put_row(&rows->buffer, &event, rows->database, rows->archived_at);
	if (rows->events == 0)
		rows->first_position = position;
	rows->first_time = rows->events == 0 ? log_row.created_at : Min(rows->first_time, log_row.created_at);
	rows->last_time = rows->events == 0 ? log_row.created_at : Max(rows->last_time, log_row.created_at);
	rows->last_position = position;
	rows->events++;
	return true;
}

/* ----------------------------------------------------------------- batches */

static void
open_scans(Batch *batch)
{
	const OutboxCatalog *catalog = outbox_database_catalog(false);
	int			child = batch->rows->child;
	ScanKeyData	key;

	LockRelationOid(catalog->log[child], AccessShareLock);
	catalog = outbox_database_catalog(false);
	ScanKeyInit(&key, LOG_POSITION, BTGreaterStrategyNumber, F_INT8GT, Int64GetDatum(batch->rows->position));
	outbox_log_scan_open(&batch->log, outbox_ring_home(batch->rows->retention->database, child), catalog->log_position[child], &key, 1,
						 ForwardScanDirection);
	batch->delivery = table_open(catalog->delivery, AccessShareLock);
	batch->delivery_index = outbox_index_open(outbox_database_catalog(false)->delivery_position);
	ScanKeyInit(&key, DELIVERY_POSITION, BTGreaterEqualStrategyNumber, F_INT8GE, Int64GetDatum(outbox_log_scan_position(&batch->log)));
	batch->delivery_scan = systable_beginscan_ordered(batch->delivery, batch->delivery_index, GetActiveSnapshot(), 1, &key);
	batch->delivery_tuple = systable_getnext_ordered(batch->delivery_scan, ForwardScanDirection);
	batch->ledger = outbox_ledger_bucket_create(CurrentMemoryContext);
	if (batch->rows->with_streams)
		outbox_ledger_bucket_keep_streams(batch->ledger, CurrentMemoryContext);
	batch->row_context = AllocSetContextCreate(CurrentMemoryContext, "outbox archive row", ALLOCSET_DEFAULT_SIZES);
}

static void
close_scans(Batch *batch)
{
	systable_endscan_ordered(batch->delivery_scan);
	index_close(batch->delivery_index, AccessShareLock);
	table_close(batch->delivery, AccessShareLock);
	outbox_log_scan_close(&batch->log);
}

/* Fills the buffer from where the last batch ended. */
static void
read_batch(Batch *batch)
{
	OutboxArchiveRows *rows = batch->rows;

	for (int count = 0; count < batch->max_rows && rows->buffer.length < batch->max_bytes; count++)
	{
		int64		position = outbox_log_scan_position(&batch->log);
		MemoryContext caller;

		CHECK_FOR_INTERRUPTS();
		rows->at_end = position == PG_INT64_MAX;
		if (rows->at_end)
			return;
		advance_delivery(batch, position);
		caller = MemoryContextSwitchTo(batch->row_context);
		rows->changed = !is_kept(rows, position) && !add_row(batch, position);
		MemoryContextSwitchTo(caller);
		MemoryContextReset(batch->row_context);
		if (rows->changed)
			return;
		rows->position = position;
		outbox_log_scan_next(&batch->log);
	}
}

/* Processor time of this process, microseconds. */
static int64
processor_time(void)
{
	struct timespec used;

	clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &used);
	return (int64) used.tv_sec * USECS_PER_SEC + used.tv_nsec / 1000;
}

/*
 * Leaves the processor to live traffic for a while, if there is any, which then
 * keeps its latency. But the archive must keep up with what comes in: all pauses
 * of a range take a quarter of the time in which one fills, at most.
 */
static void
make_room(Batch *batch)
{
	static OutboxLiveWatch live;
	static int64 worked_until;	/* processor_time() at the end of the last pause */
	OutboxArchiveRows *rows = batch->rows;
	int64		begin = outbox_clock_now();
	int64		now = begin;
	bool		late = outbox_retire_is_late(rows->paused_us);
	bool		alone = late || outbox_live_traffic(&live, rows->retention->database, now) == OUTBOX_LIVE_IDLE;
	int64		pause = alone ? 0 : Min(LIVE_PAUSE * (processor_time() - worked_until), MAX_PAUSE_US);

	batch->max_rows = alone ? BATCH_ROWS : LIVE_BATCH_ROWS;
	batch->max_bytes = alone ? BATCH_BYTES : LIVE_BATCH_BYTES;
	for (; now < begin + pause; now = outbox_clock_now())
		outbox_worker_pause((long) ((begin + pause - now + 999) / 1000), OUTBOX_WAIT_EVENT("OutboxCleanerPause"));
	rows->paused_us += now - begin;
	worked_until = processor_time();
}

bool
outbox_archive_rows_next(OutboxArchiveRows *rows)
{
	Batch		batch = {rows};

	rows->buffer.length = 0;
	make_room(&batch);
	while (rows->buffer.length == 0 && !rows->at_end && !rows->changed)
	{
		outbox_retire_must_begin(rows->retention);
		open_scans(&batch);
		read_batch(&batch);
		close_scans(&batch);
		outbox_retire_commit();
	}
	rows->text_bytes += (int64) rows->buffer.length;
	if (rows->buffer.no_memory)
		outbox_out_of_memory();
	return rows->buffer.length > 0 && !rows->changed;
}

void
outbox_archive_raise(const ArchiveError *error)
{
	ereport(ERROR,
			(errcode(error->kind == ARCHIVE_NO_MEMORY ? ERRCODE_OUT_OF_MEMORY : ERRCODE_IO_ERROR),
			 errmsg("%s", error->text)));
}
