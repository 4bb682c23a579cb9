/*
 * ledger_lookup.h
 *	  Since when a position is recorded in the ledger, bucket by bucket.
 */
#ifndef OUTBOX_LEDGER_LOOKUP_H
#define OUTBOX_LEDGER_LOOKUP_H

#include "postgres.h"

#include "utils/timestamp.h"

/* A bucket of the ledger as one snapshot sees it, kept for the calls that follow. */
typedef struct OutboxLedgerBucket OutboxLedgerBucket;

extern OutboxLedgerBucket *outbox_ledger_bucket_create(MemoryContext context);

/* From now on only the ledger twin of this child counts. */
extern void outbox_ledger_bucket_restrict(OutboxLedgerBucket *bucket, int child);

/* Under the active snapshot; DT_NOEND: it isn't settled. */
extern TimestampTz outbox_ledger_settled_at(OutboxLedgerBucket *bucket, int64 position);

/* Allows outbox_ledger_stream(), which needs the tables of this version. */
extern void outbox_ledger_bucket_keep_streams(OutboxLedgerBucket *bucket, MemoryContext context);

/* The stream that first acknowledged a position, or NULL if none is recorded. The text is valid until the next lookup. */
extern const char *outbox_ledger_stream(OutboxLedgerBucket *bucket, int64 position);

/* Tells whether an outside relay made that first record. It needs outbox_ledger_bucket_keep_streams() too. */
extern bool outbox_ledger_is_outside(OutboxLedgerBucket *bucket, int64 position);

#endif							/* OUTBOX_LEDGER_LOOKUP_H */
