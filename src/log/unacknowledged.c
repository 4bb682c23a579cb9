/*
 * unacknowledged.c
 *	  Finds events of which nothing is on record: no acknowledgement, and no row in
 *	  outbox.delivery.
 *
 * A child's index on positions is compared with its own ledger twin, so that the
 * acknowledgement of another event with the same position doesn't count. Only
 * rows without a bit are fetched, and long runs of bits are skipped: the cost
 * follows the size of the ledger rather than that of the log.
 */
#include "log/unacknowledged.h"

#include "access/genam.h"
#include "access/relscan.h"
#include "access/table.h"
#include "access/tableam.h"
#include "miscadmin.h"
#include "storage/lmgr.h"
#include "utils/fmgroids.h"
#include "utils/snapmgr.h"

#include "log/ledger_lookup.h"
#include "log/log.h"
#include "log/ring.h"
#include "runtime/compat.h"
#include "runtime/extension.h"
#include "schedule/slots.h"
#include "schedule/tracker.h"

/* Reading on is cheaper than a new descent of the index for so many positions. */
#define WORTH_A_JUMP 64

#define NO_POSITION PG_INT64_MAX

/* ------------------------------------------------------------ index entries */

typedef struct Cursor
{
	Relation log;
	Relation index;
	IndexScanDesc scan;
	int64 position; /* of the current entry, whose row may be dead; NO_POSITION at the end */
} Cursor;

static void
cursor_next(Cursor *cursor)
{
	bool isnull;

	cursor->position = NO_POSITION;
	if (index_getnext_tid(cursor->scan, ForwardScanDirection) != NULL)
		cursor->position = DatumGetInt64(index_getattr(cursor->scan->xs_itup, 1, cursor->scan->xs_itupdesc, &isnull));
}

static void
cursor_seek(Cursor *cursor, int64 after)
{
	ScanKeyData key;

	ScanKeyInit(&key, 1, BTGreaterStrategyNumber, F_INT8GT, Int64GetDatum(after));
	index_rescan(cursor->scan, &key, 1, NULL, 0);
	cursor_next(cursor);
}

static void
cursor_open(Cursor *cursor, int child, int64 after)
{
	cursor->log = table_open(outbox_database_catalog(false)->log[child], AccessShareLock);
	cursor->index = outbox_index_open(outbox_database_catalog(false)->log_position[child]);
	cursor->scan = outbox_index_begin_scan(cursor->log, cursor->index, GetActiveSnapshot(), 1);
	cursor->scan->xs_want_itup = true;
	cursor_seek(cursor, after);
}

static void
cursor_close(Cursor *cursor)
{
	index_endscan(cursor->scan);
	index_close(cursor->index, AccessShareLock);
	table_close(cursor->log, AccessShareLock);
}

/* --------------------------------------------------------------- one child */

static bool
has_delivery(int64 position)
{
	Relation delivery = table_open(outbox_database_catalog(false)->delivery, AccessShareLock);
	ScanKeyData key;
	SysScanDesc scan;
	bool found;

	ScanKeyInit(&key, DELIVERY_POSITION, BTEqualStrategyNumber, F_INT8EQ, Int64GetDatum(position));
	scan = systable_beginscan(delivery, outbox_database_catalog(false)->delivery_position, true, GetActiveSnapshot(), 1, &key);
	found = systable_getnext(scan) != NULL;
	systable_endscan(scan);
	table_close(delivery, AccessShareLock);
	return found;
}

/* The cursor stands on an entry without a bit in the ledger. */
static void
consider(OutboxSearch *search, const Cursor *cursor, TupleTableSlot *row)
{
	bool isnull;
	uint64 hash;

	if (!index_fetch_heap(cursor->scan, row))
		return;
	hash = outbox_log_hash(DatumGetInt64(slot_getattr(row, LOG_AGG_KEY, &isnull)));
	if ((search->slots >> outbox_slots_of(hash) & 1) == 0 || has_delivery(cursor->position))
		return;
	if (search->positions == NULL)
	{
		search->positions = palloc(sizeof(Datum) * search->max);
		search->hashes = palloc(sizeof(Datum) * search->max);
	}
	search->positions[search->count] = Int64GetDatum(cursor->position);
	search->hashes[search->count++] = Int64GetDatum((int64) hash);
}

