/*
 * deferred.c
 *	  The access method outbox_deferred (deferred.h), and when its entries are made.
 *
 * Who inserts a row puts it into the btree, then reads "claimed". Who covers the
 * tail raises "claimed", then reads the btree. So at least one of the two makes
 * the row's entry. "covered" is raised last, and a scan reads it first: covering
 * may stop anywhere, and is done again by a later insert.
 *
 * One process covers at a time, by a heavyweight lock that nobody waits for.
 */
#include "outbox.h"

#include "access/amapi.h"
#include "access/tableam.h"
#include "catalog/pg_opfamily.h"
#include "nodes/execnodes.h"
#include "utils/selfuncs.h"
#include "utils/snapmgr.h"

#include "deferred.h"

PG_FUNCTION_INFO_V1(outbox_deferred_handler);

/* Positions in a tail that is to be covered. A scan that reaches the tail reads all of its rows; covering writes to each chain of a group. */
#define FULL_TAIL 512

/* Entries on their way into an index. */
typedef struct Batch
{
	int64		highest;		/* position, of all that it has had */
	int			count;
	OutboxDeferredEntry entries[2 * FULL_TAIL];
} Batch;

static void
write_batch(Relation index, Batch *batch)
{
	outbox_deferred_add(index, batch->entries, batch->count);
	batch->count = 0;
}

static void
add_to_batch(Relation index, Batch *batch, OutboxDeferredEntry entry)
{
	batch->highest = Max(batch->highest, entry.position);
	batch->entries[batch->count++] = entry;
	if (batch->count == lengthof(batch->entries))
		write_batch(index, batch);
}

/* The entry of a row of the index's table. False: it has none, because of a NULL. */
bool
outbox_deferred_entry_of(Relation index, TupleTableSlot *row, OutboxDeferredEntry *entry)
{
	const int16 *columns = index->rd_index->indkey.values;
	bool		no_key;
	bool		no_position;

	entry->key = DatumGetInt64(slot_getattr(row, columns[DEFERRED_KEY], &no_key));
	entry->position = DatumGetInt64(slot_getattr(row, columns[DEFERRED_POSITION], &no_position));
	return !no_key && !no_position;
}

/* The same of the index's columns, as PostgreSQL hands them over. A NULL is an ERROR. */
static OutboxDeferredEntry
entry_of_values(Relation index, const Datum *values, const bool *nulls)
{
	if (nulls[DEFERRED_KEY] || nulls[DEFERRED_POSITION])
		ereport(ERROR,
				(errcode(ERRCODE_NULL_VALUE_NOT_ALLOWED),
				 errmsg("index \"%s\" takes no null values", RelationGetRelationName(index))));
	return (OutboxDeferredEntry) {DatumGetInt64(values[DEFERRED_KEY]), DatumGetInt64(values[DEFERRED_POSITION])};
}

/* Whether another index of the table is a btree of all rows by rising position. if_invalid: the answer for one that is being built or dropped. */
bool
outbox_deferred_reads_through(Relation index, Oid other, bool if_invalid)
{
	Relation	btree = index_open(other, AccessShareLock);
	bool		fits = btree->rd_index->indkey.values[0] == index->rd_index->indkey.values[DEFERRED_POSITION] &&
		btree->rd_opfamily[0] == INTEGER_BTREE_FAM_OID && btree->rd_indoption[0] == 0 &&
		RelationGetIndexPredicate(btree) == NIL && (btree->rd_index->indisvalid || if_invalid);

	index_close(btree, AccessShareLock);
	return fits;
}

/* --------------------------------------------------------------- inserting */

static bool
tail_is_full(OutboxDeferredMarks marks, int64 position)
{
	return position > marks.claimed && position - marks.claimed >= FULL_TAIL;
}

/* Makes the entries of the tail up to a position. The caller has the lock for that. */
static void
cover(OutboxDeferredRows *rows, int64 position)
{
	OutboxDeferredMarks marks = outbox_deferred_marks(rows->index);
	Batch		batch = {0};

	if (!tail_is_full(marks, position))
		return;
	marks.claimed = position;
	outbox_deferred_set_marks(rows->index, marks);
	outbox_deferred_rows_seek(rows, marks.covered + 1, marks.claimed);
	while (outbox_deferred_rows_next(rows, ForwardScanDirection))
	{
		if (outbox_deferred_rows_fetch(rows))
			add_to_batch(rows->index, &batch, rows->entry);
	}
	OUTBOX_TEST_POINT("tail-read");
	write_batch(rows->index, &batch);
	marks.covered = marks.claimed;
	outbox_deferred_set_marks(rows->index, marks);
}

static void
try_to_cover(Relation index, int64 position)
{
	OutboxDeferredRows rows;

	/* Rows of open transactions too. Opened first: who has a page lock must not lock relations. */
	outbox_deferred_rows_open(&rows, index, SnapshotAny);
	if (ConditionalLockPage(index, 0, ExclusiveLock))
	{
		cover(&rows, position);
		UnlockPage(index, 0, ExclusiveLock);
	}
	outbox_deferred_rows_close(&rows);
}

