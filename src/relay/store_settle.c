/*
 * store_settle.c
 *	  What the relay writes: ledger rows for acknowledged positions, delivery
 *	  rows for failures, the watermark.
 *
 * The relay's session commits asynchronously: a crash that loses a settle
 * makes the next relay send the same events again under the same ids, and a
 * watermark can't outlive the settles it stands on, which come before it in
 * the WAL. A transaction with a verdict is flushed before it is visible.
 */
#include "postgres.h"

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "pgstat.h"
#include "storage/lmgr.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"

#include "log/clock_record.h"
#include "log/log.h"
#include "log/ring.h"
#include "log/text.h"
#include "log/writer.h"
#include "relay/claims.h"
#include "relay/count.h"
#include "relay/dead_letter.h"
#include "relay/destination.h"
#include "relay/doubt.h"
#include "relay/loss.h"
#include "relay/membership.h"
#include "relay/store.h"
#include "runtime/clock.h"
#include "runtime/feed.h"
#include "runtime/relays.h"
#include "runtime/settings.h"
#include "runtime/test_points.h"

/* ------------------------------------------------------------- the ledger */

static int
compare_acked(const void *a, const void *b)
{
	const OutboxAcked *left = a;
	const OutboxAcked *right = b;

	if (left->home != right->home)
		return left->home < right->home ? -1 : 1;
	if (left->destination != right->destination)
		return left->destination < right->destination ? -1 : 1;
	return left->position < right->position ? -1 : left->position > right->position;
}

/* A bitmap of entries' positions, relative to the first one's; NULL when they are contiguous. */
static bytea *
bitmap_of(const OutboxAcked *entries, int count)
{
	int			span = (int) (entries[count - 1].position - entries[0].position) + 1;
	int			size = VARHDRSZ + (span + 7) / 8;
	bytea	   *bits;
	uint8	   *bytes;

	if (span == count)
		return NULL;
	bits = palloc0(size);
	SET_VARSIZE(bits, size);
	bytes = (uint8 *) VARDATA(bits);
	for (int i = 0; i < count; i++)
	{
		int			n = (int) (entries[i].position - entries[0].position);

		bytes[n / 8] |= 1 << (n % 8);
	}
	return bits;
}

#ifdef USE_ASSERT_CHECKING
/* Whether one row can name exactly these entries. With a repeated position, it could also name a gap between them. */
static bool
fit_one_row(const OutboxAcked *entries, int count)
{
	for (int i = 1; i < count; i++)
	{
		if (entries[i].position <= entries[i - 1].position || entries[i].home != entries[0].home ||
			entries[i].destination != entries[0].destination)
			return false;
	}
	return entries[0].position >> OUTBOX_BUCKET_SHIFT == entries[count - 1].position >> OUTBOX_BUCKET_SHIFT;
}
#endif

/* One ledger row for entries of one child, destination and bucket. */
static void
insert_ledger_row(OutboxRelay *relay, OutboxWriter *writer, const OutboxAcked *entries, int count, TimestampTz now)
{
	const OutboxDestination *destination = &relay->destinations[entries[0].destination];
	bytea	   *bits = bitmap_of(entries, count);
	Datum		values[LEDGER_COLUMNS];
	bool		nulls[LEDGER_COLUMNS] = {false};

	values[LEDGER_BUCKET - 1] = Int64GetDatum(entries[0].position >> OUTBOX_BUCKET_SHIFT);
	values[LEDGER_SETTLED_AT - 1] = TimestampTzGetDatum(now);
	values[LEDGER_EPOCH - 1] = Int64GetDatum(relay->member.epoch);
	values[LEDGER_RELAY - 1] = Int16GetDatum(relay->member.place);
	values[LEDGER_LO - 1] = Int16GetDatum(entries[0].position & (OUTBOX_BUCKET_SIZE - 1));
	values[LEDGER_HI - 1] = Int16GetDatum(entries[count - 1].position & (OUTBOX_BUCKET_SIZE - 1));
	values[LEDGER_BITS - 1] = PointerGetDatum(bits);
	nulls[LEDGER_BITS - 1] = bits == NULL;
	values[LEDGER_STREAM - 1] = CStringGetTextDatum(destination->stream);
	values[LEDGER_STREAM_LIFE - 1] = Int32GetDatum((int32) destination->saved.life);
	values[LEDGER_STREAM_SEQUENCE - 1] = Int64GetDatum((int64) destination->mark.sequence);
	nulls[LEDGER_STREAM - 1] = nulls[LEDGER_STREAM_LIFE - 1] = nulls[LEDGER_STREAM_SEQUENCE - 1] = relay->session;
	outbox_writer_insert(writer, values, nulls, LEDGER_COLUMNS);
	if (bits != NULL)
		pfree(bits);
}

