/*
 * store_refill.c
 *	  Reads again what the schedule knew and has forgotten: the events of one
 *	  aggregate, by index.
 *
 * What has failed before is known from outbox.delivery, which is read beside
 * the log: an event may be terminal by now, hold its aggregate, or have used up
 * attempts. The events of a parked aggregate become dead letters here.
 */
#include "postgres.h"

#include "access/table.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "storage/bufmgr.h"
#include "utils/fmgroids.h"
#include "utils/snapmgr.h"

#include "log/log.h"
#include "relay/destination.h"
#include "relay/doubt.h"
#include "relay/membership.h"
#include "relay/pace.h"
#include "relay/store.h"
#include "relay/store_read.h"
#include "runtime/clock.h"

/* Reading on is cheaper than starting a new scan for so many positions. */
#define WORTH_A_JUMP 64

/* ------------------------------------------------------------- deliveries */

/* The aggregate's rows of outbox.delivery, in position order beside the log's. */
typedef struct DeliveryScan
{
	Relation	table;
	Relation	index;
	SysScanDesc	scan;			/* NULL: the table is empty */
	HeapTuple	tuple;
} DeliveryScan;

static void
delivery_next(DeliveryScan *scan)
{
	scan->tuple = scan->scan == NULL ? NULL : systable_getnext_ordered(scan->scan, ForwardScanDirection);
}

static void
delivery_open(DeliveryScan *scan, const OutboxRelay *relay, const ScheduleRefill *refill)
{
	const OutboxCatalog *catalog = outbox_database_catalog(false);
	ScanKeyData	keys[2];

	scan->scan = NULL;
	scan->table = table_open(catalog->delivery, AccessShareLock);
	catalog = outbox_database_catalog(false);
	scan->index = outbox_index_open(relay->preserve_order ? catalog->delivery_aggregate : catalog->delivery_position);
	if (RelationGetNumberOfBlocks(scan->table) > 0)
	{
		if (relay->preserve_order)
		{
			ScanKeyInit(&keys[0], DELIVERY_AGG_HASH, BTEqualStrategyNumber, F_INT8EQ, Int64GetDatum((int64) refill->aggregate));
			ScanKeyInit(&keys[1], DELIVERY_POSITION, BTGreaterEqualStrategyNumber, F_INT8GE, Int64GetDatum(refill->from_position));
		}
		else
			ScanKeyInit(&keys[0], DELIVERY_POSITION, BTEqualStrategyNumber, F_INT8EQ, Int64GetDatum((int64) refill->aggregate));
		scan->scan = systable_beginscan_ordered(scan->table, scan->index, GetActiveSnapshot(),
												relay->preserve_order ? 2 : 1, keys);
	}
	delivery_next(scan);
}

static void
delivery_close(DeliveryScan *scan)
{
	if (scan->scan != NULL)
		systable_endscan_ordered(scan->scan);
	index_close(scan->index, AccessShareLock);
	table_close(scan->table, AccessShareLock);
}

static Datum
delivery_column(const DeliveryScan *scan, int column)
{
	bool		isnull;

	Assert(scan->tuple != NULL);
	return heap_getattr(scan->tuple, column, RelationGetDescr(scan->table), &isnull);
}

/* Where the scan stands; PG_INT64_MAX at its end. */
static int64
delivery_position(const DeliveryScan *scan)
{
	return scan->tuple == NULL ? PG_INT64_MAX : DatumGetInt64(delivery_column(scan, DELIVERY_POSITION));
}

/* ----------------------------------------------------------------- refill */

/* One refill under way. */
typedef struct Refill
{
	OutboxReader *reader;
	OutboxDestination *destination;
	const ScheduleRefill *wish;
	OutboxLogMerge log;
	const OutboxRoute *route;	/* of the row on which the log's scan stands */
	DeliveryScan deliveries;
	bool		parked;			/* the aggregate is */
	int64		parked_from;	/* its first parked event; PG_INT64_MAX: it isn't */
	int			added;
	int			passed;			/* added, skipped or parked */
	Datum	   *to_park;		/* positions, palloc'd; NULL: none */
	int			to_park_count;
} Refill;

/* Rows from a position on: of the aggregate, or where only one is wanted, of that event. */
static void
open_log(Refill *refill, int64 from)
{
	const OutboxRelay *relay = refill->reader->relay;
	int64		event = relay->preserve_order ? refill->wish->from_position : (int64) refill->wish->aggregate;
	uint32		children = outbox_ring_reaching(relay->database, relay->children, relay->preserve_order ? from : event);

	if (relay->preserve_order && !refill->wish->is_single)
		outbox_log_merge_open_aggregate(&refill->log, relay->database, children, refill->wish->aggregate, from,
										outbox_tracker_seen_up_to(relay->tracker), ForwardScanDirection);
	else
		outbox_log_merge_open(&refill->log, relay->database, children, event, event, ForwardScanDirection);
}

