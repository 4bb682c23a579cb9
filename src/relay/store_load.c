/*
 * store_load.c
 *	  What a relay reads when it starts, and when it has gained or lost slots:
 *	  the watermark, and above it what relays recorded as terminal; what waits
 *	  for a retry or for an operator, wherever it lies.
 */
#include "postgres.h"

#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "utils/memutils.h"

#include "log/ledger_row.h"
#include "log/log.h"
#include "relay/backlog.h"
#include "relay/claims.h"
#include "relay/count.h"
#include "relay/destination.h"
#include "relay/doubt.h"
#include "relay/membership.h"
#include "relay/store.h"
#include "relay/store_read.h"
#include "runtime/clock.h"
#include "runtime/feed.h"
#include "runtime/relays.h"
#include "runtime/settings.h"

/* Rows of a query that are in memory at once. */
#define LOAD_BATCH 1000

static uint32 seen_generation;

/* Returns the number of its positions above the watermark. */
static int64
load_ledger_row(OutboxRelay *relay, uint64 i, int64 watermark)
{
	int64		bucket = DatumGetInt64(outbox_spi_value(i, 1));
	int			lo = DatumGetInt16(outbox_spi_value(i, 2));
	int			hi = DatumGetInt16(outbox_spi_value(i, 3));
	OutboxLedgerRow row = outbox_ledger_row(bucket, lo, hi, outbox_spi_is_null(i, 4) ? NULL : DatumGetByteaPP(outbox_spi_value(i, 4)));
	int64		last = row.first + (row.count - 1);
	int64		count = 0;

	if (row.bits == NULL)
	{
		if (!outbox_tracker_settle_range(relay->tracker, row.first, last))
			outbox_out_of_memory();
		return Max(last - Max(row.first - 1, watermark), 0);
	}
	for (int n = 0; n < row.count; n++)
	{
		if (!outbox_ledger_has(&row, n))
			continue;
		outbox_store_settle_position(relay, row.first + n);
		count += row.first + n > watermark;
	}
	return count;
}

/* What was recorded above the watermark; by a cursor, as it may be long. Returns the number of positions. */
static int64
load_ledger(OutboxRelay *relay, int64 watermark)
{
	Oid			types[] = {INT8OID};
	Datum		values[] = {Int64GetDatum(watermark >> OUTBOX_BUCKET_SHIFT)};
	const char *query = "SELECT bucket, lo, hi, bits FROM outbox.ledger WHERE bucket >= $1";
	Portal		portal = SPI_cursor_open_with_args(NULL, query, 1, types, values, NULL, true, 0);
	int64		count = 0;

	for (SPI_cursor_fetch(portal, true, LOAD_BATCH); SPI_processed > 0; SPI_cursor_fetch(portal, true, LOAD_BATCH))
	{
		for (uint64 i = 0; i < SPI_processed; i++)
			count += load_ledger_row(relay, i, watermark);
		SPI_freetuptable(SPI_tuptable);
		outbox_membership_renew(relay);
	}
	SPI_cursor_close(portal);
	return count;
}

/* Dead letters above the watermark: terminal, though the ledger doesn't know them. */
static void
load_terminal(OutboxRelay *relay, int64 watermark)
{
	Oid			types[] = {INT8OID};
	Datum		values[] = {Int64GetDatum(watermark)};

	outbox_spi_read("SELECT position FROM outbox.delivery WHERE position > $1 AND state IN ('f', 'p', 'x')",
					1, types, values);
	for (uint64 i = 0; i < SPI_processed; i++)
		outbox_store_settle_position(relay, DatumGetInt64(outbox_spi_value(i, 1)));
	SPI_freetuptable(SPI_tuptable);
}

