/*
 * store_row.c
 *	  What the relay makes of one row of the log: its route and its event.
 *
 * If a row can't be read, the process ends, and the next relay is told to be
 * careful. That one reads each row in a subtransaction, and so finds out which
 * row it is.
 */
#include "postgres.h"

#include "access/htup_details.h"
#include "access/transam.h"
#include "access/xlog.h"
#include "utils/memutils.h"

#include "log/routes.h"
#include "relay/destination.h"
#include "relay/store.h"
#include "relay/store_read.h"
#include "runtime/clock.h"
#include "runtime/relays.h"
#include "runtime/settings.h"

/* A row that is being read, and what has been made of it. */
typedef struct Reading
{
	OutboxRelay *relay;
	const OutboxLogScan *scan;
	HeapTuple	tuple;
	const OutboxRoute *route;
	OutboxEvent *event;
} Reading;

/* Rows compete with the heads that were in memory before the read, so that one read can take many. */
OutboxReader
outbox_reader_begin(OutboxRelay *relay)
{
	for (int i = 0; i < relay->destination_count; i++)
		relay->destinations[i].front = outbox_schedule_front(relay->destinations[i].schedule);
	return (OutboxReader) {.relay = relay, .budget = OUTBOX_READ_BATCH, .now = outbox_clock_now(), .since = OUTBOX_LONG_AGO};
}

/* When the scan's row was enqueued, by the relay's clock. The system's clock may have been set back since. */
int64
outbox_reader_since(const OutboxReader *reader, const OutboxLogScan *scan)
{
	int64 since = outbox_clock_at(outbox_log_scan_int64(scan, scan->tuple, LOG_CREATED_AT, 0));

	return Min(since, reader->now);
}

/*
 * A visible row isn't necessarily durable: with synchronous_commit = off its
 * transaction's commit record may still be on its way to disk. The commit log
 * knows, but for 32 transactions together, and the relay's own are among them:
 * so it is asked only about those that may be such.
 */
static void
note_commit(OutboxReader *reader, HeapTuple tuple)
{
	TransactionId xid = HeapTupleHeaderGetXmin(tuple->t_data);
	FullTransactionId before = FullTransactionIdFromU64(pg_atomic_read_u64(&outbox_shared->asynchronous_before));

	if (TransactionIdPrecedes(xid, XidFromFullTransactionId(before)))
		reader->durable = Max(reader->durable, TransactionIdGetCommitLSN(xid));
}

/* Before anything that was read is sent. */
void
outbox_reader_make_durable(const OutboxReader *reader)
{
	if (!XLogRecPtrIsInvalid(reader->durable) && XLogNeedsFlush(reader->durable))
		XLogFlush(reader->durable);
}

/* For whoever sets log_min_messages to debug1: what a batch costs. */
void
outbox_reader_log(const OutboxReader *reader, const char *what, TimestampTz started)
{
	ereport(DEBUG1,
			(errmsg_internal("outbox relay %s %d rows in %lld us", what, OUTBOX_READ_BATCH - reader->budget,
							 (long long) (GetCurrentTimestamp() - started))));
}

/* Whether an error says something about the row, and not about the machine. */
static bool
is_about_row(int sqlerrcode)
{
	int			category = ERRCODE_TO_CATEGORY(sqlerrcode);

	return category != ERRCODE_TO_CATEGORY(ERRCODE_INSUFFICIENT_RESOURCES) &&
		category != ERRCODE_TO_CATEGORY(ERRCODE_OPERATOR_INTERVENTION) && sqlerrcode != ERRCODE_LOCK_NOT_AVAILABLE;
}

static const char *
read_carefully(Reading *reading, void (*step) (void *))
{
	ErrorData  *error = outbox_try(step, reading);

	if (error != NULL && !is_about_row(error->sqlerrcode))
		ReThrowError(error);
	return error == NULL ? NULL : error->message;
}

