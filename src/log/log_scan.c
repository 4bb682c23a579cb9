/*
 * log_scan.c
 *	  Index scans over one child of the log, and events from its rows.
 *
 * Plain index scans under the active snapshot instead of SQL: there is no
 * plan to go wrong, a scan can stop at any row, and a payload is detoasted
 * only for an event that is going to be held.
 */
#include "postgres.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "utils/builtins.h"
#include "utils/uuid.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"

#include "log/log.h"
#include "log/log_scan.h"
#include "log/ring.h"

/* The columns of the log, from the first scan on. */
static TupleDesc known_desc = NULL;

static void
begin(OutboxLogScan *scan, const ScanKeyData *keys, int key_count)
{
	ScanKeyData own_keys[OUTBOX_SCAN_KEYS];

	/* The scan turns the keys' columns into its index's. */
	memcpy(own_keys, keys, sizeof(ScanKeyData) * key_count);
	scan->scan = systable_beginscan_ordered(scan->log, scan->index, GetActiveSnapshot(), key_count, own_keys);
	outbox_log_scan_next(scan);
}

/* Stands on the first row afterwards. Keys name columns of the log. */
void
outbox_log_scan_open(OutboxLogScan *scan, int home, Oid index, const ScanKeyData *keys, int key_count, ScanDirection direction)
{
	scan->home = home;
	scan->direction = direction;
	scan->log = table_open(outbox_database_catalog(false)->log[outbox_home_child(home)], AccessShareLock);
	scan->index = outbox_index_open(index);
	scan->desc = RelationGetDescr(scan->log);
	if (known_desc == NULL)
	{
		MemoryContext caller = MemoryContextSwitchTo(TopMemoryContext);

		known_desc = CreateTupleDescCopy(scan->desc);
		MemoryContextSwitchTo(caller);
	}
	begin(scan, keys, key_count);
}

/*
 * A scan that stands on the copy of a row, and can't move; it needs no transaction and
 * no close. Leaves garbage in the current context. False: an event can't be made like that now.
 */
bool
outbox_log_scan_copy(OutboxLogScan *scan, OutboxRowCopy *copy)
{
	if (known_desc == NULL || outbox_held_needs_transaction())
		return false;
	*scan = (OutboxLogScan) {.home = copy->home, .desc = known_desc, .tuple = palloc(sizeof(HeapTupleData))};
	*scan->tuple = (HeapTupleData) {.t_len = copy->length, .t_data = (HeapTupleHeader) copy->data};
	return true;
}

/* The same once more with other keys. */
void
outbox_log_scan_again(OutboxLogScan *scan, const ScanKeyData *keys, int key_count)
{
	systable_endscan_ordered(scan->scan);
	begin(scan, keys, key_count);
}

void
outbox_log_scan_next(OutboxLogScan *scan)
{
	scan->tuple = systable_getnext_ordered(scan->scan, scan->direction);
}

void
outbox_log_scan_close(OutboxLogScan *scan)
{
	systable_endscan_ordered(scan->scan);
	index_close(scan->index, AccessShareLock);
	table_close(scan->log, AccessShareLock);
}

int64
outbox_log_scan_int64(const OutboxLogScan *scan, HeapTuple tuple, int column, int64 if_null)
{
	bool		isnull;
	Datum		value = heap_getattr(tuple, column, scan->desc, &isnull);

	return isnull ? if_null : DatumGetInt64(value);
}

/* Where the scan stands; PG_INT64_MAX at its end. */
int64
outbox_log_scan_position(const OutboxLogScan *scan)
{
	return scan->tuple == NULL ? PG_INT64_MAX : outbox_log_scan_int64(scan, scan->tuple, LOG_POSITION, 0);
}

/* Of the row on which the scan stands. A row that was written by hand may have any. */
int
outbox_log_scan_priority(const OutboxLogScan *scan)
{
	bool isnull;
	int priority = DatumGetInt16(heap_getattr(scan->tuple, LOG_PRIORITY, scan->desc, &isnull));

	return Max(Min(priority, OUTBOX_MAX_PRIORITY), OUTBOX_MIN_PRIORITY);
}

/* The year 10000, which RFC 3339 doesn't have; infinity is later. */
#define END_OF_TIMES INT64CONST(252455616000000000)

static char *
text_of(const Datum *values, const bool *nulls, int column)
{
	return nulls[column - 1] ? NULL : TextDatumGetCString(values[column - 1]);
}

