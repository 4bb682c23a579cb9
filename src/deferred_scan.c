/*
 * deferred_scan.c
 *	  Scans of an outbox_deferred index (deferred.h).
 *
 * A scan has a part for each key that it looks for, with the positions that the
 * key's entries tell, and a last one, the tail, for all keys. Each part is read
 * through the btree, and rows of other keys are left out. So the rows of a single
 * key come in the order of their positions, which log_merge.c relies on. A scan
 * may go backwards, but not turn round.
 */
#include "outbox.h"

#include "access/itup.h"
#include "access/relscan.h"
#include "access/table.h"
#include "access/tableam.h"
#include "lib/qunique.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "utils/array.h"
#include "utils/fmgroids.h"
#include "utils/memutils.h"

#include "deferred.h"

/* Reading on is cheaper than a new descent of the btree for so many positions. */
#define NEAR 32

/* ---------------------------------------------------------- rows by position */

static Relation
open_btree(Relation index, Relation table)
{
	List	   *indexes = RelationGetIndexList(table);
	ListCell   *cell;

	foreach(cell, indexes)
	{
		Oid			other = lfirst_oid(cell);

		if (outbox_deferred_reads_through(index, other, false))
		{
			list_free(indexes);
			return index_open(other, AccessShareLock);
		}
	}
	ereport(ERROR,
			(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
			 errmsg("index \"%s\" needs a btree on its second column", RelationGetRelationName(index)),
			 errhint("Create one on table \"%s\".", RelationGetRelationName(table))));
}

/* The caller has the table locked. Allocates in the current context. ERROR if there is no btree. */
void
outbox_deferred_rows_open(OutboxDeferredRows *rows, Relation index, Snapshot snapshot)
{
	Relation	table = table_open(index->rd_index->indrelid, NoLock);

	rows->index = index;
	rows->scan = outbox_index_begin_scan(table, open_btree(index, table), snapshot, 2);
	rows->scan->xs_want_itup = true;
	rows->slot = table_slot_create(table, NULL);
}

/* What is to be read next; both ends are included. */
void
outbox_deferred_rows_seek(OutboxDeferredRows *rows, int64 from, int64 to)
{
	ScanKeyData keys[2];

	ScanKeyInit(&keys[0], 1, BTGreaterEqualStrategyNumber, F_INT8GE, Int64GetDatum(from));
	ScanKeyInit(&keys[1], 1, BTLessEqualStrategyNumber, F_INT8LE, Int64GetDatum(to));
	index_rescan(rows->scan, keys, lengthof(keys), NULL, 0);
}

/* Goes to the btree's next entry: sets tid and position. False: there is none, and seek must come next. */
bool
outbox_deferred_rows_next(OutboxDeferredRows *rows, ScanDirection direction)
{
	bool		isnull;

	CHECK_FOR_INTERRUPTS();
	if (index_getnext_tid(rows->scan, direction) == NULL)
		return false;
	rows->tid = rows->scan->xs_heaptid;
	rows->entry.position = DatumGetInt64(index_getattr(rows->scan->xs_itup, 1, rows->scan->xs_itupdesc, &isnull));
	return true;
}

/* Reads that entry's row, and sets the key. False: the snapshot doesn't see it. */
bool
outbox_deferred_rows_fetch(OutboxDeferredRows *rows)
{
	return index_fetch_heap(rows->scan, rows->slot) && outbox_deferred_entry_of(rows->index, rows->slot, &rows->entry);
}

/* Closes and frees what open has made. */
void
outbox_deferred_rows_close(OutboxDeferredRows *rows)
{
	Relation	table = rows->scan->heapRelation;
	Relation	btree = rows->scan->indexRelation;

	ExecDropSingleTupleTableSlot(rows->slot);
	index_endscan(rows->scan);
	index_close(btree, AccessShareLock);
	table_close(table, NoLock);
}

/* -------------------------------------------------------------------- scans */

