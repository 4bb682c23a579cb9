/*
 * writer.c
 *	  Inserts rows into our own append-only tables without a plan.
 *
 * Constraints and indexes are kept; privileges are not looked at: who may reach
 * our tables is decided by EXECUTE on the functions that lead here. A table that
 * got triggers or row security is refused, because they would be bypassed.
 * The exception is the trigger of pg_repack, see repack.c.
 *
 * To set up the executor costs a single row as much as an index does. So it is
 * there only for what needs it: a CHECK, an error, an index that isn't simple.
 *
 * Rows are collected and written together, as COPY does: one WAL record for all
 * that go onto a page.
 */
#include "postgres.h"

#include "access/genam.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/toast_compression.h"
#include "access/toast_internals.h"
#include "access/xact.h"
#include "catalog/index.h"
#include "catalog/pg_am.h"
#include "commands/trigger.h"
#include "executor/executor.h"
#include "executor/tuptable.h"

#include "log/repack.h"
#include "log/writer.h"
#include "runtime/compat.h"

/* Bytes of a value. Below that little is won by compressing it. */
#define COMPRESS_FROM 200

/* Rows that are this large together are written. */
#define MAX_BYTES (64 * 1024)

/* Our own are for what others insert or remove, see standing.c. Notes pg_repack's. */
static bool
has_triggers(OutboxWriter *writer)
{
	TriggerDesc *triggers = writer->relation->trigdesc;

	for (int i = 0; triggers != NULL && i < triggers->numtriggers; i++)
	{
		const char *name = triggers->triggers[i].tgname;

		if (strcmp(name, "outbox_loaded") == 0 || strcmp(name, "outbox_replicated") == 0 || strcmp(name, "outbox_removed") == 0 ||
			strcmp(name, "outbox_kept") == 0)
			continue;
		/* From here on an invalidation may free the relation's own. */
		triggers = CopyTriggerDesc(triggers);
		if (!outbox_repack_is_trigger(&triggers->triggers[i]))
			return true;
		writer->repack = &triggers->triggers[i];
	}
	return false;
}

static void
check_plain(OutboxWriter *writer)
{
	Relation relation = writer->relation;

	if (has_triggers(writer) || relation->rd_rel->relrowsecurity)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("table \"%s\" has triggers or row-level security", RelationGetRelationName(relation)),
				 errdetail("Events are inserted directly, so neither would take effect."),
				 errhint("Remove them from the tables of schema \"outbox\".")));
}

/* Sets the executor up, if it isn't yet. */
static void
need_executor(OutboxWriter *writer)
{
	MemoryContext caller;

	if (writer->estate != NULL)
		return;
	caller = MemoryContextSwitchTo(writer->context);
	writer->estate = CreateExecutorState();
	/* All that InitResultRelInfo() would add is a copy of the triggers. */
	writer->result = makeNode(ResultRelInfo);
	writer->result->ri_RelationDesc = writer->relation;
	MemoryContextSwitchTo(caller);
}

/* Of plain columns and all rows, checked at once, and of a kind that wants to know no more than that. */
static bool
is_simple(Relation index)
{
	Form_pg_index form = index->rd_index;

	return (index->rd_rel->relam == BTREE_AM_OID || index->rd_rel->relam == BRIN_AM_OID) && form->indisready &&
		form->indimmediate && !form->indisexclusion && heap_attisnull(index->rd_indextuple, Anum_pg_index_indexprs, NULL) &&
		heap_attisnull(index->rd_indextuple, Anum_pg_index_indpred, NULL);
}

static void
add_simple_index(OutboxWriter *writer, Relation index)
{
	IndexInfo  *info = makeNode(IndexInfo);

	info->ii_Context = writer->context;
	writer->simple[writer->simple_count] = index;
	writer->simple_info[writer->simple_count++] = info;
}

