/*
 * ledger_row.h
 *	  The positions that one row of the ledger names.
 */
#ifndef OUTBOX_LEDGER_ROW_H
#define OUTBOX_LEDGER_ROW_H

#include "postgres.h"

/* The positions are first + n, for each n below count that outbox_ledger_has() confirms. */
typedef struct OutboxLedgerRow
{
	int64 first;
	int count;
	const char *bits; /* NULL: all of them */
} OutboxLedgerRow;

/* Takes the columns of these names; bits may be NULL. Raises an error unless the positions lie within the bucket. */
extern OutboxLedgerRow outbox_ledger_row(int64 bucket, int lo, int hi, const bytea *bits);

static inline bool
outbox_ledger_has(const OutboxLedgerRow *row, int n)
{
	return row->bits == NULL || (row->bits[n / 8] & (1 << (n % 8))) != 0;
}

#endif /* OUTBOX_LEDGER_ROW_H */