/* Aggregates that were parked: what is still to come of theirs is, too. */
static void
load_parked(OutboxRelay *relay)
{
	HASHCTL		info = {.keysize = sizeof(uint64), .entrysize = sizeof(uint64), .hcxt = TopMemoryContext};

	relay->parked = hash_create("outbox parked aggregates", 64, &info, HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
	outbox_spi_read("SELECT DISTINCT agg_hash FROM outbox.delivery WHERE state = 'p'", 0, NULL, NULL);
	for (uint64 i = 0; i < SPI_processed; i++)
	{
		uint64		agg_hash = (uint64) DatumGetInt64(outbox_spi_value(i, 1));

		(void) hash_search(relay->parked, &agg_hash, HASH_ENTER, NULL);
	}
	SPI_freetuptable(SPI_tuptable);
}

/* No retry is farther away than the longest delay, unless the system's clock was set meanwhile. */
static int64
retry_time(TimestampTz next_attempt_at)
{
	int64		longest = outbox_clock_now() + outbox_retry_max_delay * INT64CONST(1000);

	return Min(outbox_clock_at(next_attempt_at), longest);
}

/* One row of load_waiting(). Returns false if its event is published. */
static bool
load_waiting_row(OutboxRelay *relay, uint64 i, int64 watermark)
{
	int64		position = DatumGetInt64(outbox_spi_value(i, 1));
	uint64		agg_hash = (uint64) DatumGetInt64(outbox_spi_value(i, 2));
	int64		retry_at = outbox_spi_is_null(i, 4) ? 0 : retry_time(DatumGetTimestampTz(outbox_spi_value(i, 4)));
	int32		attempts = DatumGetInt32(outbox_spi_value(i, 5));

	/* Not its own fault: a new connection is a reason to try it again. */
	if (attempts == 0)
		retry_at = 0;

	if (!outbox_relay_owns(relay, agg_hash))
		return true;
	if (DatumGetChar(outbox_spi_value(i, 6)) == DELIVERY_BLOCKING)
		retry_at = PG_INT64_MAX;
	if (position > watermark)
	{
		TrackerSee	seen = outbox_tracker_see(relay->tracker, position);

		if (seen == TRACKER_NO_MEMORY)
			outbox_out_of_memory();
		if (seen != TRACKER_NEW)
			return false;
	}
	if (!outbox_schedule_wait(outbox_store_destination_at(relay, position)->schedule, outbox_store_key(relay, agg_hash, position),
							  position, outbox_clock_since(DatumGetTimestampTz(outbox_spi_value(i, 3))),
							  DatumGetInt16(outbox_spi_value(i, 7)), retry_at, attempts))
		outbox_out_of_memory();
	return true;
}

/*
 * Events that failed before and wait for their next attempt, or hold their
 * aggregate. Redriven ones may lie below the watermark. Some may be published:
 * a relay that had the ack stood still, lost its slots to one that was refused,
 * and recorded the ack when it went on.
 */
static void
load_waiting(OutboxRelay *relay, int64 watermark)
{
	const char *query = "SELECT d.position, d.agg_hash, greatest(l.created_at, l.not_before), d.next_attempt_at, d.attempts, d.state, l.priority"
						" FROM outbox.delivery d JOIN outbox.log l ON l.position = d.position"
						" WHERE d.state IN ('r', 'b') ORDER BY d.position";
	Portal portal = SPI_cursor_open_with_args(NULL, query, 0, NULL, NULL, NULL, true, 0);
	Datum *published = palloc(sizeof(Datum) * LOAD_BATCH);

	for (SPI_cursor_fetch(portal, true, LOAD_BATCH); SPI_processed > 0; SPI_cursor_fetch(portal, true, LOAD_BATCH))
	{
		int published_count = 0;

		for (uint64 i = 0; i < SPI_processed; i++)
		{
			if (!load_waiting_row(relay, i, watermark))
				published[published_count++] = outbox_spi_value(i, 1);
		}
		SPI_freetuptable(SPI_tuptable);
		outbox_membership_renew(relay);
		if (published_count > 0)
		{
			outbox_membership_fence(relay);
			outbox_store_close_deliveries(published, published_count);
		}
	}
	SPI_cursor_close(portal);
}

/* Forgets all that was loaded and read. Nothing is in flight. */
void
outbox_store_unload(OutboxRelay *relay)
{
	outbox_destinations_unload(relay);
	outbox_tracker_destroy(relay->tracker);
	hash_destroy(relay->parked);
	hash_destroy(relay->doubted);
	relay->tracker = NULL;
	relay->parked = NULL;
	relay->doubted = NULL;
	relay->late.count = 0;
	relay->sample_count = 0;
	relay->pushed_up_to = 0;
	relay->flush_read = 0;
	outbox_backlog_forget(relay);
	outbox_count_forget();
}

/* Makes tracker and schedule and fills them with what relays have recorded. */
static void
load(OutboxRelay *relay)
{
	int64		watermark;
	int64		published = 0;

	outbox_spi_connect();
	watermark = outbox_database_watermark();
	relay->tracker = outbox_tracker_create(watermark);
	if (relay->tracker == NULL)
		outbox_out_of_memory();
	if (relay->row_context == NULL)
		relay->row_context = AllocSetContextCreate(TopMemoryContext, "outbox row", ALLOCSET_DEFAULT_SIZES);
	outbox_destinations_load(relay);
	relay->read_up_to = relay->met_up_to = watermark;
	relay->read_since = OUTBOX_LONG_AGO;
	/* New events must come after the place where this relay begins to read. */
	outbox_feed_raise_max_assigned(relay->database, Max(watermark, 0));
	outbox_ownership_note_watermark(relay->database, watermark);
	relay->preserve_order = outbox_preserve_aggregate_order;
	outbox_doubt_load(relay);
	outbox_store_load_pauses(relay);
	/* Without slots there is nothing to do until it gets some, and loads again. */
	if (relay->slots != 0)
	{
		published = load_ledger(relay, watermark);
		load_terminal(relay, watermark);
		load_waiting(relay, watermark);
	}
	load_parked(relay);
	SPI_finish();

	relay->requests_at = 0;
	relay->audit_at = 0;
	relay->settle_at = PG_INT64_MAX;
	relay->more_to_read = relay->behind = true;
	relay->unordered_up_to = outbox_tracker_seen_up_to(relay->tracker);
	relay->keys_left_behind = true;
	outbox_backlog_note_reread(relay->database, outbox_backlog_rank(relay->database, watermark) + published);
	pg_atomic_write_u64(&relay->self->read_up_to, relay->read_up_to);
}

/* Whether the relay should drain and call outbox_membership_change(). */
bool
outbox_membership_wants_change(OutboxRelay *relay)
{
	uint32		generation = *(volatile uint32 *) &relay->database->relays->slots.generation;

	if (relay->reload_wanted || relay->rerouted)
		return true;
	if (generation == seen_generation)
		return false;
	seen_generation = generation;
	return outbox_ownership_wants_change(&relay->member);
}

/* Gives back and claims slots, and loads what is known of them. With nothing in flight or unrecorded. */
void
outbox_membership_change(OutboxRelay *relay)
{
	uint64		before = relay->slots;

	Assert(relay->acked_count == 0 && relay->failure_count == 0);
	/* Only a client's session abandons events in flight, after a rollback (DRAIN_BEFORE_RELEASE). */
	Assert(relay->session || outbox_destinations_counts(relay).in_flight == 0);
	/* Before the look at the table: what changes after it is seen later. */
	seen_generation = *(volatile uint32 *) &relay->database->relays->slots.generation;
	relay->reload_wanted = false;
	if (!outbox_ownership_change(&relay->member, &relay->slots))
		outbox_relay_leave(relay, "other relays have taken over its aggregates");
	outbox_claims_reset(relay);
	outbox_store_unload(relay);
	outbox_store_begin_reading(relay, 1, 1);
	load(relay);
	outbox_store_end(relay);
	outbox_membership_renew(relay);
	if (relay->slots != before)
		ereport(DEBUG1,
				(errmsg_internal("outbox relay %d owns slots %llx", relay->member.place, (unsigned long long) relay->slots)));
}