/* Tells the index of new rows that are in the table and in its btree already. Overwrites the array. */
void
outbox_deferred_insert(Relation index, OutboxDeferredEntry *entries, int count)
{
	OutboxDeferredMarks marks = outbox_deferred_marks(index);
	int64		highest = 0;
	int			late = 0;

	for (int i = 0; i < count; i++)
	{
		highest = Max(highest, entries[i].position);
		if (entries[i].position <= marks.claimed)
			entries[late++] = entries[i];
	}
	if (late > 0)
		outbox_deferred_add(index, entries, late);
	if (tail_is_full(marks, highest))
		try_to_cover(index, highest);
}

/* Whether PostgreSQL, which goes by oids, gives a row to this index before the btree: as after REINDEX CONCURRENTLY of that alone. */
static bool
precedes_btree(Relation index, Relation table)
{
	List	   *indexes = RelationGetIndexList(table);
	ListCell   *cell;
	bool		precedes = false;

	foreach(cell, indexes)
		precedes |= lfirst_oid(cell) > RelationGetRelid(index) && outbox_deferred_reads_through(index, lfirst_oid(cell), true);
	list_free(indexes);
	return precedes;
}

/* aminsert */
static bool
insert(Relation index, Datum *values, bool *nulls, ItemPointer tid, Relation table, IndexUniqueCheck check, bool unchanged, IndexInfo *info)
{
	OutboxDeferredEntry entry = entry_of_values(index, values, nulls);

	if (precedes_btree(index, table))
		outbox_deferred_add(index, &entry, 1);
	outbox_deferred_insert(index, &entry, 1);
	return false;
}

/* Whether an index is of this access method. */
bool
outbox_deferred_is(Relation index)
{
	return index->rd_indam->aminsert == insert;
}

/* ---------------------------------------------------------------- building */

/* IndexBuildCallback */
static void
build_row(Relation index, ItemPointer tid, Datum *values, bool *nulls, bool alive, void *batch)
{
	add_to_batch(index, batch, entry_of_values(index, values, nulls));
}

/* ambuild. From the table alone: the btree may be waiting to be built as well. */
static IndexBuildResult *
build(Relation table, Relation index, IndexInfo *info)
{
	IndexBuildResult *result = palloc(sizeof(IndexBuildResult));
	Batch		batch = {0};

	if (info->ii_NumIndexAttrs != DEFERRED_COLUMNS || info->ii_Expressions != NIL || info->ii_Predicate != NIL || info->ii_ExclusionOps != NULL)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("an index of access method \"outbox_deferred\" must have two plain columns, of all rows"),
				 errhint("It is made for outbox.log. Use a btree.")));
	outbox_deferred_create(index, MAIN_FORKNUM);
	result->heap_tuples = result->index_tuples = table_index_build_scan(table, index, info, false, true, build_row, &batch, NULL);
	write_batch(index, &batch);
	outbox_deferred_set_marks(index, (OutboxDeferredMarks) {batch.highest, batch.highest});
	return result;
}

/* ambuildempty */
static void
build_empty(Relation index)
{
	outbox_deferred_create(index, INIT_FORKNUM);
}

/* ---------------------------------------------------------------- the rest */

/* ambulkdelete: no entry points at a tuple. A concurrent build so finds all rows missing, and adds their entries a second time. */
static IndexBulkDeleteResult *
bulk_delete(IndexVacuumInfo *info, IndexBulkDeleteResult *stats, IndexBulkDeleteCallback callback, void *state)
{
	return stats;
}

/* amvacuumcleanup */
static IndexBulkDeleteResult *
vacuum_cleanup(IndexVacuumInfo *info, IndexBulkDeleteResult *stats)
{
	return stats;
}

/* amcostestimate */
static void
estimate_cost(PlannerInfo *root, IndexPath *path, double loops, Cost *startup, Cost *total, Selectivity *selectivity, double *correlation, double *pages)
{
	GenericCosts costs = {0};

	genericcostestimate(root, path, loops, &costs);
	*startup = costs.indexStartupCost;
	*total = costs.indexTotalCost;
	*selectivity = costs.indexSelectivity;
	*correlation = 1;			/* rows come by position, as they lie in the table */
	*pages = costs.numIndexPages;
}

/* amoptions: there are none. */
static bytea *
parse_options(Datum options, bool validate)
{
	if (validate)
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("access method \"outbox_deferred\" has no parameters")));
	return NULL;
}

/* amvalidate: its operator classes have no functions that could be wrong. */
static bool
validate_class(Oid opclass)
{
	return true;
}

/* outbox.deferred_handler(internal) */
Datum
outbox_deferred_handler(PG_FUNCTION_ARGS)
{
	IndexAmRoutine *method = makeNode(IndexAmRoutine);

	method->amstrategies = BTMaxStrategyNumber;
	method->amcanmulticol = true;
	method->amsearcharray = true;
	method->ambuild = build;
	method->ambuildempty = build_empty;
	method->aminsert = insert;
	method->ambulkdelete = bulk_delete;
	method->amvacuumcleanup = vacuum_cleanup;
	method->amcostestimate = estimate_cost;
	method->amoptions = parse_options;
	method->amvalidate = validate_class;
	method->ambeginscan = outbox_deferred_begin_scan;
	method->amrescan = outbox_deferred_rescan;
	method->amgettuple = outbox_deferred_get_tuple;
	method->amendscan = outbox_deferred_end_scan;
	PG_RETURN_POINTER(method);
}
