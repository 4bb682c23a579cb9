/*
 * operators.c
 *	  The C side of what operators call from SQL: telling relays of their
 *	  requests, and what only shared memory knows.
 */
#include "postgres.h"

#include "fmgr.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "utils/builtins.h"

#include "log/clock_record.h"
#include "runtime/meter.h"
#include "runtime/wishes.h"

PG_FUNCTION_INFO_V1(outbox_tell_relays);
PG_FUNCTION_INFO_V1(outbox_tell_replayers);
PG_FUNCTION_INFO_V1(outbox_error_counts);

/* outbox.tell_relays(): at commit, relays of this database look at what operators ask for. */
Datum
outbox_tell_relays(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);

	/* outbox.discard() has stored the time. */
	if (database != NULL)
		outbox_clock_record(database);
	outbox_wish(OUTBOX_WISH_RELAYS);
	PG_RETURN_VOID();
}

/* outbox.tell_replayers(): at commit, the launcher and replayers of this database look at what is to be replayed. */
Datum
outbox_tell_replayers(PG_FUNCTION_ARGS)
{
	outbox_shmem_require();
	outbox_wish(OUTBOX_WISH_REPLAYERS);
	PG_RETURN_VOID();
}

/* outbox.error_counts(): failures since the server started, by class. */
Datum
outbox_error_counts(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);

	InitMaterializedSRF(fcinfo, 0);
	for (int class = OUTBOX_ERROR_UNKNOWN; class < OUTBOX_ERROR_CLASSES; class ++)
	{
		Datum		values[2];
		bool		nulls[2] = {false};

		values[0] = CStringGetTextDatum(outbox_error_class_name(class));
		values[1] = Int64GetDatum(database == NULL ? 0 : (int64) pg_atomic_read_u64(&database->meters->class_errors[class]));
		tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
	}
	return (Datum) 0;
}
