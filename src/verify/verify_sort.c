/*
 * verify_sort.c
 *	  Sorts records of int64 fields in bounded memory, by PostgreSQL's tuplesort.
 */
#include "postgres.h"

#include "catalog/pg_type.h"
#include "executor/tuptable.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "utils/tuplesort.h"
#include "utils/typcache.h"

#include "verify/verify_private.h"
#include "runtime/clock.h"
#include "runtime/worker.h"

/* At most five sorts exist at a time. Whatever exceeds this goes to temporary files. */
#define SORT_KB 6144

#define MAX_KEYS 4

/* So many records take a fraction of a millisecond, for which a live event may have to wait. */
#define RECORDS_BETWEEN_PAUSES 512
#define MAX_PAUSE_MS 100

struct VerifySort
{
	OutboxVerify *verify;
	Tuplesortstate *state;
	TupleTableSlot *in;
	TupleTableSlot *out;
	int fields;
	bool sorted;
};

/* Beside live traffic, the worker pauses for as long as it has worked since the last pause. */
static void
give_way(OutboxVerify *verify)
{
	int64 now;

	CHECK_FOR_INTERRUPTS();
	if (++verify->records % RECORDS_BETWEEN_PAUSES != 0)
		return;
	now = outbox_clock_now();
	if (outbox_live_traffic(&verify->live, verify->database, now) != OUTBOX_LIVE_IDLE)
		outbox_worker_pause(Min((now - verify->worked_since) / 1000 + 1, MAX_PAUSE_MS), PG_WAIT_EXTENSION);
	verify->worked_since = outbox_clock_now();
}

VerifySort *
outbox_verify_sort_begin(OutboxVerify *verify, size_t size, const size_t *keys, int key_count, bool descending)
{
	VerifySort *sort = palloc0(sizeof(VerifySort));
	TypeCacheEntry *type = lookup_type_cache(INT8OID, TYPECACHE_LT_OPR | TYPECACHE_GT_OPR);
	AttrNumber columns[MAX_KEYS];
	Oid operators[MAX_KEYS];
	Oid collations[MAX_KEYS] = {InvalidOid};
	bool nulls_first[MAX_KEYS] = {false};
	TupleDesc desc;

	Assert(key_count <= MAX_KEYS);
	sort->verify = verify;
	sort->fields = (int) (size / sizeof(int64));
	desc = CreateTemplateTupleDesc(sort->fields);
	for (int i = 0; i < sort->fields; i++)
		TupleDescInitBuiltinEntry(desc, (AttrNumber) (i + 1), "field", INT8OID, -1, 0);
	for (int i = 0; i < key_count; i++)
	{
		columns[i] = (AttrNumber) (keys[i] / sizeof(int64) + 1);
		operators[i] = descending ? type->gt_opr : type->lt_opr;
	}
	sort->state = tuplesort_begin_heap(desc, key_count, columns, operators, collations, nulls_first, SORT_KB, NULL, TUPLESORT_NONE);
	sort->in = MakeSingleTupleTableSlot(desc, &TTSOpsVirtual);
	sort->out = MakeSingleTupleTableSlot(desc, &TTSOpsMinimalTuple);
	return sort;
}

void
outbox_verify_sort_put(VerifySort *sort, const void *record)
{
	const int64 *fields = record;

	give_way(sort->verify);
	ExecClearTuple(sort->in);
	for (int i = 0; i < sort->fields; i++)
	{
		sort->in->tts_values[i] = Int64GetDatumFast(fields[i]);
		sort->in->tts_isnull[i] = false;
	}
	tuplesort_puttupleslot(sort->state, ExecStoreVirtualTuple(sort->in));
}

/* Takes all records of a file, and closes it. */
void
outbox_verify_sort_put_file(VerifySort *sort, BufFile *file)
{
	size_t size = sort->fields * sizeof(int64);
	void *record = palloc(size);

	outbox_verify_file_rewind(file);
	while (outbox_verify_file_read(file, record, size))
		outbox_verify_sort_put(sort, record);
	BufFileClose(file);
}

/* The first call sorts. Returns false after the last record. */
bool
outbox_verify_sort_get(VerifySort *sort, void *record)
{
	int64 *fields = record;

	give_way(sort->verify);
	if (!sort->sorted)
		tuplesort_performsort(sort->state);
	sort->sorted = true;
	if (!tuplesort_gettupleslot(sort->state, true, false, sort->out, NULL))
		return false;
	slot_getallattrs(sort->out);
	for (int i = 0; i < sort->fields; i++)
		fields[i] = DatumGetInt64(sort->out->tts_values[i]);
	return true;
}

void
outbox_verify_sort_end(VerifySort *sort)
{
	ExecDropSingleTupleTableSlot(sort->in);
	ExecDropSingleTupleTableSlot(sort->out);
	tuplesort_end(sort->state);
}

void
outbox_verify_file_rewind(BufFile *file)
{
	if (BufFileSeek(file, 0, 0, SEEK_SET) != 0)
		ereport(ERROR,
				(errcode_for_file_access(),
				 errmsg("could not rewind a temporary file of outbox.verify()")));
}

/* Returns false at the end of the file. */
bool
outbox_verify_file_read(BufFile *file, void *record, size_t size)
{
	size_t got = BufFileRead(file, record, size);

	if (got != 0 && got != size)
		ereport(ERROR,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("a temporary file of outbox.verify() ends within a record")));
	return got != 0;
}