/* Returns NULL, or the error that a careful relay has met. */
static const char *
read_row(Reading *reading, void (*step) (void *))
{
	if (reading->relay->careful)
		return read_carefully(reading, step);
	PG_TRY();
	{
		step(reading);
	}
	PG_CATCH();
	{
		pg_atomic_write_u32(&reading->relay->database->relays->careful, 1);
		PG_RE_THROW();
	}
	PG_END_TRY();
	return NULL;
}

static void
find_route(void *arg)
{
	Reading    *reading = arg;
	MemoryContext caller = MemoryContextSwitchTo(reading->relay->row_context);

	reading->route = outbox_routes_of_row(&reading->relay->routes, reading->scan, reading->tuple);
	MemoryContextSwitchTo(caller);
	MemoryContextReset(reading->relay->row_context);
}

/* NULL if the row has no route. A row whose aggregate can't be read has none, and its event becomes a dead letter. */
const OutboxRoute *
outbox_store_route(OutboxRelay *relay, const OutboxLogScan *scan, HeapTuple tuple)
{
	Reading		reading = {relay, scan, tuple};

	if (relay->routes.count > 0)
		(void) read_row(&reading, find_route);
	return reading.route;
}

/* The same for a position, in a transaction that has locked all children. */
OutboxDestination *
outbox_store_destination_at(OutboxRelay *relay, int64 position)
{
	const OutboxRoute *route = NULL;
	OutboxLogMerge merge;

	if (relay->destination_count > 1)
	{
		outbox_log_merge_open(&merge, relay->database, outbox_ring_reaching(relay->database, relay->children, position), position, position,
							  ForwardScanDirection);
		if (merge.at != NULL)
			route = outbox_store_route(relay, merge.at, merge.at->tuple);
		outbox_log_merge_close(&merge);
	}
	return outbox_destinations_of_route(relay, route);
}

static void
build_event(void *arg)
{
	Reading    *reading = arg;
	const OutboxRoute *route = reading->route;
	const char *schedule_prefix = outbox_destinations_of_route(reading->relay, route)->schedule_prefix;
	OutboxAddress address = {
		.stream = route == NULL ? outbox_stream : route->stream,
		.subject_template = route == NULL ? outbox_subject_template : route->subject_template,
		.schedule_prefix = schedule_prefix[0] == '\0' ? NULL : schedule_prefix,
	};

	reading->event = outbox_log_scan_event(reading->scan, reading->tuple, &address, reading->relay->row_context);
}

/* The event of a row, with the schedule's key. One that can't be read becomes a broken event. */
OutboxEvent *
outbox_reader_build(OutboxReader *reader, const OutboxLogScan *scan, const OutboxRoute *route)
{
	OutboxRelay *relay = reader->relay;
	HeapTuple tuple = scan->tuple;
	Reading		reading = {relay, scan, tuple, route};
	const char *error;
	OutboxEvent *event;

	note_commit(reader, tuple);
	error = read_row(&reading, build_event);
	event = reading.event;
	if (event == NULL || error != NULL)
		event = outbox_held_broken(scan->home, outbox_log_scan_int64(scan, tuple, LOG_POSITION, 0), outbox_log_scan_hash(scan, tuple),
								   psprintf("could not read the event: %s", error));
	event->destination = (int) (outbox_destinations_of_route(relay, route) - relay->destinations);
	event->schedule.aggregate = outbox_store_key(relay, event->agg_hash, event->schedule.position);
	event->schedule.priority = (int16) outbox_log_scan_priority(scan);
	event->schedule.since = outbox_reader_since(reader, scan);
	return event;
}

/* Whether an aggregate's events go to the dead letters unsent. */
bool
outbox_store_is_parked(const OutboxRelay *relay, uint64 agg_hash)
{
	return relay->preserve_order && hash_get_num_entries(relay->parked) > 0 &&
		hash_search(relay->parked, &agg_hash, HASH_FIND, NULL) != NULL;
}
