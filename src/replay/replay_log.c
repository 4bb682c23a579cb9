/*
 * replay_log.c
 *	  Events of a replay from the database's own log.
 *
 * Index scans in position order, as the relay reads the log: there is no plan
 * to go wrong, and a row becomes its message where it lies. What an event must
 * be to be sent again is what outbox.replay_query() says in SQL: published, and
 * matched by the filters. A transaction is open only while rows are asked for
 * one after the other, and looks at so many rows at most. Retention doesn't wait
 * for a replay, so each transaction looks whether wanted events were removed.
 */
#include "postgres.h"

#include "access/detoast.h"
#include "access/table.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "utils/fmgroids.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"
#include "utils/wait_event.h"

#include "log/ledger_lookup.h"
#include "log/log.h"
#include "log/log_merge.h"
#include "log/ring.h"
#include "replay/replay_sources.h"
#include "runtime/children.h"
#include "runtime/relays.h"
#include "runtime/worker.h"

/* Rows that a transaction looks at, whether they match or not: some milliseconds. */
#define BATCH 2000

/* Beside live traffic, a verify takes so many: an event may wait for the processor until a batch ends. */
#define GENTLE_BATCH 128

/* To begin the scans again costs about as much as to read so many rows. */
#define WORTH_A_LEAP 100

/* The run asks again at once after OUTBOX_SOURCE_LATER, so the wait for a relay needs a pause here. */
#define PAUSE_MS 5

typedef struct LogSource
{
	OutboxReplaySource base;
	OutboxDatabase *database;
	pg_uuid_t	batch_id;
	bool		only_counts;	/* then removed events don't matter */
	int64		checked_moves;	/* database->children->moves when outbox.purges was last read; -1: never */
	const OutboxEnvelope *envelope;
	OutboxReplayFilter filter;
	bool		filtered;		/* by more than positions */
	bool		one_aggregate;
	bool keeps_order; /* false in a verify, which sends what it has found */
	int claim_index; /* the entries of OutboxRelays.claimed before this one have been waited for */
	uint64		agg_hash;		/* of the one aggregate */
	int64		behind;			/* done with up to this position */
	int64		limit;			/* no row with a higher position is looked at yet */
	uint64 claim; /* what the entry at claim_index held at the first look; 0: not looked at */
	TimestampTz began_at; /* when the first row was read, by the first run that has passed an event */
	MemoryContext memory;		/* of the source */
	MemoryContext row_memory;

	/* While a transaction is open: */
	bool		open;
	int			budget;			/* rows to look at */
	bool		looked_at;		/* the row where the scan stands was */
	MemoryContext scan_memory;
	OutboxLedgerBucket *ledger;
	OutboxLogMerge merge;
	Relation	delivery;
	Relation	delivery_index;
	SysScanDesc delivery_scan;
	int64		delivery_position;	/* of the next row there; PG_INT64_MAX: none */
	char		delivery_state;
} LogSource;

/* This outlasts a source, which a run opens again for each retry. */
static OutboxReplayPassed passed;

/* ------------------------------------------------------------ deliveries */

static void
next_delivery(LogSource *source)
{
	HeapTuple	tuple = systable_getnext_ordered(source->delivery_scan, ForwardScanDirection);
	TupleDesc	desc = RelationGetDescr(source->delivery);
	bool		isnull;

	source->delivery_position = PG_INT64_MAX;
	if (tuple == NULL)
		return;
	source->delivery_position = DatumGetInt64(heap_getattr(tuple, DELIVERY_POSITION, desc, &isnull));
	source->delivery_state = DatumGetChar(heap_getattr(tuple, DELIVERY_STATE, desc, &isnull));
}

static void
open_delivery_scan(LogSource *source, int64 from)
{
	ScanKeyData key;

	ScanKeyInit(&key, DELIVERY_POSITION, BTGreaterEqualStrategyNumber, F_INT8GE, Int64GetDatum(from));
	source->delivery_scan = systable_beginscan_ordered(source->delivery, source->delivery_index, GetActiveSnapshot(), 1, &key);
	next_delivery(source);
}