typedef struct Scan
{
	int64	   *keys;			/* falling, each once */
	int			key_count;
	int64		from;
	int64		to;
	int64		covered;		/* when it began */
	int			parts_begun;
	int			part;			/* the number of a key; key_count: the tail */
	OutboxPositions found;		/* of that key, falling */
	int64		found_taken;	/* so many are in the ranges so far */
	int64		found_passed;	/* and the btree has gone by so many */
	bool		reading;		/* rows may have more */
	OutboxDeferredRows rows;	/* opened when first needed */
} Scan;

static int
compare_falling(const void *a, const void *b)
{
	return (*(const int64 *) a < *(const int64 *) b) - (*(const int64 *) a > *(const int64 *) b);
}

/* ambeginscan */
IndexScanDesc
outbox_deferred_begin_scan(Relation index, int key_count, int order_count)
{
	IndexScanDesc desc = RelationGetIndexScan(index, key_count, order_count);
	Scan	   *scan = palloc0(sizeof(Scan));

	scan->keys = palloc(sizeof(int64));
	scan->found = (OutboxPositions) {.items = palloc(sizeof(int64)), .room = 1};
	desc->opaque = scan;
	return desc;
}

/* From "key = value" or "key = ANY (array)". */
static void
take_keys(Scan *scan, const ScanKeyData *condition)
{
	ArrayType  *array;
	ArrayIterator elements;
	Datum		value;
	bool		isnull;

	if (condition->sk_flags & SK_ISNULL)
		return;
	if (!(condition->sk_flags & SK_SEARCHARRAY))
	{
		scan->keys[scan->key_count++] = DatumGetInt64(condition->sk_argument);
		return;
	}
	array = DatumGetArrayTypeP(condition->sk_argument);
	scan->keys = repalloc(scan->keys, (ArrayGetNItems(ARR_NDIM(array), ARR_DIMS(array)) + 1) * sizeof(int64));
	elements = array_create_iterator(array, 0, NULL);
	while (array_iterate(elements, &value, &isnull))
	{
		if (!isnull)
			scan->keys[scan->key_count++] = DatumGetInt64(value);
	}
	array_free_iterator(elements);
	qsort(scan->keys, scan->key_count, sizeof(int64), compare_falling);
	scan->key_count = qunique(scan->keys, scan->key_count, sizeof(int64), compare_falling);
}

/* From "position >= value", ">" or "<=". False: the condition is left to the executor. */
static bool
take_bound(Scan *scan, const ScanKeyData *condition)
{
	if (condition->sk_attno != DEFERRED_POSITION + 1 || (condition->sk_flags & (SK_ISNULL | SK_SEARCHARRAY)))
		return false;
	if (condition->sk_strategy == BTGreaterEqualStrategyNumber)
		scan->from = Max(scan->from, DatumGetInt64(condition->sk_argument));
	else if (condition->sk_strategy == BTGreaterStrategyNumber && DatumGetInt64(condition->sk_argument) < PG_INT64_MAX)
		scan->from = Max(scan->from, DatumGetInt64(condition->sk_argument) + 1);
	else if (condition->sk_strategy == BTLessEqualStrategyNumber)
		scan->to = Min(scan->to, DatumGetInt64(condition->sk_argument));
	else
		return false;
	return true;
}

/* amrescan. Conditions come in the order of their columns. */
void
outbox_deferred_rescan(IndexScanDesc desc, ScanKey keys, int key_count, ScanKey orders, int order_count)
{
	Scan	   *scan = desc->opaque;

	if (keys != NULL && key_count > 0)
		memmove(desc->keyData, keys, key_count * sizeof(ScanKeyData));
	if (key_count == 0 || desc->keyData[0].sk_attno != DEFERRED_KEY + 1 || desc->keyData[0].sk_strategy != BTEqualStrategyNumber)
		elog(ERROR, "index \"%s\" is scanned without a key", RelationGetRelationName(desc->indexRelation));
	*scan = (Scan) {.keys = scan->keys, .found = scan->found, .rows = scan->rows, .from = PG_INT64_MIN, .to = PG_INT64_MAX};
	scan->found.count = 0;
	take_keys(scan, &desc->keyData[0]);
	desc->xs_recheck = false;
	for (int i = 1; i < key_count; i++)
		desc->xs_recheck |= !take_bound(scan, &desc->keyData[i]);
	scan->covered = outbox_deferred_marks(desc->indexRelation).covered;
	pgstat_count_index_scan(desc->indexRelation);
}

