/*
 * backlog.c
 *	  How much is pending: relays say it in shared memory, where outbox.flush()
 *	  reads it (flush.c).
 *
 * A relay knows the number of its pending events
 * and the lowest position among them; what it hasn't read yet is counted by
 * position, which is an upper bound.
 */
#include "relay/backlog.h"

#include "relay/destination.h"
#include "relay/store.h"
#include "runtime/clock.h"
#include "runtime/relays.h"
#include "runtime/settings.h"

/* A walk over many aggregates, so not in each round. */
#define OLDEST_US INT64CONST(1000000)

/* What waits for longer is late to outbox.health() when outbox.lag_warning is off, as outbox.lag_limit() says. */
#define LAG_LIMIT_US (5 * USECS_PER_MINUTE)

/* --------------------------------------------------------------- relay side */

/* Somebody wants to know what was committed before he asked: read at once. */
bool
outbox_backlog_is_asked(const OutboxRelay *relay)
{
	return pg_atomic_read_u64(&relay->database->relays->flush_calls) != pg_atomic_read_u64(&relay->self->flush_seen);
}

/* The relay loads everything afresh: what it said doesn't hold any more. */
void
outbox_backlog_forget(OutboxRelay *relay)
{
	pg_atomic_write_u64(&relay->self->open_from, 0);
	pg_atomic_write_u64(&relay->self->flush_seen, 0);
}

/*
 * Since when a destination's oldest event has been due; 0 if none is. A stored time may be -infinity, which has no
 * age. The status of all databases would fail on it.
 */
static TimestampTz
oldest_due(OutboxDestination *destination)
{
	int64 known = outbox_schedule_oldest(destination->schedule);
	Lane unread = outbox_lanes_first(&destination->lanes);
	int64 since = Min(known, unread.since);

	return since == PG_INT64_MAX ? 0 : outbox_clock_timestamp(Max(since, outbox_clock_at(1)));
}

/*
 * Whether something waits for too long: shown in shared memory, logged once, and
 * once when it is over. A session, or without outbox.lag_warning, shows it only.
 */
static void
watch_lag(OutboxRelay *relay, int64 now, TimestampTz oldest, int64 pending)
{
	OutboxPlace *self = relay->self;
	TimestampTz	since = pg_atomic_read_u64(&self->late_since);
	TimestampTz	time = outbox_clock_timestamp(now);
	int64		limit = outbox_lag_warning < 0 ? LAG_LIMIT_US : outbox_lag_warning * INT64CONST(1000);
	bool		late = oldest != 0 && time - oldest > limit;

	/* After a change of slots nothing is known until it is read. */
	if (!late && (relay->more_to_read || relay->late.count > 0))
		return;
	pg_atomic_write_u64(&self->late_since, late ? oldest : 0);
	if (late == (since != 0) || relay->session || outbox_lag_warning < 0)
		return;
	if (late)
		ereport(WARNING,
				(errmsg("outbox events wait for longer than \"outbox.lag_warning\""),
				 errdetail("The oldest has waited for %lld s; %lld are pending.", (long long) ((time - oldest) / USECS_PER_SEC),
						   (long long) pending),
				 errhint("outbox.health() says why.")));
	else
		ereport(LOG,
				(errmsg("outbox events are no longer late"),
				 errdetail("The oldest late event began to wait %lld s ago.", (long long) ((time - since) / USECS_PER_SEC))));
}

/* A relay may hang, or never call again. So it leaves the time from which something is due, even if that is to come. */
static void
say_due_from(OutboxRelay *relay, bool has_due, int64 now)
{
	TimestampTz from = pg_atomic_read_u64(&relay->self->oldest_pending);
	int64 next = has_due ? now : outbox_destinations_next_timer(relay);

	if (from == 0 && next != PG_INT64_MAX)
		from = outbox_clock_timestamp(Max(next, now));
	pg_atomic_write_u64(&relay->self->due_from, from);
}

void
outbox_backlog_say(OutboxRelay *relay, int64 now)
{
	OutboxPlace *self = relay->self;
	ScheduleCounts counts = outbox_destinations_counts(relay);
	int64		pending = counts.held + counts.deferred + relay->acked_count;
	int64 unread_from = outbox_destinations_unread_from(relay);
	int64		oldest = PG_INT64_MAX;

	for (int i = 0; i < relay->late.count; i++)
		pending += outbox_backlog_rank(relay->database, relay->late.ranges[i].hi) -
			outbox_backlog_rank(relay->database, relay->late.ranges[i].lo - 1);
	pg_atomic_write_u64(&self->known_pending, pending);
	pg_atomic_write_u64(&self->scheduled, counts.scheduled);
	pg_atomic_write_u32(&self->crowded, relay->crowded);
	if (counts.held + counts.deferred == counts.scheduled)
	{
		pg_atomic_write_u64(&self->oldest_pending, 0);
		if (pg_atomic_read_u64(&self->late_since) != 0)
			watch_lag(relay, now, 0, pending);
	}
	else if (now >= relay->oldest_at)
	{
		for (int i = 0; i < relay->destination_count; i++)
		{
			TimestampTz since = oldest_due(&relay->destinations[i]);

			if (since != 0)
				oldest = Min(oldest, since);
			if (relay->destinations[i].status != NULL)
				pg_atomic_write_u64(&relay->destinations[i].status->oldest_pending, since);
		}
		if (oldest == PG_INT64_MAX)
			oldest = 0;
		pg_atomic_write_u64(&self->oldest_pending, oldest);
		watch_lag(relay, now, oldest, pending);
		relay->oldest_at = now + OLDEST_US;
	}
	say_due_from(relay, counts.held + counts.deferred > counts.scheduled, now);

	unread_from = Min(unread_from, relay->late.count > 0 ? relay->late.ranges[0].lo : Min(relay->read_up_to, PG_INT64_MAX - 1) + 1);
	pg_atomic_write_u64(&self->unread_from, relay->slots == 0 ? 0 : unread_from);

	/* In this order: whoever sees that a call was seen must see what it led to. */
	pg_atomic_write_u64(&self->open_from, outbox_store_first_open(relay));
	pg_write_barrier();
	if (!relay->more_to_read && relay->late.count == 0)
		pg_atomic_write_u64(&self->flush_seen, relay->flush_read);
}
