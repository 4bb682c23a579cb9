/*
 * log_merge.c
 *	  Index scans over several children of the log at once, in position order.
 *
 * Transactions that had begun before a rotation go on inserting into the child
 * they hold, and what outlives its child is carried over into another one: so
 * neighbouring positions may lie in different children. Mostly there is one scan.
 */
#include "postgres.h"

#include "miscadmin.h"
#include "utils/fmgroids.h"

#include "log/log.h"
#include "log/log_merge.h"

/* After so many spans without an event of the aggregate, a search asks where the log goes on. */
#define EMPTY_SPANS 16

static void
reach_end(OutboxLogMerge *merge)
{
	merge->from = 1;
	merge->to = 0;
}

static void
choose(OutboxLogMerge *merge)
{
	merge->at = NULL;
	for (int i = 0; i < merge->count; i++)
	{
		OutboxLogScan *scan = &merge->scans[i];

		if (scan->tuple == NULL)
			continue;
		if (merge->at == NULL ||
			(outbox_log_scan_position(scan) < outbox_log_scan_position(merge->at)) == ScanDirectionIsForward(merge->direction))
			merge->at = scan;
	}
}

/* The keys of what the scans are to read next: one span of an aggregate, or all that is wanted. Returns their number. */
static int
next_keys(OutboxLogMerge *merge, ScanKey keys)
{
	int64		from = merge->from;
	int64		to = merge->to;
	int			count = 0;

	if (!merge->of_aggregate || to <= (from | LOG_SPAN_MASK))
		reach_end(merge);
	else if (ScanDirectionIsForward(merge->direction))
	{
		to = from | LOG_SPAN_MASK;
		merge->from = to + 1;
	}
	else
	{
		from = to & ~LOG_SPAN_MASK;
		merge->to = from - 1;
	}
	if (merge->of_aggregate)
		ScanKeyInit(&keys[count++], LOG_AGG_KEY, BTEqualStrategyNumber, F_INT8EQ, Int64GetDatum(outbox_log_key(merge->agg_hash, from)));
	ScanKeyInit(&keys[count++], LOG_POSITION, BTGreaterEqualStrategyNumber, F_INT8GE, Int64GetDatum(from));
	ScanKeyInit(&keys[count++], LOG_POSITION, BTLessEqualStrategyNumber, F_INT8LE, Int64GetDatum(to));
	return count;
}

static void
open_scans(OutboxLogMerge *merge)
{
	const OutboxCatalog *catalog = outbox_database_catalog(false);
	ScanKeyData keys[OUTBOX_SCAN_KEYS];
	int			key_count = next_keys(merge, keys);

	for (int child = 0; child < OUTBOX_CHILDREN; child++)
	{
		if ((merge->children & 1U << child) != 0)
			outbox_log_scan_open(&merge->scans[merge->count++], outbox_ring_home(merge->database, child),
								 merge->of_aggregate ? catalog->log_aggregate[child] : catalog->log_position[child],
								 keys, key_count, merge->direction);
	}
	choose(merge);
}

void
outbox_log_merge_open(OutboxLogMerge *merge, OutboxDatabase *database, uint32 children, int64 from, int64 to, ScanDirection direction)
{
	*merge = (OutboxLogMerge) {.database = database, .children = children, .direction = direction, .from = from, .to = to};
	open_scans(merge);
}

/* Leaves out the positions before the next event of any aggregate. There can be more empty spans than a process could ever visit. */
static void
skip_gap(OutboxLogMerge *merge, ScanDirection direction)
{
	OutboxLogMerge any;

	outbox_log_merge_open(&any, merge->database, merge->children, merge->from, merge->to, direction);
	if (any.at == NULL)
		reach_end(merge);
	else if (ScanDirectionIsForward(direction))
		merge->from = outbox_log_merge_position(&any);
	else
		merge->to = outbox_log_merge_position(&any);
	outbox_log_merge_close(&any);
}

/* Finds the next row, in later spans if the scans are at their end. */
static void
find(OutboxLogMerge *merge)
{
	choose(merge);
	for (int spans = 1; merge->at == NULL && merge->count > 0 && merge->from <= merge->to; spans++)
	{
		ScanKeyData keys[OUTBOX_SCAN_KEYS];
		int			key_count = next_keys(merge, keys);

		CHECK_FOR_INTERRUPTS();
		for (int i = 0; i < merge->count; i++)
			outbox_log_scan_again(&merge->scans[i], keys, key_count);
		choose(merge);
		if (merge->at == NULL && spans % EMPTY_SPANS == 0)
			skip_gap(merge, merge->direction);
	}
}

void
outbox_log_merge_open_aggregate(OutboxLogMerge *merge, OutboxDatabase *database, uint32 children, uint64 agg_hash,
								int64 from, int64 to, ScanDirection direction)
{
	*merge = (OutboxLogMerge) {.database = database, .children = children, .direction = direction, .of_aggregate = true, .agg_hash = agg_hash, .from = from, .to = to};
	/* Where the end is open, the search ends with the last event of the log. */
	if (to == PG_INT64_MAX)
		skip_gap(merge, BackwardScanDirection);
	open_scans(merge);
	find(merge);
}

void
outbox_log_merge_next(OutboxLogMerge *merge)
{
	outbox_log_scan_next(merge->at);
	if (merge->count > 1 || merge->at->tuple == NULL)
		find(merge);
}

void
outbox_log_merge_close(OutboxLogMerge *merge)
{
	for (int i = 0; i < merge->count; i++)
		outbox_log_scan_close(&merge->scans[i]);
	merge->count = 0;
}

int64
outbox_log_merge_position(const OutboxLogMerge *merge)
{
	return merge->at == NULL ? PG_INT64_MAX : outbox_log_scan_position(merge->at);
}
