/*
 * store_read.c
 *	  What the relay reads of the log by position: what is new.
 *
 * One rule for live events, backlog, overflow and restart (src/protocol.md):
 * first the end of the numbers, then prepared transactions that have ended,
 * then the ring, then a snapshot; read up to that end only. Whoever holds a
 * position below it and isn't visible yet will push it. Each relay keeps the
 * rule by itself: it reads all rows, and passes over those of others' slots.
 *
 * A relay that has read all earlier pushes needs no snapshot if the new ones have
 * all brought their rows (handover.c): they are what a snapshot must show.
 *
 * Nothing is handed on that isn't durable: the commit log knows how far the
 * WAL must be flushed for a transaction that committed asynchronously.
 */
#include "postgres.h"

#include "access/xact.h"
#include "miscadmin.h"
#include "utils/memutils.h"

#include "log/standing.h"
#include "relay/destination.h"
#include "relay/membership.h"
#include "relay/pace.h"
#include "relay/store.h"
#include "relay/store_read.h"
#include "runtime/clock.h"
#include "runtime/feed.h"
#include "runtime/handover.h"
#include "runtime/relays.h"
#include "runtime/settings.h"
#include "runtime/test_points.h"

/* Ranges taken from the ring at once. */
#define DRAIN_BATCH 256

/* ---------------------------------------------------------------- ranges */

static void
add_range(OutboxRangeList *list, int64 lo, int64 hi)
{
	if (lo > hi)
		return;
	if (list->count == list->space)
	{
		int			space = Max(64, list->space * 2);

		if (list->ranges == NULL)
			list->ranges = MemoryContextAlloc(TopMemoryContext, space * sizeof(OutboxRange));
		else
			list->ranges = repalloc_huge(list->ranges, space * sizeof(OutboxRange));
		list->space = space;
	}
	list->ranges[list->count++] = (OutboxRange) {lo, hi};
}

static int
compare_ranges(const void *a, const void *b)
{
	int64		left = ((const OutboxRange *) a)->lo;
	int64		right = ((const OutboxRange *) b)->lo;

	return left < right ? -1 : left > right;
}

/* Sorted and without overlaps, so that an aggregate's rows are met in position order. */
static void
sort_ranges(OutboxRangeList *list)
{
	int			kept = 0;

	if (list->count < 2)
		return;
	qsort(list->ranges, list->count, sizeof(OutboxRange), compare_ranges);
	for (int i = 1; i < list->count; i++)
	{
		if (list->ranges[i].lo <= list->ranges[kept].hi + 1)
			list->ranges[kept].hi = Max(list->ranges[kept].hi, list->ranges[i].hi);
		else
			list->ranges[++kept] = list->ranges[i];
	}
	list->count = kept + 1;
}

/* What the pass has gone by is late; the rest it will meet itself. */
static void
note_pushed(OutboxRelay *relay, const OutboxFeedEntry *entries, int count)
{
	for (int i = 0; i < count; i++)
	{
		const OutboxRange *range = &entries[i].range;

		add_range(&relay->late, range->lo, Min(range->hi, relay->read_up_to));
		relay->pushed_up_to = Max(relay->pushed_up_to, range->hi);
	}
}

/*
 * Remembers of some of these pushes when they were committed, spread over all,
 * as far as there is room: a sample is enough to time the way from the commit.
 */
static void
sample_pushed(OutboxRelay *relay, const OutboxFeedEntry *entries, int count)
{
	int			room = OUTBOX_SAMPLES - relay->sample_count;
	int			step = room == 0 ? 0 : (count + room - 1) / room;
	int64		distance;

	if (room == 0 || count == 0)
		return;
	distance = GetCurrentTimestamp() - outbox_clock_now();
	for (int i = 0; i < count; i += step)
	{
		if (entries[i].committed_at != 0)
			relay->samples[relay->sample_count++] = (OutboxSample) {entries[i].range, entries[i].committed_at - distance};
	}
}

/* Samples that have been read make room. */
static void
drop_samples(OutboxRelay *relay)
{
	int			kept = 0;

	if (relay->late.count > 0)
		return;
	for (int i = 0; i < relay->sample_count; i++)
	{
		if (relay->samples[i].range.hi > relay->read_up_to)
			relay->samples[kept++] = relay->samples[i];
	}
	relay->sample_count = kept;
}

