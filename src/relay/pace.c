/*
 * pace.c
 *	  What a relay reads next, and what may be sent meanwhile.
 *
 * A destination gets its events from three sources: the pass over the log, the lanes of rows that the pass went
 * by, and the refills of aggregates that its schedule knows. Each source has a bound on the ranks of its events.
 * The source with the best bound gets the room, and no head is sent while a source may have a better one and
 * could be read. So the order of priority holds for the whole backlog, although few events are in memory.
 *
 * Without priorities the log is in the order of the ranks, and the pass only reads what the destinations can take.
 */
#include "relay/pace.h"

#include "relay/destination.h"
#include "runtime/clock.h"
#include "runtime/settings.h"

/* A destination is slow if it gets fewer acknowledgements in this time than it holds events. */
#define JUDGE_US INT64CONST(250000)

/* Neighbours in the log differ a little in age, which is no reason to read on. */
#define SAME_AGE_US 10000

void
outbox_pace_tick(OutboxRelay *relay, int64 now)
{
	(void) outbox_clock_was_set();
	for (int i = 0; i < relay->destination_count; i++)
		outbox_schedule_tick(relay->destinations[i].schedule, now, outbox_clock_timestamp(0));
	relay->crowded = outbox_destinations_counts(relay).unloaded >= outbox_max_waiting_aggregates;
}

static int64
held_by(const OutboxDestination *destination)
{
	ScheduleCounts counts;

	outbox_schedule_get_counts(destination->schedule, &counts);
	return counts.held;
}

static int
read_ahead(void)
{
	return OUTBOX_READ_AHEAD * outbox_max_in_flight;
}

bool
outbox_pace_is_full(const OutboxDestination *destination)
{
	return !outbox_schedule_has_room(destination->schedule) || held_by(destination) >= read_ahead();
}

/* Whether a row of this rank is taken, where it could also be passed over. */
bool
outbox_pace_takes(const OutboxDestination *destination, int64 rank)
{
	return rank < destination->front ? outbox_schedule_has_room(destination->schedule) : !outbox_pace_is_full(destination);
}

/* ----------------------------------------------------------------- the pass */

/* No row that the pass has yet to meet has a better rank. */
static int64
log_bound(const OutboxRelay *relay)
{
	bool may_be_urgent = (int64) pg_atomic_read_u64(&relay->database->urgent_up_to) > relay->met_up_to;

	return outbox_schedule_rank(relay->read_since + SAME_AGE_US, may_be_urgent ? OUTBOX_MAX_PRIORITY : 0);
}

/* Rows that were committed after the pass went by can be older than all that is in memory. */
static bool
has_late_rows(const OutboxRelay *relay)
{
	return relay->late.count > 0 || outbox_feed_lowest_pushed(relay->database, relay->member.place) <= relay->read_up_to;
}

/* Whether the pass must go on even if it has to pass over rows. Lanes can be read only after the late ranges. */
bool
outbox_pace_log_goes_first(const OutboxRelay *relay)
{
	int64 bound = log_bound(relay);

	for (int i = 0; i < relay->destination_count; i++)
	{
		const OutboxDestination *destination = &relay->destinations[i];

		if (bound < outbox_schedule_front(destination->schedule) || (relay->late.count > 0 && destination->lanes.count > 0) ||
			(!outbox_schedule_has_room(destination->schedule) && has_late_rows(relay)))
			return true;
	}
	return false;
}

/* Whether the destinations that keep up have room for more of the log. */
static bool
have_room(const OutboxRelay *relay)
{
	int64		held = 0;

	for (int i = 0; i < relay->destination_count; i++)
	{
		const OutboxDestination *destination = &relay->destinations[i];

		if (destination->slow || destination->lanes.count > 0)
			continue;
		if (!outbox_schedule_has_room(destination->schedule))
			return false;
		held += held_by(destination);
	}
	return held < read_ahead();
}

bool
outbox_pace_wants_log(const OutboxRelay *relay)
{
	return !relay->crowded && (have_room(relay) || outbox_pace_log_goes_first(relay));
}

/*
 * While reading is held up, or a destination is slow, decides at intervals which
 * ones are slow. A wrong decision costs only a second pass over some rows.
 */
void
outbox_pace_judge(OutboxRelay *relay, int64 now)
{
	bool		watched = relay->judge_at != PG_INT64_MAX;
	bool		any_slow = false;

	if (relay->destination_count == 1 || (watched && now < relay->judge_at))
		return;
	for (int i = 0; i < relay->destination_count; i++)
	{
		OutboxDestination *destination = &relay->destinations[i];

		if (watched)
			destination->slow = destination->acks < held_by(destination) + !outbox_schedule_has_room(destination->schedule);
		destination->acks = 0;
		any_slow |= destination->slow;
	}
	relay->judge_at = any_slow || !have_room(relay) ? now + JUDGE_US : PG_INT64_MAX;
}

/* ---------------------------------------------------------- lanes and refills */

/* The bound of the pass, if it is known to have rows left. New commits don't count, or they could stop all sending. */
static int64
backlog_bound(const OutboxRelay *relay)
{
	return relay->behind && !relay->crowded ? log_bound(relay) : PG_INT64_MAX;
}

/* The best rank among a destination's events that its schedule doesn't know, as far as they may be read. */
int64
outbox_pace_unread(const OutboxRelay *relay, const OutboxDestination *destination)
{
	const Lane *lane = relay->crowded ? NULL : outbox_lanes_best(&destination->lanes);
	int64 bound = backlog_bound(relay);

	return lane == NULL ? bound : Min(bound, outbox_schedule_rank(lane->since, lane->priority));
}

/*
 * The lane that a destination is to read now, or NULL. Late ranges come first, because they may move a lane back.
 * Then each row up to read_up_to has its predecessors of other transactions seen, or in a lane.
 */
const Lane *
outbox_pace_lane(const OutboxRelay *relay, const OutboxDestination *destination)
{
	const Lane *lane = outbox_lanes_best(&destination->lanes);
	int64 rank;

	if (lane == NULL || relay->crowded || relay->late.count > 0 || !outbox_schedule_has_room(destination->schedule))
		return NULL;
	rank = outbox_schedule_rank(lane->since, lane->priority);
	if (rank > backlog_bound(relay) || rank > outbox_schedule_unloaded(destination->schedule))
		return NULL;
	/* Otherwise there must be enough room to make a pass worth while. */
	return rank < outbox_schedule_front(destination->schedule) || held_by(destination) < read_ahead() / 2 ? lane : NULL;
}

/* The lowest position of those lanes; PG_INT64_MAX if there is none. */
int64
outbox_pace_catch_up_from(const OutboxRelay *relay)
{
	int64		from = PG_INT64_MAX;

	for (int i = 0; i < relay->destination_count; i++)
	{
		const Lane *lane = outbox_pace_lane(relay, &relay->destinations[i]);

		if (lane != NULL)
			from = Min(from, lane->from);
	}
	return from;
}

bool
outbox_pace_refill_is_due(const OutboxRelay *relay)
{
	for (int i = 0; i < relay->destination_count; i++)
	{
		if (outbox_schedule_refill_is_due(relay->destinations[i].schedule, outbox_pace_unread(relay, &relay->destinations[i])))
			return true;
	}
	return false;
}

bool
outbox_pace_has_reading(const OutboxRelay *relay)
{
	if (relay->slots != 0 && relay->more_to_read && outbox_pace_wants_log(relay))
		return true;
	return outbox_pace_catch_up_from(relay) != PG_INT64_MAX || outbox_pace_refill_is_due(relay);
}
