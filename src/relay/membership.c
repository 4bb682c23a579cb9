/*
 * membership.c
 *	  A relay as a member of its database: keeps its lease, and goes when it is none any more.
 *
 * A relay works on the aggregates of its slots only. To change them it drains
 * (relay.c): it sends nothing more, waits for the outcomes of what is in
 * flight, records them, and then, holding nothing, gives back, claims, and
 * reads everything afresh.
 *
 * A relay that finds itself revoked, or that stood still for half its lease and
 * so may be any moment, sends nothing, records nothing and leaves the process;
 * the bytes that its connection hadn't sent go with it. The launcher starts
 * another one.
 */
#include "relay/membership.h"
#include "runtime/clock.h"
#include "runtime/relays.h"
#include "runtime/settings.h"

#define TICK_US INT64CONST(100000)

/* By the clock of ownership.c. */
static int64 checked_at;
static int64 renewed_at;
static bool rests;

/* After a stretch of work that may be long, whatever is found: the time up to now was spent well. */
void
outbox_membership_renew(OutboxRelay *relay)
{
	if (!outbox_ownership_renew(&relay->member))
		outbox_relay_leave(relay, "other relays have taken over its aggregates");
	checked_at = renewed_at = outbox_clock_now();
}

/* At the top of the loop and before anything is sent. Doesn't return if the relay has to go. */
void
outbox_membership_check(OutboxRelay *relay)
{
	int64		now = outbox_clock_now();

	if (now - checked_at > outbox_lease_us() / 2)
		outbox_relay_leave(relay, "it was stalled for half its lease");
	if (now - renewed_at >= outbox_lease_us() / 8)
	{
		outbox_membership_renew(relay);
		return;
	}
	if (!outbox_ownership_is_valid(&relay->member))
		outbox_relay_leave(relay, "other relays have taken over its aggregates");
	checked_at = now;
}

/* For loops over rows: the same, looked at now and then. */
void
outbox_membership_tick(OutboxRelay *relay)
{
	if (outbox_clock_now() - checked_at > TICK_US)
		outbox_membership_check(relay);
}

/*
 * The relay has nothing to do, and says so; if that is still so when it comes
 * here again, after another round, it rests: its lease doesn't run, and needs no
 * timer to be renewed. Whoever has work for it begins the lease, by which
 * others find out if it stands still. What came before its word it has seen in
 * that round, and who comes later finds the word. True: it rests.
 */
bool
outbox_membership_rest(OutboxRelay *relay)
{
	if (pg_atomic_exchange_u32(&relay->self->rests, 1) == 0)
		return false;
	if (!outbox_ownership_rest(&relay->member))
		outbox_relay_leave(relay, "other relays have taken over its aggregates");
	rests = true;
	return true;
}

/* After each sleep. */
void
outbox_membership_end_rest(OutboxRelay *relay)
{
	if (!rests)
		return;
	rests = false;
	checked_at = outbox_shmem_begin_lease(relay->database, relay->member.place);
	renewed_at = 0;
}

/* Inside a transaction that records what only the owner may record. */
void
outbox_membership_fence(OutboxRelay *relay)
{
	if (!outbox_ownership_fence(&relay->member))
		outbox_relay_leave(relay, "other relays have taken over its aggregates");
}

/*
 * Tells the others how far this relay's own slots are done, and returns how
 * far all are, or 0.
 */
int64
outbox_membership_watermark(OutboxRelay *relay, int64 own)
{
	int64		common;

	if (!outbox_ownership_say_watermark(&relay->member, own, &common))
		outbox_relay_leave(relay, "other relays have taken over its aggregates");
	return common;
}