/* Moves the cursor past the run of acknowledged positions that it stands in, as far as the bucket goes. */
static void
skip_acknowledged(Cursor *cursor, OutboxLedgerBucket *ledger)
{
	int64 end_of_bucket = cursor->position | (OUTBOX_BUCKET_SIZE - 1);
	int64 last = cursor->position;

	while (last < end_of_bucket && outbox_ledger_settled_at(ledger, last + 1) != DT_NOEND)
		last++;
	if (last - cursor->position > WORTH_A_JUMP)
		cursor_seek(cursor, last);
	while (cursor->position <= last && cursor->position != NO_POSITION)
		cursor_next(cursor);
}

void
outbox_unacknowledged_in_child(OutboxSearch *search, int child)
{
	OutboxLedgerBucket *ledger = outbox_ledger_bucket_create(CurrentMemoryContext);
	TupleTableSlot *row;
	Cursor cursor;

	outbox_ledger_bucket_restrict(ledger, child);
	cursor_open(&cursor, child, search->after);
	row = table_slot_create(cursor.log, NULL);
	while (cursor.position != NO_POSITION && cursor.position <= search->up_to && search->count < search->max)
	{
		CHECK_FOR_INTERRUPTS();
		if (outbox_ledger_settled_at(ledger, cursor.position) != DT_NOEND)
			skip_acknowledged(&cursor, ledger);
		else
		{
			consider(search, &cursor, row);
			cursor_next(&cursor);
		}
	}
	ExecDropSingleTupleTableSlot(row);
	cursor_close(&cursor);
	pfree(ledger);
}

/* ------------------------------------------------------------ all children */

static void
unlock_tables(const Oid *tables, int count)
{
	for (int i = 0; i < count; i++)
		UnlockRelationOid(tables[i], AccessShareLock);
}

/* Locks the tables that a search of these children reads, all or none. Returns their number, or -1. */
static int
lock_tables(uint32 children, Oid *tables)
{
	const OutboxCatalog *catalog = outbox_database_catalog(false);
	int count = 0;

	tables[count++] = catalog->delivery;
	for (int child = 0; child < OUTBOX_CHILDREN; child++)
	{
		if ((children & 1U << child) == 0)
			continue;
		tables[count++] = catalog->log[child];
		tables[count++] = catalog->ledger[child];
	}
	for (int i = 0; i < count; i++)
	{
		if (!ConditionalLockRelationOid(tables[i], AccessShareLock))
		{
			unlock_tables(tables, i);
			return -1;
		}
	}
	return count;
}

/* The window begins with the first event, so that a jump of the sequence costs no steps. */
static void
narrow_to_window(OutboxSearch *search, uint32 children)
{
	int64 first = NO_POSITION;

	for (int child = 0; child < OUTBOX_CHILDREN; child++)
	{
		Cursor cursor;

		if ((children & 1U << child) == 0)
			continue;
		cursor_open(&cursor, child, search->after);
		first = Min(first, cursor.position);
		cursor_close(&cursor);
	}
	if (first < search->up_to - OUTBOX_SEARCH_WINDOW)
		search->up_to = first + OUTBOX_SEARCH_WINDOW - 1;
}

bool
outbox_unacknowledged_step(OutboxSearch *search, OutboxDatabase *database)
{
	uint32 children = (1U << OUTBOX_CHILDREN) - 1;
	Oid tables[1 + 2 * OUTBOX_CHILDREN];
	int locked;

	/* Ranges that end below the search are left out, or its locks would get in the cleaner's way. */
	if (database != NULL)
		children = (children & ~outbox_ring_used(database)) | outbox_ring_reaching(database, children, search->after + 1);
	locked = lock_tables(children, tables);
	if (locked < 0)
		return false;
	PushActiveSnapshot(GetLatestSnapshot());
	if (search->up_to - search->after > OUTBOX_SEARCH_WINDOW)
		narrow_to_window(search, children);
	for (int child = 0; child < OUTBOX_CHILDREN; child++)
	{
		if ((children & 1U << child) != 0)
			outbox_unacknowledged_in_child(search, child);
	}
	PopActiveSnapshot();
	unlock_tables(tables, locked);
	return true;
}