/* When a position was committed, by the relay's clock; 0: it isn't in the sample. */
static int64
commit_time(const OutboxRelay *relay, int64 position)
{
	for (int i = 0; i < relay->sample_count; i++)
	{
		if (position >= relay->samples[i].range.lo && position <= relay->samples[i].range.hi)
			return relay->samples[i].committed_at;
	}
	return 0;
}

/*
 * Steps 2 and 3 of the rule: what prepared array and ring hold, as far as the pass has gone by. Returns the
 * number of pushes; if these are fewer than DRAIN_BATCH, entries has them.
 */
static int
collect_late(OutboxRelay *relay, OutboxFeedEntry *entries)
{
	int			total = 0;
	int			count;

	/* A worker has no snapshot yet (PREPARED_BEFORE_SNAPSHOT, RING_BEFORE_SNAPSHOT). */
	Assert(relay->session || !IsTransactionState());
	drop_samples(relay);
	/* Another relay may have collected it, and pushed it into our ring before: so the ring comes second. */
	relay->keys_left_behind |= outbox_feed_collect_prepared(relay->database);
	do
	{
		count = outbox_feed_drain(relay->database, relay->member.place, entries, DRAIN_BATCH);
		note_pushed(relay, entries, count);
		sample_pushed(relay, entries, count);
		total += count;
	} while (count == DRAIN_BATCH);
	sort_ranges(&relay->late);
	return total;
}

/* ------------------------------------------------------------------ rows */

/* The schedule is to know of the row on which the scan stands, but not to hold its event. */
static void
defer(const OutboxReader *reader, const OutboxLogScan *scan, Schedule *schedule, uint64 key)
{
	if (!outbox_schedule_defer(schedule, key, outbox_log_scan_position(scan), outbox_reader_since(reader, scan), outbox_log_scan_priority(scan)))
		outbox_out_of_memory();
}

/* Hands a row that is new to the schedule. */
static void
hand_on(OutboxReader *reader, const OutboxLogScan *scan, const OutboxRoute *route)
{
	OutboxRelay *relay = reader->relay;
	OutboxDestination *destination = outbox_destinations_of_route(relay, route);
	uint64		agg_hash = outbox_log_scan_hash(scan, scan->tuple);
	int64		position = outbox_log_scan_position(scan);
	uint64		key = outbox_store_key(relay, agg_hash, position);
	OutboxEvent *event;
	bool was_scheduled;

	Assert(outbox_relay_owns(relay, agg_hash));
	if (outbox_schedule_would_defer(destination->schedule, key) || outbox_store_is_parked(relay, agg_hash))
	{
		defer(reader, scan, destination->schedule, key);
		return;
	}
	event = outbox_reader_build(reader, scan, route);
	event->committed_at = commit_time(relay, position);
	was_scheduled = event->schedule.not_before != 0 && event->schedule.not_before > event->schedule.since &&
		event->schedule.not_before <= reader->now;
	if (outbox_schedule_add(destination->schedule, &event->schedule, reader->now) == SCHEDULE_NO_MEMORY)
		outbox_out_of_memory();
	/* One whose time has come ranks behind its neighbours in the log, so it must not take their room. */
	if (was_scheduled && outbox_pace_is_full(destination))
		outbox_schedule_reread(destination->schedule, key);
}

static void
see(OutboxReader *reader, int64 position)
{
	if (outbox_tracker_see(reader->relay->tracker, position) == TRACKER_NO_MEMORY)
		outbox_out_of_memory();
}

/*
 * Tells the schedule of the unseen rows of an aggregate in from..to, which it then reads by their rank. A snapshot
 * that shows a row also shows its predecessors.
 */