/*
 * Makes sure that entries' homes hold until the end of the transaction: the
 * ledger twin is locked, so the child can't be emptied. A row that was carried
 * over since it was read is looked for. One that is nowhere any more was
 * recorded long ago, by another relay: nothing to record, home -1.
 */
static void
pin_homes(OutboxRelay *relay, OutboxAcked *entries, int count)
{
	const OutboxCatalog *catalog = outbox_database_catalog(false);
	int			pinned = -1;

	for (int i = 0; i < count; i++)
	{
		while (entries[i].home != pinned && entries[i].home != -1)
		{
			int			child = outbox_home_child(entries[i].home);

			LockRelationOid(catalog->ledger[child], RowExclusiveLock);
			if (outbox_ring_home(relay->database, child) == entries[i].home)
				pinned = entries[i].home;
			else
				entries[i].home = outbox_ring_find(relay->database, catalog, entries[i].position);
		}
	}
}

/* Records the acked positions; the array is sorted on the way. */
static void
write_ledger(OutboxRelay *relay, TimestampTz now)
{
	const OutboxCatalog *catalog = outbox_database_catalog(false);
	OutboxAcked *entries = relay->acked + relay->acked_recorded;
	int			count = relay->acked_count - relay->acked_recorded;
	OutboxWriter writer;
	int			home = -1;

	pin_homes(relay, entries, count);
	qsort(entries, count, sizeof(OutboxAcked), compare_acked);
	for (int first = 0, next; first < count; first = next)
	{
		OutboxAcked *entry = &entries[first];

		next = first + 1;
		if (entry->home == -1)
			continue;
		while (next < count && entries[next].home == entry->home && entries[next].destination == entry->destination &&
			   entries[next].position >> OUTBOX_BUCKET_SHIFT == entry->position >> OUTBOX_BUCKET_SHIFT)
			next++;
		if (entry->home != home)
		{
			if (home != -1)
				outbox_writer_close(&writer);
			home = entry->home;
			outbox_writer_open(&writer, catalog->ledger[outbox_home_child(home)]);
			/* Otherwise each transaction would parse and plan the constraint ledger_positions. */
			writer.skips_constraints = true;
		}
		Assert(fit_one_row(entry, next - first));
		insert_ledger_row(relay, &writer, entry, next - first, now);
	}
	if (home != -1)
		outbox_writer_close(&writer);
}

/* ------------------------------------------------------------- deliveries */

Datum
outbox_store_array(Datum *values, int count, Oid type)
{
	int16		length;
	bool		by_value;
	char		align;

	get_typlenbyvalalign(type, &length, &by_value, &align);
	return PointerGetDatum(construct_array(values, count, type, length, by_value, align));
}

/* The state that a failure leaves its event in. */
static char
state_of(const OutboxRelay *relay, const OutboxFailure *entry)
{
	if (entry->final == NULL)
		return DELIVERY_RETRY;
	/* Without an order there are no successors to hold up. */
	if (!relay->preserve_order)
		return DELIVERY_FAILED;
	switch ((OutboxPoisonPolicy) outbox_poison_policy)
	{
		case OUTBOX_POISON_BLOCK:
			return DELIVERY_BLOCKING;
		case OUTBOX_POISON_PARK:
			return DELIVERY_PARKED;
		case OUTBOX_POISON_SKIP:
			break;
	}
	return DELIVERY_FAILED;
}

