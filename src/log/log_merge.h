/*
 * log_merge.h
 *	  Index scans over several children of the log at once, in position order.
 */
#ifndef OUTBOX_LOG_MERGE_H
#define OUTBOX_LOG_MERGE_H

#include "log/log_scan.h"
#include "log/ring.h"
#include "runtime/extension.h"

typedef struct OutboxLogMerge
{
	OutboxDatabase *database;
	uint32		children;
	ScanDirection direction;
	bool		of_aggregate;	/* which is read span by span, see log.h */
	uint64		agg_hash;
	int64		from;			/* what the scans don't reach yet */
	int64		to;
	int			count;
	OutboxLogScan scans[OUTBOX_CHILDREN];
	OutboxLogScan *at;			/* the scan whose row is next; NULL at the end */
} OutboxLogMerge;

/* Positions from..to, both included. children: as bits, locked. Stands on the first row afterwards. */
extern void outbox_log_merge_open(OutboxLogMerge *merge, OutboxDatabase *database, uint32 children, int64 from, int64 to,
								  ScanDirection direction);

/* The same for one aggregate's events. */
extern void outbox_log_merge_open_aggregate(OutboxLogMerge *merge, OutboxDatabase *database, uint32 children, uint64 agg_hash,
											int64 from, int64 to, ScanDirection direction);
extern void outbox_log_merge_next(OutboxLogMerge *merge);
extern void outbox_log_merge_close(OutboxLogMerge *merge);

/* Where it stands; PG_INT64_MAX at its end. */
extern int64 outbox_log_merge_position(const OutboxLogMerge *merge);

#endif							/* OUTBOX_LOG_MERGE_H */
