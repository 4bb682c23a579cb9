/*
 * step.c
 *	  The cleaner's transactions, and the statements within them.
 */
#include "retention/step.h"

#include "access/xact.h"
#include "executor/spi.h"
#include "utils/snapmgr.h"

#include "log/catalog.h"
#include "runtime/settings.h"

bool
outbox_retire_begin(const OutboxRetention *retention)
{
	return outbox_transaction_begin_spi(retention->sequence);
}

void
outbox_retire_must_begin(const OutboxRetention *retention)
{
	if (!outbox_retire_begin(retention))
		ereport(ERROR,
				(errcode(ERRCODE_UNDEFINED_OBJECT),
				 errmsg("extension \"%s\" has gone", OUTBOX_EXTENSION)));
}

void
outbox_retire_commit(void)
{
	SPI_finish();
	outbox_transaction_commit(true);
}

void
outbox_retire_give_up(void)
{
	SPI_finish();
	PopActiveSnapshot();
	AbortCurrentTransaction();
}

void
outbox_retire_run(const char *query, int count, Oid *types, Datum *values)
{
	if (SPI_execute_with_args(query, count, types, values, NULL, false, 0) < 0)
		elog(ERROR, "could not run \"%s\"", query);
}

Datum
outbox_retire_result(int column, Datum if_null)
{
	bool		isnull = true;
	Datum		value = if_null;

	if (SPI_processed > 0)
		value = SPI_getbinval(SPI_tuptable->vals[0], SPI_tuptable->tupdesc, column, &isnull);
	return isnull ? if_null : value;
}

bool
outbox_retire_is_late(int64 paused_us)
{
	return outbox_retention >= 0 && paused_us >= outbox_retention * (USECS_PER_SEC / 24);
}