/* One of the positions found, counted in the direction of the scan. */
static int64
found_at(const Scan *scan, int64 number, bool forward)
{
	return scan->found.items[forward ? scan->found.count - 1 - number : number];
}

/* Takes the next one, and those that follow it closely. */
static OutboxRange
take_found(Scan *scan, bool forward)
{
	int64		first = found_at(scan, scan->found_taken, forward);
	OutboxRange range = {first, first};

	for (; scan->found_taken < scan->found.count; scan->found_taken++)
	{
		int64		position = found_at(scan, scan->found_taken, forward);

		if ((uint64) (forward ? position - range.hi : range.lo - position) > NEAR)
			break;
		range = (OutboxRange) {Min(range.lo, position), Max(range.hi, position)};
	}
	return range;
}

/* The positions to read next. False: the scan is at its end. */
static bool
next_range(Scan *scan, Relation index, bool forward, OutboxRange *range)
{
	while (scan->found_taken == scan->found.count)
	{
		if (scan->parts_begun > scan->key_count)
			return false;
		scan->part = forward ? scan->parts_begun : scan->key_count - scan->parts_begun;
		scan->parts_begun++;
		scan->found_passed = scan->found_taken = scan->found.count = 0;
		if (scan->part < scan->key_count)
		{
			outbox_deferred_find(index, scan->keys[scan->part], scan->from, Min(scan->to, scan->covered), &scan->found);
			qsort(scan->found.items, scan->found.count, sizeof(int64), compare_falling);
		}
		else if (scan->to > scan->covered)
		{
			*range = (OutboxRange) {Max(scan->from, scan->covered + 1), scan->to};
			return true;
		}
	}
	*range = take_found(scan, forward);
	return true;
}

/* Whether the position that the btree has come to is among those found. The range ends with one of them. */
static bool
is_found(Scan *scan, bool forward)
{
	int64		position = scan->rows.entry.position;

	for (;; scan->found_passed++)
	{
		int64		found = found_at(scan, scan->found_passed, forward);

		if (forward ? found >= position : found <= position)
			return found == position;
	}
}

/* Whether the row there is one that the current part is to return. */
static bool
is_of_part(Scan *scan, bool forward)
{
	OutboxDeferredRows *rows = &scan->rows;

	if (scan->part < scan->key_count)
		return is_found(scan, forward) && outbox_deferred_rows_fetch(rows) && rows->entry.key == scan->keys[scan->part];
	return outbox_deferred_rows_fetch(rows) && bsearch(&rows->entry.key, scan->keys, scan->key_count, sizeof(int64), compare_falling) != NULL;
}

static bool
next_row(IndexScanDesc desc, ScanDirection direction)
{
	Scan	   *scan = desc->opaque;
	OutboxRange range;

	for (;;)
	{
		while (scan->reading && outbox_deferred_rows_next(&scan->rows, direction))
		{
			if (is_of_part(scan, ScanDirectionIsForward(direction)))
				return true;
		}
		scan->reading = next_range(scan, desc->indexRelation, ScanDirectionIsForward(direction), &range);
		if (!scan->reading)
			return false;
		if (scan->rows.scan == NULL)
			outbox_deferred_rows_open(&scan->rows, desc->indexRelation, desc->xs_snapshot);
		outbox_deferred_rows_seek(&scan->rows, range.lo, range.hi);
	}
}

/* amgettuple */
bool
outbox_deferred_get_tuple(IndexScanDesc desc, ScanDirection direction)
{
	Scan	   *scan = desc->opaque;
	MemoryContext caller = MemoryContextSwitchTo(GetMemoryChunkContext(scan));
	bool		found = next_row(desc, direction);

	MemoryContextSwitchTo(caller);
	desc->xs_heaptid = scan->rows.tid;
	return found;
}

/* amendscan */
void
outbox_deferred_end_scan(IndexScanDesc desc)
{
	Scan	   *scan = desc->opaque;

	if (scan->rows.scan != NULL)
		outbox_deferred_rows_close(&scan->rows);
	pfree(scan->keys);
	pfree(scan->found.items);
	pfree(scan);
}