/* One statement for all; a position is in it once, because it is read again only after this. */
static void
write_failures(const OutboxRelay *relay)
{
	static const char query[] =
		"INSERT INTO outbox.delivery AS d (position, agg_hash, state, attempts, next_attempt_at, last_code, last_error, failed_at,"
		" may_be_delivered) SELECT position, agg_hash, state, attempts, CASE WHEN state = 'r' THEN next_at END, code, error,"
		" CASE WHEN state <> 'r' THEN pg_catalog.clock_timestamp() END, doubted"
		" FROM unnest($1::bigint[], $2::bigint[], $3::\"char\"[], $4::integer[], $5::timestamptz[], $6::integer[], $7::text[],"
		" $8::boolean[]) AS f (position, agg_hash, state, attempts, next_at, code, error, doubted)"
		" ON CONFLICT (position) DO UPDATE SET state = excluded.state,"
		" attempts = least(d.attempts::bigint + excluded.attempts, 2147483647),"
		" next_attempt_at = excluded.next_attempt_at, last_code = excluded.last_code, last_error = excluded.last_error,"
		" failed_at = excluded.failed_at, may_be_delivered = excluded.may_be_delivered";
	Oid			element[] = {INT8OID, INT8OID, CHAROID, INT4OID, TIMESTAMPTZOID, INT4OID, TEXTOID, BOOLOID};
	Oid			types[] = {INT8ARRAYOID, INT8ARRAYOID, CHARARRAYOID, INT4ARRAYOID, TIMESTAMPTZARRAYOID, INT4ARRAYOID, TEXTARRAYOID, BOOLARRAYOID};
	Datum	   *columns[lengthof(element)];
	Datum		values[lengthof(element)];
	int			count = relay->failure_count - relay->failures_recorded;

	Assert(outbox_ownership_is_fenced(&relay->member)); /* FENCE_LOCK */
	for (int i = 0; i < lengthof(element); i++)
		columns[i] = palloc(sizeof(Datum) * count);
	for (int i = 0; i < count; i++)
	{
		const OutboxFailure *entry = &relay->failures[relay->failures_recorded + i];

		columns[0][i] = Int64GetDatum(entry->position);
		columns[1][i] = Int64GetDatum((int64) entry->agg_hash);
		columns[2][i] = CharGetDatum(entry->state);
		columns[3][i] = Int32GetDatum(entry->counted ? 1 : 0);
		columns[4][i] = TimestampTzGetDatum(outbox_clock_timestamp(entry->retry_at));
		columns[5][i] = Int32GetDatum(entry->code);
		columns[6][i] = outbox_text_datum(entry->text);
		columns[7][i] = BoolGetDatum(entry->doubted);
	}
	for (int i = 0; i < lengthof(element); i++)
		values[i] = outbox_store_array(columns[i], count, element[i]);
	outbox_spi_run(query, lengthof(types), types, values);
}

/* Events that arrived in the end after they had failed: these positions. Under the fence, inside SPI_connect. */
void
outbox_store_close_deliveries(Datum *positions, int count)
{
	Oid			type = INT8ARRAYOID;
	Datum		value = outbox_store_array(positions, count, INT8OID);

	outbox_spi_run("UPDATE outbox.delivery SET state = 'd', attempts = least(attempts::bigint + 1, 2147483647), next_attempt_at = NULL"
				   " WHERE position = ANY ($1)",
				   1, &type, &value);
}

static void
write_deliveries(OutboxRelay *relay)
{
	Datum	   *positions = palloc(sizeof(Datum) * (relay->acked_count - relay->acked_recorded));
	int			count = 0;

	for (int i = relay->acked_recorded; i < relay->acked_count; i++)
	{
		if (relay->acked[i].has_delivery)
			positions[count++] = Int64GetDatum(relay->acked[i].position);
	}
	if (count == 0 && relay->failure_count == relay->failures_recorded)
		return;
	outbox_membership_fence(relay);
	outbox_spi_connect();
	if (relay->failure_count > relay->failures_recorded)
		write_failures(relay);
	if (count > 0)
		outbox_store_close_deliveries(positions, count);
	SPI_finish();
}

/* --------------------------------------------------------------- verdicts */

void
outbox_store_settle_position(OutboxRelay *relay, int64 position)
{
	if (!outbox_tracker_settle(relay->tracker, position))
		outbox_out_of_memory();
}

