/*
 * log_scan.h
 *	  Index scans over one child of the log, and events from its rows.
 */
#ifndef OUTBOX_LOG_SCAN_H
#define OUTBOX_LOG_SCAN_H

#include "access/genam.h"
#include "access/skey.h"
#include "utils/rel.h"

#include "log/held.h"
#include "log/log.h"
#include "runtime/handover.h"

/* Of one scan at most: an aggregate's key, the first position, the last one. */
#define OUTBOX_SCAN_KEYS 3

typedef struct OutboxLogScan
{
	int			home;			/* of its rows, see ring.h */
	ScanDirection direction;
	Relation	log;
	Relation	index;
	TupleDesc	desc;
	SysScanDesc scan;
	HeapTuple	tuple;			/* where the scan stands, NULL at the end */
} OutboxLogScan;

extern void outbox_log_scan_open(OutboxLogScan *scan, int home, Oid index, const ScanKeyData *keys, int key_count,
								 ScanDirection direction);
extern bool outbox_log_scan_copy(OutboxLogScan *scan, OutboxRowCopy *copy);
extern void outbox_log_scan_again(OutboxLogScan *scan, const ScanKeyData *keys, int key_count);
extern void outbox_log_scan_next(OutboxLogScan *scan);
extern void outbox_log_scan_close(OutboxLogScan *scan);

/* Of a row of the scan, be it where the scan stands or a copy. */
extern int64 outbox_log_scan_int64(const OutboxLogScan *scan, HeapTuple tuple, int column, int64 if_null);
extern int64 outbox_log_scan_position(const OutboxLogScan *scan);
extern int outbox_log_scan_priority(const OutboxLogScan *scan);

static inline uint64
outbox_log_scan_hash(const OutboxLogScan *scan, HeapTuple tuple)
{
	return outbox_log_hash(outbox_log_scan_int64(scan, tuple, LOG_AGG_KEY, 0));
}

extern Datum outbox_log_scan_head(const OutboxLogScan *scan, HeapTuple tuple, OutboxLogRow *row);
extern void outbox_log_scan_payload(OutboxRow *row, Datum payload);
extern void outbox_log_scan_row(const OutboxLogScan *scan, HeapTuple tuple, OutboxLogRow *row);
extern OutboxEvent *outbox_log_scan_event(const OutboxLogScan *scan, HeapTuple tuple, const OutboxAddress *address, MemoryContext scratch);

#endif							/* OUTBOX_LOG_SCAN_H */
