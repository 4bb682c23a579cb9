/*
 * ledger_row.c
 *	  Checks a row of the ledger before its values index memory.
 */
#include "log/ledger_row.h"

#if PG_VERSION_NUM >= 160000
#include "varatt.h"
#endif

#include "schedule/tracker.h"

/* The constraint ledger_positions says the same, but older rows were never checked against it. */
OutboxLedgerRow
outbox_ledger_row(int64 bucket, int lo, int hi, const bytea *bits)
{
	if (bucket < 0 || bucket > PG_INT64_MAX >> OUTBOX_BUCKET_SHIFT || lo < 0 || lo > hi || hi >= OUTBOX_BUCKET_SIZE ||
		(bits != NULL && VARSIZE_ANY_EXHDR(bits) != (hi - lo) / 8 + 1))
		ereport(ERROR,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("table outbox.ledger has an invalid row"),
				 errdetail("Its positions do not fit its bucket or its bitmap."),
				 errhint("Run DELETE FROM outbox.ledger WHERE (bucket, lo, hi) = (%lld, %d, %d). Events without another record are then sent again.",
						 (long long) bucket, lo, hi)));
	return (OutboxLedgerRow) {bucket * OUTBOX_BUCKET_SIZE + lo, hi - lo + 1, bits == NULL ? NULL : VARDATA_ANY(bits)};
}