/* The verdict is on disk: the successors go on, wait, or follow. */
static void
enact(OutboxRelay *relay, const OutboxFailure *entry)
{
	Schedule   *schedule = outbox_schedule_of(relay, entry->final);
	SchedEvent *event = &entry->final->schedule;
	uint64		agg_hash = entry->agg_hash;

	outbox_dead_letter_tell(relay, entry);
	outbox_count_one(relay, entry->final, OUTBOX_COUNT_DEAD);
	outbox_claims_release(relay, entry->final->claim, entry->position);
	switch (entry->state)
	{
		case DELIVERY_BLOCKING:
			outbox_schedule_hold(schedule, event);
			break;
		case DELIVERY_PARKED:
			/* Read again, it is skipped as terminal, and what follows is parked: store_read.c. */
			outbox_store_settle_position(relay, entry->position);
			(void) hash_search(relay->parked, &agg_hash, HASH_ENTER, NULL);
			outbox_schedule_retry(schedule, event, 0, 0);
			break;
		default:
			outbox_store_settle_position(relay, entry->position);
			outbox_schedule_done(schedule, event, outbox_clock_now());
	}
}

/* ----------------------------------------------------------------- settle */

/* Writes the rows of all that was acknowledged and has failed since the last time, in the current transaction. */
void
outbox_store_record(OutboxRelay *relay)
{
	for (int i = relay->failures_recorded; i < relay->failure_count; i++)
	{
		OutboxFailure *entry = &relay->failures[i];

		entry->state = state_of(relay, entry);
		entry->doubted = outbox_doubt_exists(relay, entry->position);
		if (entry->final != NULL && entry->doubted)
			strcat(entry->text, "; " OUTBOX_DOUBT_TEXT);
		/* On disk before anybody sees it: a verdict that a crash took back could let a successor overtake its event. */
		if (entry->final != NULL)
			ForceSyncCommit();
	}
	write_ledger(relay, GetCurrentTimestamp());
	write_deliveries(relay);
	outbox_clock_record(relay->database);
	relay->acked_recorded = relay->acked_count;
	relay->failures_recorded = relay->failure_count;
}

/* After the commit: acts on what was recorded. */
void
outbox_store_enact(OutboxRelay *relay)
{
	/* All outcomes are recorded, and a worker has committed them (VERDICT_BEFORE_SUCCESSOR, WATERMARK_ON_RECORD). */
	Assert(relay->acked_recorded == relay->acked_count && relay->failures_recorded == relay->failure_count);
	Assert(relay->session || !IsTransactionState());
	OUTBOX_TEST_POINT("settled");
	outbox_count_settled(relay);
	for (int i = 0; i < relay->failures_recorded; i++)
	{
		if (relay->failures[i].final != NULL)
			enact(relay, &relay->failures[i]);
	}
	if (relay->failures_recorded > 0 && !relay->session)
		outbox_dead_letter_flush(relay);
	for (int i = 0; i < relay->acked_recorded; i++)
	{
		outbox_store_settle_position(relay, relay->acked[i].position);
		outbox_claims_release(relay, relay->acked[i].claim, relay->acked[i].position);
	}
	pg_atomic_fetch_add_u64(&relay->self->published, relay->acked_recorded);
	relay->acked_count = relay->acked_recorded = 0;
	relay->failure_count = relay->failures_recorded = 0;
	relay->settle_at = PG_INT64_MAX;
}

/* Records, in one short transaction, what was acknowledged and what failed since the last time. */
void
outbox_store_settle(OutboxRelay *relay)
{
	outbox_loss_record(relay, false);
	relay->settle_at = PG_INT64_MAX;
	if (relay->acked_count == 0 && relay->failure_count == 0)
		return;
	outbox_store_begin(relay);
	outbox_store_record(relay);
	OUTBOX_TEST_POINT("settle");
	outbox_store_end(relay);
	outbox_store_enact(relay);
}

/* -------------------------------------------------------------- watermark */

/* The lowest position that the relay has met and that isn't settled; PG_INT64_MAX if there is none. */
int64
outbox_store_first_open(OutboxRelay *relay)
{
	int64		unsettled = outbox_tracker_first_unsettled(relay->tracker);
	int64		unread = outbox_destinations_unread_from(relay);

	return Min(unsettled, unread);
}