/* Whether the event has a row there. Positions are asked for in their order; where they leap, rows between them are leapt over. */
static bool
has_delivery(LogSource *source, int64 position)
{
	if (source->delivery_position < position)
		next_delivery(source);
	if (source->delivery_position < position)
	{
		systable_endscan_ordered(source->delivery_scan);
		open_delivery_scan(source, position);
	}
	return source->delivery_position == position;
}

static bool
is_published(LogSource *source, int64 position)
{
	if (has_delivery(source, position))
		return source->delivery_state == DELIVERY_DONE;
	return outbox_ledger_settled_at(source->ledger, position) != DT_NOEND;
}

/* Returns the bit of the aggregate where the scan stands. If two share one, that only leaves out more of the newest events. */
static uint64
aggregate_bit(const LogSource *source)
{
	const OutboxLogScan *scan = source->merge.at;
	bool isnull;

	return outbox_log_hash(DatumGetInt64(heap_getattr(scan->tuple, LOG_AGG_KEY, scan->desc, &isnull))) % (OUTBOX_PASSED_BYTES * UINT64CONST(8));
}

static bool
has_passed_aggregate(const LogSource *source)
{
	uint64 bit;

	if (passed.aggregates == NULL)
		return false;
	bit = aggregate_bit(source);
	return (VARDATA(passed.aggregates)[bit / 8] & 1 << bit % 8) != 0;
}

/* An event that the scan has passed can be published later, and then its successors too. Those would come without it. */
static bool
follows_passed(const LogSource *source)
{
	return has_passed_aggregate(source) && outbox_ledger_settled_at(source->ledger, source->behind) > source->began_at;
}

/* Returns the time from which a relay could send the row. Nobody knows when an earlier sidecar has read a repeated one. */
static TimestampTz
sendable_from(const OutboxRow *row)
{
	Oid type = INT8OID;
	Datum position = Int64GetDatum(row->position);
	bool is_repeated;

	outbox_spi_connect();
	outbox_spi_read("SELECT FROM outbox.repeated_positions() r WHERE $1 <@ r.positions", 1, &type, &position);
	is_repeated = SPI_processed > 0;
	SPI_finish();
	return is_repeated ? DT_NOBEGIN : row->created_at - outbox_unix_us(0);
}

/* Notes an unpublished event. If nothing holds it back, a relay may have sent it, and have failed before recording that. */
static void
pass(LogSource *source, const OutboxRow *row)
{
	uint64 bit = aggregate_bit(source);
	int state = has_delivery(source, source->behind) ? source->delivery_state : DELIVERY_RETRY;
	bool is_due = row->not_before - outbox_unix_us(0) <= source->began_at;

	if (state == DELIVERY_DISCARDED || source->only_counts)
		return;
	if (passed.unsure_from == 0 && state == DELIVERY_RETRY && is_due && !has_passed_aggregate(source))
		passed.unsure_from = sendable_from(row);
	if (passed.aggregates == NULL)
	{
		passed.aggregates = MemoryContextAllocZero(TopMemoryContext, VARHDRSZ + OUTBOX_PASSED_BYTES);
		SET_VARSIZE(passed.aggregates, VARHDRSZ + OUTBOX_PASSED_BYTES);
	}
	((bits8 *) VARDATA(passed.aggregates))[bit / 8] |= 1 << bit % 8;
	passed.at = source->began_at;
}

OutboxReplayPassed
outbox_replay_log_passed(void)
{
	return passed;
}

/* The stream may have had an event before the replay was requested, although its relay has not recorded that yet. */
static bool
awaits_relays(LogSource *source)
{
	for (; source->claim_index < OUTBOX_CLAIMS; source->claim_index++)
	{
		uint64 claim = pg_atomic_read_u64(&source->database->relays->claimed[source->claim_index]);
		int64 position = outbox_claim_position(claim);

		if (position > source->behind && position <= source->filter.to_position && (source->claim == 0 || source->claim == claim))
		{
			source->claim = claim;
			return true;
		}
		source->claim = 0;
	}
	return false;
}