/* As ExecOpenIndices() does for each. room: for so many at most. */
static void
add_executor_index(OutboxWriter *writer, Relation index, int room)
{
	ResultRelInfo *result;

	need_executor(writer);
	result = writer->result;
	if (result->ri_NumIndices == 0)
	{
		result->ri_IndexRelationDescs = palloc(sizeof(Relation) * room);
		result->ri_IndexRelationInfo = palloc(sizeof(IndexInfo *) * room);
	}
	result->ri_IndexRelationDescs[result->ri_NumIndices] = index;
	result->ri_IndexRelationInfo[result->ri_NumIndices++] = BuildIndexInfo(index);
}

static void
open_indexes(OutboxWriter *writer, Oid except)
{
	List	   *indexes = RelationGetIndexList(writer->relation);
	ListCell   *cell;

	foreach(cell, indexes)
	{
		Relation	index;

		if (lfirst_oid(cell) == except)
			continue;
		index = index_open(lfirst_oid(cell), RowExclusiveLock);
		if (writer->simple_count < OUTBOX_WRITER_SIMPLE && is_simple(index))
			add_simple_index(writer, index);
		else
			add_executor_index(writer, index, list_length(indexes));
	}
	list_free(indexes);
}

/*
 * Opens a table for inserts in the current transaction; everything is palloc'd in the current context. No row will
 * belong into except_index, a partial one (or InvalidOid): that one is left alone.
 */
void
outbox_writer_open(OutboxWriter *writer, Oid relid, Oid except_index)
{
	memset(writer, 0, offsetof(OutboxWriter, slots));
	writer->context = CurrentMemoryContext;
	writer->relation = table_open(relid, RowExclusiveLock);
	check_plain(writer);
	open_indexes(writer, except_index);
}

/*
 * A value that isn't toasted, as it is best stored in a column, where that has lz4. PostgreSQL compresses only what makes a
 * row of more than 2 kB; JSON of a quarter of a kilobyte is a fifth shorter already, of one a third, in the table and in
 * the WAL, for a microsecond.
 */
Datum
outbox_writer_compress(const OutboxWriter *writer, int column, Datum value)
{
	Form_pg_attribute attribute = TupleDescAttr(RelationGetDescr(writer->relation), column - 1);
	Datum		compressed = (Datum) 0;

	if (VARSIZE_ANY_EXHDR(DatumGetPointer(value)) >= COMPRESS_FROM && attribute->attcompression == TOAST_LZ4_COMPRESSION &&
		attribute->attstorage == TYPSTORAGE_EXTENDED)
		compressed = toast_compress_datum(value, TOAST_LZ4_COMPRESSION);
	return compressed != (Datum) 0 ? compressed : value;
}

/* An empty slot; they are made as they are needed and used again after each flush. */
static TupleTableSlot *
next_slot(OutboxWriter *writer)
{
	if (writer->row_count == writer->slot_count)
	{
		MemoryContext caller = MemoryContextSwitchTo(writer->context);

		writer->slots[writer->slot_count++] = table_slot_create(writer->relation, NULL);
		MemoryContextSwitchTo(caller);
	}
	return writer->slots[writer->row_count];
}

/*
 * The table is of another version than this library. What a later one has more
 * stays NULL; what an earlier one lacks must be.
 */
static int
fit_columns(OutboxWriter *writer, TupleTableSlot *slot, const bool *nulls, int count)
{
	int			columns = RelationGetDescr(writer->relation)->natts;

	for (int i = columns; i < count; i++)
	{
		if (!nulls[i])
			ereport(ERROR,
					(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
					 errmsg("table \"%s\" is of an earlier version of outbox than the library", RelationGetRelationName(writer->relation)),
					 errhint("Run ALTER EXTENSION outbox UPDATE.")));
	}
	for (int i = count; i < columns; i++)
		slot->tts_isnull[i] = true;
	return Min(columns, count);
}

/* False: the row keeps all constraints of its table. */
static bool
may_be_refused(TupleTableSlot *slot)
{
	TupleDesc	desc = slot->tts_tupleDescriptor;

	for (int i = 0; i < desc->natts; i++)
	{
		if (slot->tts_isnull[i] && TupleDescAttr(desc, i)->attnotnull)
			return true;
	}
	return desc->constr != NULL && desc->constr->num_check > 0;
}

