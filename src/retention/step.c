/*
 * step.c
 *	  The cleaner's transactions.
 */
#include "retention/step.h"

#include "executor/spi.h"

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

bool
outbox_retire_is_late(int64 paused_us)
{
	return outbox_retention >= 0 && paused_us >= outbox_retention * (USECS_PER_SEC / 24);
}