/* ---------------------------------------------------------- transactions */

/*
 * Raises an error if retention has removed events that are still to be sent. The caller
 * has locked the children that may hold them, so none of those is being emptied.
 */
static void
require_nothing_removed(LogSource *source)
{
	int64		moves = pg_atomic_read_u32(&source->database->children->moves);
	Oid			types[] = {UUIDOID, INT8OID};
	Datum		values[] = {UUIDPGetDatum(&source->batch_id), Int64GetDatum(source->behind + 1)};
	const char *removed;

	if (source->only_counts || moves == source->checked_moves)
		return;
	outbox_spi_connect();
	outbox_spi_run("SELECT outbox.removed_between($2, j.to_position, j.from_time, j.to_time, coalesce(j.ranges,"
				   " ARRAY(SELECT p.generation FROM outbox.purges p WHERE p.at >= j.requested_at)))"
				   " FROM outbox.replay_job j WHERE j.batch_id = $1",
				   lengthof(types), types, values);
	removed = SPI_processed == 0 ? NULL : outbox_spi_text(0, 1);
	if (removed != NULL)
		ereport(ERROR,
				(errcode(ERRCODE_NO_DATA_FOUND),
				 errmsg("%s before they were sent; replay them from the archive, and the rest by a new replay", removed)));
	SPI_finish();
	source->checked_moves = moves;
}

static void
open_log_scans(LogSource *source, uint32 children)
{
	int64		from = source->behind + 1;
	int64		to = source->filter.to_position;

	if (source->one_aggregate)
		outbox_log_merge_open_aggregate(&source->merge, source->database, children, source->agg_hash, from, to, ForwardScanDirection);
	else
		outbox_log_merge_open(&source->merge, source->database, children, from, to, ForwardScanDirection);
}

/* The scans stand on the next row afterwards. The caller's memory context isn't touched. */
static void
begin(LogSource *source)
{
	MemoryContext caller = CurrentMemoryContext;
	const OutboxCatalog *catalog = outbox_replay_begin_transaction();
	uint32		missing;
	uint32		children = outbox_ring_lock(source->database, catalog, source->behind + 1, source->behind + 1, &missing);

	PushActiveSnapshot(GetTransactionSnapshot());
	if (source->began_at == 0)
		source->began_at = GetCurrentTimestamp();
	require_nothing_removed(source);
	source->ledger = outbox_ledger_bucket_create(CurrentMemoryContext);
	source->scan_memory = CurrentMemoryContext;
	open_log_scans(source, children);
	source->delivery = table_open(catalog->delivery, AccessShareLock);
	source->delivery_index = outbox_index_open(outbox_database_catalog(false)->delivery_position);
	open_delivery_scan(source, source->behind + 1);
	source->budget = BATCH;
	source->looked_at = false;
	source->open = true;
	MemoryContextSwitchTo(caller);
}

static void
rest(OutboxReplaySource *base)
{
	LogSource  *source = (LogSource *) base;
	MemoryContext caller = CurrentMemoryContext;

	if (!source->open)
		return;
	source->open = false;
	systable_endscan_ordered(source->delivery_scan);
	index_close(source->delivery_index, AccessShareLock);
	table_close(source->delivery, AccessShareLock);
	outbox_log_merge_close(&source->merge);
	outbox_transaction_commit(false);
	MemoryContextSwitchTo(caller);
}

/* ------------------------------------------------------------------ rows */

static bool
is_at_end(const LogSource *source)
{
	return source->merge.at == NULL || outbox_log_scan_position(source->merge.at) > source->limit;
}

