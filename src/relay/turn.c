/*
 * turn.c
 *	  Tells the launcher whether a relay needs its worker, and gives the worker back
 *	  without losing a wake-up.
 *
 * A relay that is asked to go waits for what is in flight and records it. Then it
 * sets OutboxRelays.due_at, looks for work once more, lowers due_at to the time of
 * its first timer, and leaves. Whoever has work for relays makes it visible first
 * and then lowers due_at, if that is set. So either the last look finds the work,
 * or its author finds due_at. The launcher starts a relay when due_at has come.
 */
#include "relay/turn.h"

#include "storage/ipc.h"

#include "relay/destination.h"
#include "relay/pace.h"
#include "runtime/clock.h"
#include "runtime/settings.h"

/* A session that ends a transaction may die before it wakes anybody, so a relay looks again after this time. */
#define OPEN_TRANSACTION_US INT64CONST(5000000)

static bool
is_connecting(const OutboxRelay *relay)
{
	for (int i = 0; i < outbox_relay_connections(relay); i++)
	{
		BrokerStatus broker;

		broker_get_status(relay->destinations[i].broker, &broker);
		if (broker.state != BROKER_ONLINE && broker.text[0] == '\0')
			return true;
	}
	return false;
}

/* Whether the relay could do something now. What waits for a time, an operator or the broker doesn't count. */
static bool
has_work(const OutboxRelay *relay, bool can_read, int64 now)
{
	if (can_read || relay->reload_wanted || relay->rerouted || relay->acked_count > 0 || relay->failure_count > 0 ||
		outbox_pace_catch_up_from(relay) != PG_INT64_MAX)
		return true;
	for (int i = 0; i < relay->destination_count; i++)
	{
		const OutboxDestination *destination = &relay->destinations[i];
		ScheduleCounts counts;

		outbox_schedule_get_counts(destination->schedule, &counts);
		if (counts.in_flight > 0 || destination->mark.in_doubt)
			return true;
		if (destination->reported.state == OUTBOX_RELAY_ACTIVE &&
			(counts.aggregates > counts.waiting || outbox_schedule_next_timer(destination->schedule) <= now))
			return true;
	}
	return false;
}

/*
 * The turn begins when the relay has tried to connect, and has either published
 * or read all that it can. Otherwise a slow start could use up every turn.
 */
static bool
has_begun(const OutboxRelay *relay, bool can_read)
{
	static int64 published_before = -1;
	int64		published = pg_atomic_read_u64(&relay->self->published);

	if (published_before < 0)
		published_before = published;
	return !is_connecting(relay) && (!can_read || published > published_before);
}

/* After each round. can_read: there is more to read, and room for it. */
void
outbox_turn_report(OutboxRelay *relay, bool can_read)
{
	OutboxPlace *self = relay->self;
	int64		now = outbox_clock_now();

	if (pg_atomic_read_u64(&self->turn_began) == 0)
	{
		if (!has_begun(relay, can_read))
			return;
		pg_atomic_write_u64(&self->turn_began, now);
	}
	if (has_work(relay, can_read, now))
		pg_atomic_write_u64(&self->idle_since, 0);
	else if (pg_atomic_read_u64(&self->idle_since) == 0)
		pg_atomic_write_u64(&self->idle_since, now);
}

bool
outbox_turn_is_over(const OutboxRelay *relay)
{
	return pg_atomic_read_u64(&relay->self->give_back) != 0;
}

/* Before the last look for work. */
void
outbox_turn_announce_end(OutboxRelay *relay)
{
	(void) pg_atomic_exchange_u64(&relay->database->relays->due_at, PG_INT64_MAX);
}

/* Whether another relay of the server is there, or has left aggregates that this one knows nothing of. */
static bool
has_company(const OutboxRelay *relay)
{
	for (int i = 0; i < OUTBOX_SERVER_RELAYS; i++)
	{
		if (i != relay->member.place && pg_atomic_read_u32(&relay->database->relays->places[i].pid) != 0)
			return true;
	}
	return outbox_ownership_wants_change(&relay->member);
}

/* When the database needs a relay again if nobody calls one. */
static int64
next_turn(const OutboxRelay *relay, bool can_read, int64 now)
{
	OutboxRelayState state = relay->self->status.state;
	int64		due = Min(Min(relay->requests_at, relay->audit_at), outbox_destinations_next_timer(relay));
	bool		prepared;

	if (has_work(relay, can_read, now) || has_company(relay))
		return now;
	(void) outbox_feed_lowest_prepared(relay->database, &prepared);
	if (prepared || outbox_feed_lowest_bound(relay->database) != PG_INT64_MAX)
		due = Min(due, now + OPEN_TRANSACTION_US);
	if (state != OUTBOX_RELAY_ACTIVE && state != OUTBOX_RELAY_PAUSED)
		due = Min(due, now + outbox_retry_max_delay * INT64CONST(1000));
	/* A probe that is overdue could not be sent, and a new relay would fare no better. */
	for (int i = 0; i < relay->destination_count; i++)
	{
		int64		probe_at = outbox_flow_next_time(&relay->destinations[i].flow);

		if (probe_at > now)
			due = Min(due, probe_at);
	}
	return Max(due, now);
}

/* After the last look for work. */
void
outbox_turn_end(OutboxRelay *relay, bool can_read)
{
	outbox_shmem_leave_until(relay->database, next_turn(relay, can_read, outbox_clock_now()));
	relay->asked = relay->gave_back = true;
	proc_exit(0);
}
