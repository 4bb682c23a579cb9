/*
 * writer.c
 *	  Inserts rows into our own append-only tables without a plan.
 *
 * Constraints and indexes are kept; privileges are not looked at: who may reach
 * our tables is decided by EXECUTE on the functions that lead here. A table that
 * got triggers or row security is refused, because they would be bypassed.
 * The exception is the trigger of pg_repack, see repack.c.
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

PG_FUNCTION_INFO_V1(outbox_is_current_xid);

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

/* Opens a table for inserts in the current transaction; everything is palloc'd in the current context. */
void
outbox_writer_open(OutboxWriter *writer, Oid relid)
{
	memset(writer, 0, offsetof(OutboxWriter, slots));
	writer->context = CurrentMemoryContext;
	writer->relation = table_open(relid, RowExclusiveLock);
	if (has_triggers(writer) || writer->relation->rd_rel->relrowsecurity)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("table \"%s\" has triggers or row-level security", RelationGetRelationName(writer->relation)),
				 errdetail("Events are inserted directly, so neither would take effect."),
				 errhint("Remove them from the tables of schema \"outbox\".")));
	writer->estate = CreateExecutorState();
	/* All that InitResultRelInfo() would add is a copy of the triggers. */
	writer->result = makeNode(ResultRelInfo);
	writer->result->ri_RelationDesc = writer->relation;
	ExecOpenIndices(writer->result, false);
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
 * The row has another number of columns than the table, as the one that marks a copy has.
 * What the table has more stays NULL; what it lacks must be.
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
	if (!writer->skips_constraints && RelationGetDescr(writer->relation)->constr != NULL)
		ExecConstraints(writer->result, slot, writer->estate);
	ExecMaterializeSlot(slot);
	tuple = ExecFetchSlotHeapTuple(slot, false, NULL);
	writer->row_count++;
	writer->row_bytes += tuple->t_len;
	if (writer->row_count == OUTBOX_WRITER_ROWS || writer->row_bytes >= MAX_BYTES)
		outbox_writer_flush(writer);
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
		outbox_insert_index_tuples(writer->result, writer->slots[i], writer->estate);
		ResetPerTupleExprContext(writer->estate);
		if (unlikely(writer->repack != NULL))
			outbox_repack_note_row(writer->relation, writer->repack, writer->slots[i]);
		if (writer->written != NULL)
			writer->written(writer->written_arg, ExecFetchSlotHeapTuple(writer->slots[i], false, NULL));
		ExecClearTuple(writer->slots[i]);
	}
	writer->row_count = 0;
	writer->row_bytes = 0;
}

/* Flushes, and closes what open opened; the locks are kept to the end of the transaction. */
void
outbox_writer_close(OutboxWriter *writer)
{
	outbox_writer_flush(writer);
	for (int i = 0; i < writer->slot_count; i++)
		ExecDropSingleTupleTableSlot(writer->slots[i]);
	/* ExecCloseIndices() would release the locks, and the next event would pay for taking them again. */
	for (int i = 0; i < writer->result->ri_NumIndices; i++)
	{
		outbox_index_insert_cleanup(writer->result->ri_IndexRelationDescs[i], writer->result->ri_IndexRelationInfo[i]);
		index_close(writer->result->ri_IndexRelationDescs[i], NoLock);
	}
	FreeExecutorState(writer->estate);
	table_close(writer->relation, NoLock);
}

/* outbox.is_current_xid(xid) RETURNS boolean, which tells by its xmin whether this transaction has written a row. */
Datum
outbox_is_current_xid(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(TransactionIdIsCurrentTransactionId(PG_GETARG_TRANSACTIONID(0)));
}