/* Goes on to the next row. False: there is none, or the transaction has looked at enough of them. */
static bool
advance(LogSource *source)
{
	if (!source->open)
		begin(source);
	/* What a scan allocates it keeps. */
	MemoryContextSwitchTo(source->scan_memory);
	if (source->looked_at)
		outbox_log_merge_next(&source->merge);
	source->looked_at = !is_at_end(source) && source->budget-- > 0;
	return source->looked_at;
}

/* Whether the row where the scan stands is to be sent. It is read if the caller needs it, but its payload is left where it is. */
static bool
is_wanted(LogSource *source, bool needs_row, OutboxLogRow *row, Datum *payload)
{
	const OutboxLogScan *scan = source->merge.at;
	bool published;

	source->behind = outbox_log_scan_position(scan);
	published = is_published(source, source->behind);
	if (published ? follows_passed(source) : !source->keeps_order)
		return false;
	if (published && !needs_row)
		return true;
	MemoryContextReset(source->row_memory);
	MemoryContextSwitchTo(source->row_memory);
	*payload = outbox_log_scan_head(scan, scan->tuple, row);
	outbox_held_head_to_utf8(&row->row);
	if (source->filtered && !outbox_replay_filter_matches(&source->filter, source->envelope, &row->row))
		return false;
	if (!published)
		pass(source, &row->row);
	return published;
}

static OutboxSourceResult
next(OutboxReplaySource *base, OutboxRow *row)
{
	LogSource  *source = (LogSource *) base;
	MemoryContext caller = CurrentMemoryContext;
	OutboxSourceResult result = OUTBOX_SOURCE_LATER;
	OutboxLogRow found;
	Datum		payload;

	if (source->keeps_order && awaits_relays(source))
	{
		outbox_worker_pause(PAUSE_MS, PG_WAIT_EXTENSION);
		return OUTBOX_SOURCE_LATER;
	}
	while (result == OUTBOX_SOURCE_LATER && advance(source))
	{
		if (!is_wanted(source, true, &found, &payload))
			continue;
		*row = found.row;
		outbox_log_scan_payload(row, payload);
		outbox_held_payload_to_utf8(row);
		result = OUTBOX_SOURCE_ROW;
	}
	if (result == OUTBOX_SOURCE_LATER && is_at_end(source))
		result = OUTBOX_SOURCE_END;
	MemoryContextSwitchTo(caller);
	return result;
}

/* When a stream first showed the row that was just read, or a moment later. In microseconds since 1970; 0: not known. */
int64
outbox_replay_log_published_at(OutboxReplaySource *base, const OutboxRow *row)
{
	TimestampTz settled_at = outbox_ledger_settled_at(((LogSource *) base)->ledger, row->position);

	return TIMESTAMP_NOT_FINITE(settled_at) ? 0 : Max(outbox_unix_us(settled_at), row->not_before);
}

/* Counts the events among the next rows. False: those were the last. For a source of which nothing else is asked. */
bool
outbox_replay_log_count(OutboxReplaySource *base, int64 *count)
{
	LogSource  *source = (LogSource *) base;
	MemoryContext caller = CurrentMemoryContext;
	OutboxLogRow row;
	Datum		payload;
	bool		more;

	source->only_counts = true;
	while (advance(source))
		*count += is_wanted(source, source->filtered, &row, &payload);
	more = source->merge.at != NULL;
	MemoryContextSwitchTo(caller);
	rest(base);
	return more;
}

/*
 * Shows the next rows to a function, published or not, but not erased. False: those were the last. A payload is
 * left empty, unless the structured envelope may have to encode it, which changes its size.
 */