/*
 * Goes to the next row. Behind a redriven event many may follow that were
 * published long ago: at or below the watermark only those with a delivery row
 * can be of interest.
 */
static void
go_on(Refill *refill)
{
	int64		position = outbox_log_merge_position(&refill->log);
	int64		target = Min(outbox_tracker_watermark(refill->reader->relay->tracker), PG_INT64_MAX - 1) + 1;

	/* The delivery row of this position stays: version 1.0.0 could give two events one position. */
	while (delivery_position(&refill->deliveries) < position)
		delivery_next(&refill->deliveries);
	target = Min(target, delivery_position(&refill->deliveries));
	if (refill->log.of_aggregate && target > position && (uint64) target - position > WORTH_A_JUMP)
	{
		outbox_log_merge_close(&refill->log);
		open_log(refill, target);
	}
	else
		outbox_log_merge_next(&refill->log);
}

static void
skip(Refill *refill, int64 position, bool known)
{
	outbox_schedule_refill_skip(refill->destination->schedule, position, known);
	refill->passed++;
}

/* attempts < 0: it never failed. */
static void
add(Refill *refill, int attempts, bool held)
{
	OutboxEvent *event = outbox_reader_build(refill->reader, refill->log.at, refill->route);

	event->has_delivery = attempts >= 0;
	event->attempts = Max(attempts, 0);
	event->schedule.blocks = held;
	(void) outbox_schedule_refill_add(refill->destination->schedule, &event->schedule);
	refill->added++;
	refill->passed++;
}

static void
park(Refill *refill, int64 position)
{
	if (refill->to_park == NULL)
		refill->to_park = palloc(sizeof(Datum) * (OUTBOX_READ_BATCH + 1));
	refill->to_park[refill->to_park_count++] = Int64GetDatum(position);
	skip(refill, position, true);
}

/*
 * The aggregate's first parked event; PG_INT64_MAX: none. What waits for a
 * retry behind it was redriven together with it, and must not overtake it when
 * that fails again.
 */
static int64
first_parked(const ScheduleRefill *wish)
{
	Oid			types[] = {INT8OID};
	Datum		values[] = {Int64GetDatum((int64) wish->aggregate)};
	int64		result;

	outbox_spi_connect();
	outbox_spi_execute("SELECT position FROM outbox.delivery WHERE agg_hash = $1 AND state = 'p' ORDER BY agg_hash, position LIMIT 1",
					   lengthof(types), types, values, NULL, true, 1);
	result = DatumGetInt64(outbox_spi_result(1, Int64GetDatum(PG_INT64_MAX)));
	SPI_finish();
	return result;
}

/* Decides about the row that the scan of the log stands on. */
static void
take_row(Refill *refill)
{
	OutboxRelay *relay = refill->reader->relay;
	int64		position = outbox_log_merge_position(&refill->log);

	while (delivery_position(&refill->deliveries) < position)
		delivery_next(&refill->deliveries);
	refill->route = outbox_store_route(relay, refill->log.at, refill->log.at->tuple);
	/* Aggregates of two destinations may have the same hash. */
	if (outbox_destinations_of_route(relay, refill->route) != refill->destination)
		skip(refill, position, false);
	else if (delivery_position(&refill->deliveries) == position)
	{
		int			attempts = DatumGetInt32(delivery_column(&refill->deliveries, DELIVERY_ATTEMPTS));

		switch (DatumGetChar(delivery_column(&refill->deliveries, DELIVERY_STATE)))
		{
			case DELIVERY_RETRY:
				if (position > refill->parked_from)
					park(refill, position);
				else
					add(refill, attempts, false);
				break;
			case DELIVERY_BLOCKING:
				add(refill, attempts, true);
				break;
			case DELIVERY_DISCARDED:
				skip(refill, position, true);
				break;
			default:
				skip(refill, position, false);
		}
	}
	else if (outbox_tracker_is_settled(relay->tracker, position))
		skip(refill, position, false);
	else if (refill->parked)
		park(refill, position);
	else
		add(refill, -1, false);
}