static void
take_predecessors(OutboxReader *reader, OutboxDestination *destination, uint64 agg_hash, int64 from, int64 to)
{
	OutboxRelay *relay = reader->relay;
	OutboxLogMerge merge;

	outbox_log_merge_open_aggregate(&merge, relay->database, outbox_ring_reaching(relay->database, relay->children, from),
									agg_hash, from, to, BackwardScanDirection);
	for (; merge.at != NULL; outbox_log_merge_next(&merge))
	{
		int64 position = outbox_log_merge_position(&merge);

		outbox_membership_tick(relay);
		if (!outbox_tracker_is_seen(relay->tracker, position))
		{
			see(reader, position);
			defer(reader, merge.at, destination->schedule, agg_hash);
			destination->unread -= destination->unread > 1;
		}
		else if (position > relay->unordered_up_to || !outbox_tracker_is_settled(relay->tracker, position))
			break;
	}
	outbox_log_merge_close(&merge);
}

/*
 * From where on a row may have unseen predecessors; PG_INT64_MAX if it has none.
 *
 * They may be in the lane of another priority. Or they are of its own transaction: the pass may have gone by
 * those while that was open, and if it became visible between the drain and the snapshot, its push comes in the
 * next round only. All older ones of the aggregate were pushed before the transaction drew its first position.
 */
static int64
predecessors_from(const OutboxRelay *relay, const OutboxDestination *destination, const OutboxLogScan *scan)
{
	int64 follows = outbox_log_scan_int64(scan, scan->tuple, LOG_FOLLOWS, 0);

	if (!relay->preserve_order)
		return PG_INT64_MAX;
	if (follows != 0 && !outbox_tracker_is_seen(relay->tracker, follows))
		return outbox_tracker_watermark(relay->tracker) + 1;
	if (destination->lanes.count > 0 &&
		outbox_lanes_may_cross(&destination->lanes, outbox_log_scan_priority(scan), outbox_log_scan_hash(scan, scan->tuple)))
		return outbox_lanes_first(&destination->lanes).from;
	return PG_INT64_MAX;
}

/*
 * Whether a row of the pass is left for outbox_store_catch_up(). Once one row of a
 * lane is, all later ones must be, or they would overtake it.
 */
static bool
passes_over(OutboxReader *reader, OutboxDestination *destination, const OutboxLogScan *scan)
{
	int priority;

	if (!reader->goes_first && !destination->slow && destination->lanes.count == 0)
		return false;
	priority = outbox_log_scan_priority(scan);
	if (outbox_lanes_find(&destination->lanes, priority) == NULL && outbox_pace_takes(destination, outbox_schedule_rank(reader->since, priority)))
		return false;
	outbox_lanes_add(&destination->lanes, priority, outbox_log_scan_position(scan), reader->since, outbox_log_scan_hash(scan, scan->tuple),
					 (size_t) outbox_relay_memory * 1024 / 8 / reader->relay->destination_count);
	destination->unread++;
	return true;
}

/* The same for a row that outbox_store_catch_up() meets. */
static bool
stays_behind(OutboxReader *reader, OutboxDestination *destination, const OutboxLogScan *scan)
{
	Lane *lane = destination->catching_up;
	int64 position = outbox_log_scan_position(scan);

	/* A row before its lane was committed after the pass went by, so its push is on the way. */
	if (lane == NULL || position < lane->from || outbox_log_scan_priority(scan) != lane->priority)
		return true;
	if (outbox_pace_takes(destination, outbox_schedule_rank(reader->since, lane->priority)))
		return false;
	lane->from = position;
	lane->since = reader->since;
	destination->catching_up = NULL;
	if (--reader->catching_up == 0)
		reader->budget = 0;
	return true;
}

/*
 * A row of the pass, or of a late range: hands it to the schedule unless it is
 * known. False: not now, because the schedule has no room, or the row's
 * predecessors need a snapshot, or may be on their way into another child.
 */