/*
 * The highest position below which nothing is open, unread or, in this relay's
 * slots, unsettled. The order of the looks follows the way of a transaction:
 * bound, prepared array, ring (src/protocol.md).
 */
int64
outbox_store_own_watermark(OutboxRelay *relay)
{
	int64		highest = pg_atomic_read_u64(&relay->database->max_assigned);
	int64		open = outbox_feed_lowest_bound(relay->database);
	bool any;
	/* Min() evaluates an argument twice, and a second call could return more than the first. */
	int64 prepared = outbox_feed_lowest_prepared(relay->database, &any);
	int64 pushed = outbox_feed_lowest_pushed(relay->database, relay->member.place);

	open = Min(open, prepared);
	open = Min(open, pushed);
	if (relay->late.count > 0)
		open = Min(open, relay->late.ranges[0].lo);
	highest = Min(highest, relay->read_up_to);
	relay->met_up_to = Min(highest, open - 1);
	open = outbox_store_first_open(relay);
	return Min(relay->met_up_to, open - 1);
}

#ifdef USE_ASSERT_CHECKING
/*
 * Whether the feed has no position up to a watermark that the relay has computed. Bounds are left out, because a
 * transaction may announce a low one late. If the extension is created again, positions restart and memberships end.
 */
static bool
feed_is_above(const OutboxRelay *relay, int64 watermark)
{
	bool any;
	int64 prepared = outbox_feed_lowest_prepared(relay->database, &any);
	int64 pushed = outbox_feed_lowest_pushed(relay->database, relay->member.place);

	return watermark < Min(prepared, pushed) || !outbox_ownership_is_valid(&relay->member);
}
#endif

static void
write_watermark(OutboxRelay *relay, int64 watermark)
{
	Oid			types[] = {INT8OID};
	Datum		values[] = {Int64GetDatum(watermark)};

	outbox_store_begin(relay);
	outbox_membership_fence(relay);
	outbox_spi_connect();
	Assert(outbox_ownership_is_fenced(&relay->member)); /* FENCE_LOCK */
	/* Another relay may write the same at the same time. */
	outbox_spi_run("INSERT INTO outbox.watermark (position) VALUES ($1) ON CONFLICT DO NOTHING", 1, types, values);
	outbox_spi_run("DELETE FROM outbox.watermark WHERE position <"
				   " (SELECT position FROM outbox.watermark ORDER BY position DESC OFFSET 99 LIMIT 1)",
				   0, NULL, NULL);
	SPI_finish();
	outbox_store_end(relay);
	if (relay->session)
		relay->watermark_written = watermark; /* not yet: its transaction goes on */
	else
	{
		pgstat_report_stat(true);
		outbox_ownership_note_watermark(relay->database, watermark);
	}
}

/*
 * Forgets what lies below the watermark of the relay's own slots, and writes
 * that of all slots if it has moved.
 */
void
outbox_store_advance_watermark(OutboxRelay *relay)
{
	int64		own = outbox_store_own_watermark(relay);
	int64 unread = outbox_destinations_unread_from(relay);
	int64 seen = Min(relay->met_up_to, unread - 1);
	int64		common;

	outbox_loss_record(relay, true);
	common = outbox_membership_watermark(relay, own);
	Assert(feed_is_above(relay, own)); /* PREPARED_IN_WATERMARK, RING_IN_WATERMARK, DIRECTION */
	Assert(relay->late.count == 0 || own < relay->late.ranges[0].lo); /* LATE_IN_WATERMARK */
	Assert(own <= relay->read_up_to && own < unread); /* WATERMARK_ON_RECORD */
	Assert(own < outbox_tracker_first_unsettled(relay->tracker));
	/* The common watermark is the lowest of all owners, or 0 if it is unknown. */
	Assert(common <= own || common == 0 || relay->slots == 0);
	outbox_tracker_trim(relay->tracker, own);
	outbox_tracker_close(relay->tracker, seen);
	if (common > (int64) pg_atomic_read_u64(&relay->database->relays->watermark))
		write_watermark(relay, common);
}