/* Records events as parked, with their predecessor's verdict, which is on disk already. */
static void
write_parked(Refill *refill)
{
	OutboxRelay *relay = refill->reader->relay;
	Oid			types[] = {INT8ARRAYOID, INT8OID, BOOLARRAYOID};
	Datum		values[3];
	Datum	   *doubted;

	if (refill->to_park_count == 0)
		return;
	values[0] = outbox_store_array(refill->to_park, refill->to_park_count, INT8OID);
	values[1] = Int64GetDatum((int64) refill->wish->aggregate);
	doubted = palloc(sizeof(Datum) * refill->to_park_count);
	for (int i = 0; i < refill->to_park_count; i++)
		doubted[i] = BoolGetDatum(outbox_doubt_exists(relay, DatumGetInt64(refill->to_park[i])));
	values[2] = outbox_store_array(doubted, refill->to_park_count, BOOLOID);
	outbox_membership_fence(relay);
	outbox_spi_connect();
	outbox_spi_run("INSERT INTO outbox.delivery AS d (position, agg_hash, state, attempts, last_code, last_error, failed_at, may_be_delivered)"
				   " SELECT p, $2, 'p', 0, 0, 'outbox relay: an earlier event of the aggregate has failed'"
				   " || CASE WHEN doubted THEN '; " OUTBOX_DOUBT_TEXT "' ELSE '' END, pg_catalog.clock_timestamp(), doubted"
				   " FROM ROWS FROM (pg_catalog.unnest($1), pg_catalog.unnest($3)) AS e (p, doubted)"
				   " ON CONFLICT (position) DO UPDATE SET state = 'p', next_attempt_at = NULL, may_be_delivered = excluded.may_be_delivered,"
				   " last_code = 0, last_error = excluded.last_error, failed_at = excluded.failed_at WHERE d.state = 'r'",
				   lengthof(types), types, values);
	SPI_finish();
	for (int i = 0; i < refill->to_park_count; i++)
		outbox_store_settle_position(relay, DatumGetInt64(refill->to_park[i]));
}

/* Reads an aggregate's next events into the schedule. */
static void
refill_one(OutboxReader *reader, OutboxDestination *destination, const ScheduleRefill *wish)
{
	OutboxRelay *relay = reader->relay;
	Refill		refill = {.reader = reader, .destination = destination, .wish = wish};
	bool		more;
	int64 since;
	int priority;

	refill.parked = outbox_store_is_parked(relay, wish->aggregate);
	refill.parked_from = refill.parked ? first_parked(wish) : PG_INT64_MAX;
	/*
	 * Its events may be on their way into another child: look again when they are there. Or its parked ones were redriven
	 * a moment ago, and the request to take them up, before what waits here, is about to come.
	 */
	if (outbox_ring_reaching(relay->database, relay->children_missing, wish->from_position) != 0 ||
		(refill.parked && refill.parked_from == PG_INT64_MAX))
	{
		outbox_schedule_refill_end(destination->schedule, false, 0, 0, reader->now);
		reader->budget = 0;
		return;
	}
	open_log(&refill, wish->from_position);
	delivery_open(&refill.deliveries, relay, wish);
	for (;; go_on(&refill))
	{
		/* What isn't seen yet comes with the pass or with its push. */
		more = refill.log.at != NULL && outbox_tracker_is_seen(relay->tracker, outbox_log_merge_position(&refill.log));
		if (!more || refill.added == wish->max_events)
			break;
		if ((refill.passed > 0 && reader->budget <= 0) || (refill.added > 0 && !outbox_schedule_has_spare_room(destination->schedule)))
			break;
		outbox_membership_tick(relay);
		take_row(&refill);
		reader->budget--;
	}
	since = more ? outbox_reader_since(reader, refill.log.at) : 0;
	priority = more ? outbox_log_scan_priority(refill.log.at) : 0;
	outbox_log_merge_close(&refill.log);
	delivery_close(&refill.deliveries);
	write_parked(&refill);
	outbox_schedule_refill_end(destination->schedule, !more, since, priority, reader->now);
}

static void
refill_destination(OutboxRelay *relay, OutboxDestination *destination)
{
	OutboxReader reader = outbox_reader_begin(relay);
	int64 unread = outbox_pace_unread(relay, destination);
	ScheduleRefill wish;
	TimestampTz	started;

	if (!outbox_schedule_next_refill(destination->schedule, destination->front, unread, &wish))
		return;
	started = GetCurrentTimestamp();
	outbox_store_begin_reading(relay, 1, PG_INT64_MAX);
	do
	{
		CHECK_FOR_INTERRUPTS();
		refill_one(&reader, destination, &wish);
	} while (reader.budget > 0 && outbox_schedule_next_refill(destination->schedule, destination->front, unread, &wish));
	outbox_store_end(relay);
	outbox_reader_log(&reader, "read again", started);
	outbox_reader_make_durable(&reader);
}

/* Reads again what the schedules have forgotten and now want. */
void
outbox_store_refill(OutboxRelay *relay)
{
	if (!outbox_pace_refill_is_due(relay))
		return;
	/* What failed must be read as such; and what was acknowledged, where events before it were redriven. */
	if (!relay->session && (relay->failure_count > 0 || outbox_clock_now() < relay->redrive_until))
		outbox_store_settle(relay);
	for (int i = 0; i < relay->destination_count; i++)
		refill_destination(relay, &relay->destinations[i]);
}