bool
outbox_replay_log_visit(OutboxReplaySource *base, bool gentle, void (*visit)(OutboxLogVisit *event, void *arg), void *arg)
{
	LogSource  *source = (LogSource *) base;
	MemoryContext caller = CurrentMemoryContext;
	bool		more;

	source->only_counts = true;
	begin(source);
	source->budget = gentle ? GENTLE_BATCH : BATCH;
	outbox_ledger_bucket_keep_streams(source->ledger, source->scan_memory);
	while (advance(source))
	{
		const OutboxLogScan *scan = source->merge.at;
		OutboxLogVisit event;
		OutboxRow  *row = &event.log.row;
		Datum		payload;
		bool		isnull;

		source->behind = outbox_log_scan_position(scan);
		event.outside = outbox_ledger_is_outside(source->ledger, source->behind);
		event.stream = outbox_ledger_stream(source->ledger, source->behind);
		event.settled_at = outbox_ledger_settled_at(source->ledger, source->behind);
		event.id_given = DatumGetBool(heap_getattr(scan->tuple, LOG_ID_GIVEN, scan->desc, &isnull));
		event.published = is_published(source, source->behind);
		/* Only outbox.erase() gives a published event a refusal. No stream should have that event. */
		if (event.published && !heap_attisnull(scan->tuple, LOG_REFUSAL, scan->desc))
			continue;
		event.has_failed = source->delivery_position == source->behind;
		MemoryContextReset(source->row_memory);
		MemoryContextSwitchTo(source->row_memory);
		payload = outbox_log_scan_head(scan, scan->tuple, &event.log);
		event.payload_size = (int64) toast_raw_datum_size(payload) - VARHDRSZ;
		outbox_held_head_to_utf8(row);
		row->payload = "";
		row->payload_len = 0;
		if (source->envelope->mode == OUTBOX_ENVELOPE_STRUCTURED && (row->payload_kind != PAYLOAD_JSONB || row->content_type != NULL))
			outbox_log_scan_payload(row, payload);
		visit(&event, arg);
	}
	more = source->merge.at != NULL;
	MemoryContextSwitchTo(caller);
	rest(base);
	return more;
}

/* Nothing before this position is wanted. The caller must notice by itself if retention removes what it wants. */
void
outbox_replay_log_skip(OutboxReplaySource *base, int64 position)
{
	LogSource  *source = (LogSource *) base;

	source->only_counts = true;
	if (position - source->behind < WORTH_A_LEAP)
		return;
	rest(base);
	source->behind = position - 1;
}

void
outbox_replay_log_limit(OutboxReplaySource *base, int64 position)
{
	((LogSource *) base)->limit = position;
}

static void
close_source(OutboxReplaySource *base)
{
	rest(base);
	MemoryContextDelete(((LogSource *) base)->memory);
}

/* The events behind a position. Outside of a transaction. */
OutboxReplaySource *
outbox_replay_log_open(const OutboxReplayJob *job, OutboxDatabase *database, const OutboxEnvelope *envelope, int64 behind)
{
	MemoryContext memory = AllocSetContextCreate(TopMemoryContext, "outbox replay source", ALLOCSET_DEFAULT_SIZES);
	MemoryContext caller = MemoryContextSwitchTo(memory);
	LogSource  *source = palloc0(sizeof(LogSource));

	source->base.next = next;
	source->base.rest = rest;
	source->base.close = close_source;
	source->memory = memory;
	source->row_memory = AllocSetContextCreate(memory, "outbox replay row", ALLOCSET_DEFAULT_SIZES);
	source->database = database;
	source->batch_id = job->batch_id;
	source->checked_moves = -1;
	source->keeps_order = outbox_replay_is_log(job);
	if (passed.at == 0)
		passed = job->passed;
	source->began_at = passed.at;
	source->envelope = envelope;
	outbox_replay_filter_of(job, &source->filter);
	source->filtered = job->subject != NULL || job->event_type != NULL || job->aggregate_type != NULL ||
		!TIMESTAMP_IS_NOBEGIN(job->from_time) || !TIMESTAMP_IS_NOEND(job->to_time);
	source->one_aggregate = job->aggregate_id != NULL;
	if (source->one_aggregate)
		source->agg_hash = outbox_append_hash(job->aggregate_type, job->aggregate_id);
	source->behind = Max(behind, job->from_position - 1);
	source->limit = PG_INT64_MAX;
	MemoryContextSwitchTo(caller);
	return &source->base;
}
