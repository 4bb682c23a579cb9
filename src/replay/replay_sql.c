/*
 * replay_sql.c
 *	  Events of a replay from any query.
 *
 * It is run once, to its end, and its result is kept in a temporary file
 * meanwhile: nobody knows what a second run would find.
 */
#include "postgres.h"

#include "access/heaptoast.h"
#include "executor/spi.h"
#include "executor/tuptable.h"
#include "catalog/pg_type.h"
#include "miscadmin.h"
#include "utils/memutils.h"
#include "utils/tuplestore.h"

#include "replay/replay_sources.h"

/* Rows that are taken from there at once, in a transaction of their own. */
#define BATCH 1000

typedef struct SqlSource
{
	OutboxReplaySource base;
	int64		last;			/* handed out */
	MemoryContext memory;		/* of the source */
	MemoryContext batch;
	OutboxRow  *rows;
	int			count;
	int			at;
	Tuplestorestate *store;		/* the query's result */
	TupleTableSlot *slot;
} SqlSource;

/* Runs the query and keeps what it finds; returns how much that is. */
static int64
keep_result(SqlSource *source, const char *query)
{
	Oid			types[1] = {INT8OID};
	Datum		values[1] = {Int64GetDatum(source->last)};
	MemoryContext caller = CurrentMemoryContext;
	Portal		portal;

	outbox_replay_begin();
	query = psprintf("SELECT * FROM (%s) r WHERE position > $1 OR $1 = 0 OR position IS NULL ORDER BY position", query);
	portal = SPI_cursor_open_with_args(NULL, query, 1, types, values, NULL, true, CURSOR_OPT_NO_SCROLL);
	MemoryContextSwitchTo(source->memory);
	source->store = tuplestore_begin_heap(false, true, work_mem);
	source->slot = MakeSingleTupleTableSlot(CreateTupleDescCopy(portal->tupDesc), &TTSOpsMinimalTuple);
	(void) outbox_row_check(portal->tupDesc);
	do
	{
		SPI_cursor_fetch(portal, true, BATCH);
		/* SPI returns in its own context, which lasts until the query has ended. */
		MemoryContextSwitchTo(source->batch);
		for (uint64 i = 0; i < SPI_processed; i++)
			tuplestore_puttuple(source->store, toast_flatten_tuple(SPI_tuptable->vals[i], SPI_tuptable->tupdesc));
		source->count = (int) SPI_processed;
		SPI_freetuptable(SPI_tuptable);
		MemoryContextReset(source->batch);
		CHECK_FOR_INTERRUPTS();
	} while (source->count > 0);
	SPI_cursor_close(portal);
	outbox_replay_end();
	MemoryContextSwitchTo(caller);
	return tuplestore_tuple_count(source->store);
}

/* The next part of what was kept. Types are looked up, so it takes a transaction. */
static void
read_kept(SqlSource *source)
{
	MemoryContext caller = CurrentMemoryContext;

	MemoryContextReset(source->batch);
	source->at = source->count = 0;
	outbox_replay_begin();
	MemoryContextSwitchTo(source->batch);
	source->rows = palloc(sizeof(OutboxRow) * BATCH);
	while (source->count < BATCH && tuplestore_gettupleslot(source->store, true, false, source->slot))
		outbox_row_read(ExecCopySlotHeapTuple(source->slot), source->slot->tts_tupleDescriptor,
						&source->rows[source->count++]);
	/* The slot owns a row that came from the file. That row lies in the batch's memory, and must be freed before the reset. */
	ExecClearTuple(source->slot);
	outbox_replay_end();
	MemoryContextSwitchTo(caller);
}

static OutboxSourceResult
next(OutboxReplaySource *base, OutboxRow *row)
{
	SqlSource  *source = (SqlSource *) base;

	if (source->at == source->count)
		read_kept(source);
	if (source->at == source->count)
		return OUTBOX_SOURCE_END;
	*row = source->rows[source->at++];
	if (row->position < 1)
		ereport(ERROR,
				(errcode(ERRCODE_NUMERIC_VALUE_OUT_OF_RANGE),
				 errmsg("a position in the query of a replay is %lld, but positions begin at 1", (long long) row->position)));
	if (row->position <= source->last)
		ereport(ERROR,
				(errcode(ERRCODE_CARDINALITY_VIOLATION),
				 errmsg("position %lld occurs twice in a replay", (long long) row->position)));
	source->last = row->position;
	return OUTBOX_SOURCE_ROW;
}

static void
close_source(OutboxReplaySource *base)
{
	SqlSource  *source = (SqlSource *) base;

	ExecDropSingleTupleTableSlot(source->slot);
	tuplestore_end(source->store);
	MemoryContextDelete(source->memory);
}

/* The events behind a position, and how many. Outside of a transaction. */
OutboxReplaySource *
outbox_replay_sql_open(const OutboxReplayJob *job, int64 behind, int64 *count)
{
	MemoryContext memory = AllocSetContextCreate(TopMemoryContext, "outbox replay source", ALLOCSET_DEFAULT_SIZES);
	SqlSource  *source = MemoryContextAllocZero(memory, sizeof(SqlSource));

	source->memory = memory;
	source->batch = AllocSetContextCreate(memory, "outbox replay batch", ALLOCSET_DEFAULT_SIZES);
	source->base.next = next;
	source->base.close = close_source;
	source->last = behind;
	*count = keep_result(source, job->query);
	return &source->base;
}