/*
 * Takes one row, which is copied; values and nulls have count entries, one for
 * every column. Nobody sees it, this transaction neither, before the flush.
 */
void
outbox_writer_insert(OutboxWriter *writer, const Datum *values, const bool *nulls, int count)
{
	TupleTableSlot *slot = next_slot(writer);
	HeapTuple	tuple;

	if (unlikely(count != RelationGetDescr(writer->relation)->natts))
		count = fit_columns(writer, slot, nulls, count);
	memcpy(slot->tts_values, values, count * sizeof(Datum));
	memcpy(slot->tts_isnull, nulls, count * sizeof(bool));
	ExecStoreVirtualTuple(slot);
	if (!writer->skips_checks && may_be_refused(slot))
	{
		need_executor(writer);
		ExecConstraints(writer->result, slot, writer->estate);
	}
	ExecMaterializeSlot(slot);
	tuple = ExecFetchSlotHeapTuple(slot, false, NULL);
	writer->row_count++;
	writer->row_bytes += tuple->t_len;
	if (writer->row_count == OUTBOX_WRITER_ROWS || writer->row_bytes >= MAX_BYTES)
		outbox_writer_flush(writer);
}

/* Of a written row, into all indexes. */
static void
insert_entries(OutboxWriter *writer, TupleTableSlot *slot)
{
	for (int i = 0; i < writer->simple_count; i++)
	{
		Relation	index = writer->simple[i];
		Datum		values[INDEX_MAX_KEYS];
		bool		nulls[INDEX_MAX_KEYS];

		for (int column = 0; column < index->rd_index->indnatts; column++)
			values[column] = slot_getattr(slot, index->rd_index->indkey.values[column], &nulls[column]);
		(void) index_insert(index, values, nulls, &slot->tts_tid, writer->relation,
							index->rd_index->indisunique ? UNIQUE_CHECK_YES : UNIQUE_CHECK_NO, false, writer->simple_info[i]);
	}
	if (writer->estate != NULL)
	{
		outbox_insert_index_tuples(writer->result, slot, writer->estate);
		ResetPerTupleExprContext(writer->estate);
	}
}

/* Writes the rows taken so far, in their order. */
void
outbox_writer_flush(OutboxWriter *writer)
{
	if (writer->row_count == 1)
		table_tuple_insert(writer->relation, writer->slots[0], GetCurrentCommandId(true), 0, NULL);
	else if (writer->row_count > 1)
		table_multi_insert(writer->relation, writer->slots, writer->row_count, GetCurrentCommandId(true), 0, NULL);
	for (int i = 0; i < writer->row_count; i++)
	{
		insert_entries(writer, writer->slots[i]);
		if (unlikely(writer->repack != NULL))
			outbox_repack_note_row(writer->relation, writer->repack, writer->slots[i]);
		if (writer->written != NULL)
			writer->written(writer->written_arg, ExecFetchSlotHeapTuple(writer->slots[i], false, NULL));
		ExecClearTuple(writer->slots[i]);
	}
	writer->row_count = 0;
	writer->row_bytes = 0;
}

static void
close_indexes(Relation *indexes, IndexInfo **infos, int count)
{
	for (int i = 0; i < count; i++)
	{
		outbox_index_insert_cleanup(indexes[i], infos[i]);
		index_close(indexes[i], NoLock);
	}
}

/* Flushes, and closes what open opened; the locks are kept to the end of the transaction. */
void
outbox_writer_close(OutboxWriter *writer)
{
	outbox_writer_flush(writer);
	for (int i = 0; i < writer->slot_count; i++)
		ExecDropSingleTupleTableSlot(writer->slots[i]);
	close_indexes(writer->simple, writer->simple_info, writer->simple_count);
	if (writer->estate != NULL)
	{
		close_indexes(writer->result->ri_IndexRelationDescs, writer->result->ri_IndexRelationInfo, writer->result->ri_NumIndices);
		FreeExecutorState(writer->estate);
	}
	table_close(writer->relation, NoLock);
}