static bool
take_row(OutboxReader *reader, const OutboxLogScan *scan)
{
	OutboxRelay *relay = reader->relay;
	int64		position = outbox_log_scan_position(scan);
	const OutboxRoute *route;
	OutboxDestination *destination;
	int64 unseen_from;

	if (outbox_tracker_is_seen(relay->tracker, position))
		return true;
	if (!outbox_relay_owns(relay, outbox_log_scan_hash(scan, scan->tuple)))
	{
		/* Another relay's: so that the watermark of ours gets by. */
		outbox_store_settle_position(relay, position);
		return true;
	}
	reader->since = outbox_reader_since(reader, scan);
	relay->read_since = Max(relay->read_since, reader->since);
	route = outbox_store_route(relay, scan, scan->tuple);
	destination = outbox_destinations_of_route(relay, route);
	if (reader->catching_up > 0 ? stays_behind(reader, destination, scan) : passes_over(reader, destination, scan))
		return true;
	if (!outbox_schedule_has_room(destination->schedule))
		return false;
	unseen_from = predecessors_from(relay, destination, scan);
	if (unseen_from < position && (reader->has_copies || relay->children_missing != 0))
		return false;
	see(reader, position);
	if (reader->catching_up > 0 && destination->unread > 1)
		destination->unread--;
	if (unseen_from < position)
		take_predecessors(reader, destination, outbox_log_scan_hash(scan, scan->tuple), unseen_from, position - 1);
	hand_on(reader, scan, route);
	return true;
}

/*
 * Reads positions lo..hi in order until the budget or the schedule's room is
 * used up. Returns the last position that is done with: hi, or less.
 */
static int64
read_range(OutboxReader *reader, int64 lo, int64 hi)
{
	OutboxRelay *relay = reader->relay;
	OutboxLogMerge merge;
	int64		done;

	outbox_log_merge_open(&merge, relay->database, outbox_ring_reaching(relay->database, relay->children, lo), lo, hi,
						  ForwardScanDirection);
	for (; merge.at != NULL && reader->budget > 0; outbox_log_merge_next(&merge))
	{
		CHECK_FOR_INTERRUPTS();
		outbox_membership_tick(relay);
		if (!take_row(reader, merge.at))
			break;
		reader->budget--;
	}
	done = merge.at == NULL ? hi : outbox_log_merge_position(&merge) - 1;
	outbox_log_merge_close(&merge);
	return done;
}

/* Reads late ranges, lowest first; what the budget doesn't allow stays in the list. */
static void
read_late(OutboxReader *reader)
{
	OutboxRangeList *late = &reader->relay->late;
	int			finished = 0;

	while (finished < late->count && reader->budget > 0)
	{
		OutboxRange *range = &late->ranges[finished];
		int64		done = read_range(reader, range->lo, range->hi);

		if (done < range->hi)
		{
			range->lo = done + 1;
			break;
		}
		finished++;
	}
	if (finished > 0)
		memmove(late->ranges, late->ranges + finished, (late->count - finished) * sizeof(OutboxRange));
	late->count -= finished;
}

/* Reads (after, end], without stretches that are known already. Returns the last position that is done with. */
static int64
read_pass(OutboxReader *reader, int64 after, int64 end)
{
	int64		first;
	int64		last;

	while (reader->budget > 0 && after < end && outbox_tracker_unseen(reader->relay->tracker, after + 1, end, &first, &last))
	{
		after = read_range(reader, first, last);
		if (after < last)
			return after;
	}
	return reader->budget > 0 ? Max(after, end) : after;
}

/* Whether these pushes are all that is to be read up to end, and have all brought their rows. */
static bool
all_handed_over(const OutboxRelay *relay, const OutboxFeedEntry *entries, int count, int64 end)
{
	StaticAssertStmt(OUTBOX_HANDOVER_ROWS < DRAIN_BATCH, "entries has all of so many pushes");
	if (count == 0 || count > OUTBOX_HANDOVER_ROWS || relay->more_to_read)
		return false;
	for (int i = 0; i < count; i++)
	{
		/* Above the end, a prepared predecessor may have committed since those were looked at. */
		if (!entries[i].handed_over || entries[i].range.hi > end)
			return false;
	}
	return true;
}

/*
 * Whether only a transaction will do: outbox.flush() asks for what is visible, pushed or not;
 * the database may have been disarmed, or the extension dropped; a row may be unreadable.
 */
static bool
must_look(const OutboxRelay *relay, uint64 flush_calls)
{
	return relay->session || relay->careful || flush_calls != relay->flush_read || outbox_standing_in_doubt() ||
		pg_atomic_read_u32(&relay->database->leave_calls) != relay->leave_calls;
}

/*
 * Takes their rows in the order of the pushes, which is that of each aggregate; then nothing
 * is left to read up to end. Where it must stop, the log is read as if it hadn't begun.
 */