/* Takes a row apart, all but its payload, which is returned as it is stored. Strings go to the current memory context, in the server's encoding. */
Datum
outbox_log_scan_head(const OutboxLogScan *scan, HeapTuple tuple, OutboxLogRow *row)
{
	/* The tables of a newer version may have more columns than we know. */
	Datum		values[MaxHeapAttributeNumber];
	bool		nulls[MaxHeapAttributeNumber];
	OutboxRow  *event = &row->row;

	heap_deform_tuple(tuple, scan->desc, values, nulls);
	if (nulls[LOG_EVENT_ID - 1] || nulls[LOG_AGGREGATE_TYPE - 1] || nulls[LOG_AGGREGATE_ID - 1] || nulls[LOG_EVENT_TYPE - 1] || nulls[LOG_PAYLOAD - 1])
		ereport(ERROR,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("a required column of table outbox.log is null"),
				 errdetail("The row has position %lld.", (long long) DatumGetInt64(values[LOG_POSITION - 1])),
				 errhint("Do not remove constraints from the extension's tables.")));
	row->home = scan->home;
	row->agg_hash = outbox_log_hash(DatumGetInt64(values[LOG_AGG_KEY - 1]));
	row->created_at = DatumGetTimestampTz(values[LOG_CREATED_AT - 1]);
	row->not_before = nulls[LOG_NOT_BEFORE - 1] ? 0 : DatumGetTimestampTz(values[LOG_NOT_BEFORE - 1]);
	row->priority = DatumGetInt16(values[LOG_PRIORITY - 1]);
	event->position = DatumGetInt64(values[LOG_POSITION - 1]);
	memcpy(event->event_id.data, DatumGetUUIDP(values[LOG_EVENT_ID - 1])->data, sizeof(event->event_id.data));
	event->created_at = outbox_unix_us(row->created_at);
	event->occurred_at = nulls[LOG_OCCURRED_AT - 1] ? event->created_at : outbox_unix_us(DatumGetTimestampTz(values[LOG_OCCURRED_AT - 1]));
	event->not_before = row->not_before == 0 || row->not_before >= END_OF_TIMES ? 0 : outbox_unix_us(row->not_before);
	event->has_version = !nulls[LOG_AGGREGATE_VERSION - 1];
	event->aggregate_version = event->has_version ? DatumGetInt64(values[LOG_AGGREGATE_VERSION - 1]) : 0;
	event->after_reset = scan->desc->natts >= LOG_AFTER_RESET && !nulls[LOG_AFTER_RESET - 1];
	event->payload_kind = DatumGetChar(values[LOG_PAYLOAD_KIND - 1]);
	event->aggregate_type = text_of(values, nulls, LOG_AGGREGATE_TYPE);
	event->aggregate_id = text_of(values, nulls, LOG_AGGREGATE_ID);
	event->event_type = text_of(values, nulls, LOG_EVENT_TYPE);
	event->subject = text_of(values, nulls, LOG_SUBJECT);
	event->content_type = text_of(values, nulls, LOG_CONTENT_TYPE);
	event->dataschema = text_of(values, nulls, LOG_DATASCHEMA);
	event->headers = text_of(values, nulls, LOG_HEADERS);
	event->payload = "";
	event->payload_len = 0;
	return values[LOG_PAYLOAD - 1];
}

/* And that, which may be a part of the tuple. */
void
outbox_log_scan_payload(OutboxRow *row, Datum payload)
{
	bytea	   *bytes = DatumGetByteaPP(payload);

	row->payload = VARDATA_ANY(bytes);
	row->payload_len = VARSIZE_ANY_EXHDR(bytes);
}

/* All of a row. */
void
outbox_log_scan_row(const OutboxLogScan *scan, HeapTuple tuple, OutboxLogRow *row)
{
	Datum		payload = outbox_log_scan_head(scan, tuple, row);

	outbox_log_scan_payload(&row->row, payload);
}

/* The in-memory event of a row; scratch is reset. */
OutboxEvent *
outbox_log_scan_event(const OutboxLogScan *scan, HeapTuple tuple, const OutboxAddress *address, MemoryContext scratch)
{
	MemoryContext caller = MemoryContextSwitchTo(scratch);
	OutboxLogRow row;
	OutboxEvent *event;
	bool is_accepted = true;
	Datum refusal = scan->desc->natts < LOG_REFUSAL ? 0 : heap_getattr(tuple, LOG_REFUSAL, scan->desc, &is_accepted);

	outbox_log_scan_row(scan, tuple, &row);
	if (is_accepted)
		event = outbox_held_build(&row, address);
	else
		event = outbox_held_broken(row.home, row.row.position, row.agg_hash, TextDatumGetCString(refusal));
	MemoryContextSwitchTo(caller);
	MemoryContextReset(scratch);
	return event;
}
