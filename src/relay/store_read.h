/*
 * store_read.h
 *	  What the readers of the log share: store_read.c by position,
 *	  store_refill.c by aggregate.
 */
#ifndef OUTBOX_STORE_READ_H
#define OUTBOX_STORE_READ_H

#include "access/xlogdefs.h"

#include "log/log.h"
#include "log/log_merge.h"
#include "relay/state.h"

/* Rows in one transaction, so that what was read is sent before more is read. */
#define OUTBOX_READ_BATCH 1024

typedef struct OutboxReader
{
	OutboxRelay *relay;
	int			budget;			/* rows still allowed in this transaction */
	XLogRecPtr	durable;		/* the WAL must be flushed to here before anything read is sent */
	int			catching_up;	/* so many destinations take part in a pass of outbox_store_catch_up(); 0 in any other */
	bool goes_first; /* it passes over the rows of any destination that is full */
	bool has_copies; /* its rows were handed over, so it has no transaction */
	int64 now;
	int64 since; /* of the last row that was new to it */
} OutboxReader;

/* store_row.c */
extern OutboxReader outbox_reader_begin(OutboxRelay *relay);
extern int64 outbox_reader_since(const OutboxReader *reader, const OutboxLogScan *scan);
extern void outbox_reader_make_durable(const OutboxReader *reader);
extern void outbox_reader_log(const OutboxReader *reader, const char *what, TimestampTz started);
extern OutboxEvent *outbox_reader_build(OutboxReader *reader, const OutboxLogScan *scan, const OutboxRoute *route);
extern const OutboxRoute *outbox_store_route(OutboxRelay *relay, const OutboxLogScan *scan, HeapTuple tuple);
extern OutboxDestination *outbox_store_destination_at(OutboxRelay *relay, int64 position);
extern bool outbox_store_is_parked(const OutboxRelay *relay, uint64 agg_hash);

#endif /* OUTBOX_STORE_READ_H */