static void
read_handed_over(OutboxReader *reader, const OutboxFeedEntry *entries, int count, int64 end)
{
	OutboxRelay *relay = reader->relay;

	for (int i = 0; i < count; i++)
	{
		OutboxRowCopy copy;
		OutboxLogScan scan;

		Assert(entries[i].handed_over && entries[i].range.lo == entries[i].range.hi); /* HANDOVER_ALL_ROWS */
		Assert(entries[i].range.hi <= end); /* HANDOVER_UP_TO_END */
		if (!outbox_handover_take(relay->database, entries[i].range.lo, &copy) ||
			!outbox_log_scan_copy(&scan, &copy) || !take_row(reader, &scan))
			return;
	}
	relay->late.count = 0;
	relay->read_up_to = Max(relay->read_up_to, end);
}

/* Reads what is new, by the rule in the head comment, as far as there is room. */
void
outbox_store_read(OutboxRelay *relay)
{
	OutboxReader reader = outbox_reader_begin(relay);
	uint64		flush_calls = pg_atomic_read_u64(&relay->database->relays->flush_calls);
	int64		end = pg_atomic_read_u64(&relay->database->max_assigned);
	OutboxFeedEntry entries[DRAIN_BATCH];
	int			count;

	pg_memory_barrier();
	reader.goes_first = outbox_pace_log_goes_first(relay);
	count = collect_late(relay, entries);
	OUTBOX_TEST_POINT("drained");
	if (all_handed_over(relay, entries, count, end) && !must_look(relay, flush_calls))
	{
		reader.has_copies = true;
		read_handed_over(&reader, entries, count, end);
		reader.has_copies = false;
	}
	if (relay->late.count > 0 || relay->read_up_to < end)
	{
		int64		from = relay->late.count > 0 ? relay->late.ranges[0].lo : relay->read_up_to + 1;
		TimestampTz started = GetCurrentTimestamp();

		/* Rows of a transaction are read together with its earlier ones. */
		outbox_store_begin_reading(relay, Min(from, outbox_tracker_watermark(relay->tracker) + 1), from);
		read_late(&reader);
		if (relay->late.count == 0)
			relay->read_up_to = read_pass(&reader, relay->read_up_to, end);
		outbox_store_end(relay);
		outbox_reader_log(&reader, "read", started);
	}
	outbox_reader_make_durable(&reader);
	relay->behind = relay->late.count > 0 || relay->read_up_to < end;
	/* A push may lie above the end that was read before it. */
	relay->more_to_read = relay->behind || relay->read_up_to < relay->pushed_up_to;
	relay->flush_read = flush_calls;
	pg_atomic_write_u64(&relay->self->read_up_to, relay->read_up_to);
}

/* Reads rows that were passed over, in one pass for all destinations that want some. */
void
outbox_store_catch_up(OutboxRelay *relay)
{
	int64 from = outbox_pace_catch_up_from(relay);
	OutboxReader reader;
	TimestampTz started;
	int64		done;

	if (from == PG_INT64_MAX)
		return;
	reader = outbox_reader_begin(relay);
	started = GetCurrentTimestamp();
	for (int i = 0; i < relay->destination_count; i++)
	{
		OutboxDestination *destination = &relay->destinations[i];

		destination->catching_up = unconstify(Lane *, outbox_pace_lane(relay, destination));
		reader.catching_up += destination->catching_up != NULL;
	}
	outbox_store_begin_reading(relay, outbox_tracker_watermark(relay->tracker) + 1, from);
	done = read_pass(&reader, from - 1, relay->read_up_to);
	outbox_store_end(relay);
	outbox_reader_log(&reader, "caught up with", started);
	outbox_reader_make_durable(&reader);
	for (int i = 0; i < relay->destination_count; i++)
	{
		OutboxDestination *destination = &relay->destinations[i];
		Lane *lane = destination->catching_up;

		if (lane == NULL || done < lane->from)
			continue;
		lane->from = done + 1;
		lane->since = Max(lane->since, reader.since);
		if (done >= relay->read_up_to)
			outbox_lanes_remove(&destination->lanes, lane);
		if (destination->lanes.count == 0)
			destination->unread = 0;
	}
}
