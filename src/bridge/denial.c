/*
 * denial.c
 *	  Offers the lease of a sidecar that NATS does not permit to publish.
 *
 * Relays record their denied messages (relay/outcome.c). They must not send during
 * an offer, but only sending shows that a permission has been granted. So an offer
 * is short, and is repeated while the denials last.
 */
#include "bridge/denial.h"

#include "fmgr.h"
#include "miscadmin.h"

#include "runtime/clock.h"
#include "runtime/relays.h"

#define DENIED_US (30 * USECS_PER_SEC)

/* A spare asks for the lease five times in a second. */
#define OFFER_US (2 * USECS_PER_SEC)

/* A spare cannot test its permission. It keeps its low claim this long, so that two denied sidecars seldom swap. */
#define REMEMBER_US (5 * USECS_PER_MINUTE)

PG_FUNCTION_INFO_V1(outbox_bridge_is_denied);

static bool
has_offered_within(OutboxRelays *relays, int64 span)
{
	int64 offered_at = pg_atomic_read_u64(&relays->lease_offered_at);

	return offered_at != 0 && outbox_clock_now() - offered_at < span;
}

/* The denied events may have been discarded since their last attempt. */
static bool
has_due_events(OutboxRelays *relays)
{
	for (int i = 0; i < OUTBOX_MAX_RELAYS; i++)
	{
		if (pg_atomic_read_u64(&relays->places[i].known_pending) > pg_atomic_read_u64(&relays->places[i].scheduled))
			return true;
	}
	return false;
}

static bool
denials_last(OutboxRelays *relays)
{
	int64 now = outbox_clock_now();

	if (now >= (int64) pg_atomic_read_u64(&relays->denied_until))
		return false;
	pg_read_barrier();
	return now - (int64) pg_atomic_read_u64(&relays->denied_since) >= DENIED_US && has_due_events(relays);
}

bool
outbox_denial_lowers_claim(OutboxDatabase *database, bool is_holder)
{
	OutboxRelays *relays = database->relays;

	if (!is_holder)
		return has_offered_within(relays, REMEMBER_US);
	if (has_offered_within(relays, OFFER_US))
		return true;
	if (!denials_last(relays))
		pg_atomic_write_u64(&relays->lease_offered_at, 0);
	else if (!has_offered_within(relays, OFFER_US + DENIED_US))
		pg_atomic_write_u64(&relays->lease_offered_at, outbox_clock_now());
	return has_offered_within(relays, OFFER_US);
}

/* outbox.bridge_is_denied() */
Datum
outbox_bridge_is_denied(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = outbox_shared == NULL ? NULL : outbox_shmem_find(MyDatabaseId);

	PG_RETURN_BOOL(database != NULL && has_offered_within(database->relays, REMEMBER_US));
}
