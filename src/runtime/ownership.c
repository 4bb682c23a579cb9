/*
 * ownership.c
 *	  Who owns which slots of a database: slots.c under a lock, and the fence.
 *
 * Owner, epoch and lease lie in shared memory: claiming and renewing costs
 * nothing per event and writes no WAL. A server restart forgets it all, and
 * with it every process that could rely on it.
 *
 * The fence: a transaction that records what only the owner may record (a
 * refused attempt, a verdict, the watermark) holds the member's lock (in pg_locks:
 * advisory, objsubid 103, objid the place) in share mode until its end, and
 * looks at the epoch after it has got it. Whoever revokes an expired member
 * takes that lock exclusively, without waiting for it. So either the record is
 * committed before anyone else owns the slots, or it is never made.
 * Acknowledgements are facts and need no fence; leaving and giving back needs
 * none either, as it is done by the owner itself.
 *
 * slots_lock guards the table; it is held for a few instructions.
 */
#include "runtime/ownership.h"

#include "access/xact.h"
#include "storage/lock.h"

#include "runtime/clock.h"
#include "runtime/compat.h"
#include "runtime/feed.h"
#include "runtime/relays.h"
#include "runtime/settings.h"

#define LOCK_CLASS_MEMBER 103

static void
set_member_tag(LOCKTAG *tag, const OutboxDatabase *database, int place)
{
	SET_LOCKTAG_ADVISORY(*tag, database->dboid, 0, place, LOCK_CLASS_MEMBER);
}

#ifdef USE_ASSERT_CHECKING
static bool
holds_member_lock(const OutboxDatabase *database, int place, LOCKMODE mode)
{
	LOCKTAG tag;

	set_member_tag(&tag, database, place);
	return outbox_holds_lock(&tag, mode);
}

bool
outbox_ownership_is_fenced(const OutboxMember *member)
{
	return holds_member_lock(member->database, member->place, ShareLock);
}
#endif

void
outbox_ownership_clear_claims(OutboxDatabase *database, int place)
{
	for (int i = 0; i < OUTBOX_CLAIMS; i++)
	{
		uint64		claim = pg_atomic_read_u64(&database->relays->claimed[i]);

		if (claim != 0 && outbox_claim_place(claim) == place)
			(void) pg_atomic_compare_exchange_u64(&database->relays->claimed[i], &claim, 0);
	}
}

/* ------------------------------------------------------------- memberships */

void
outbox_ownership_reset(OutboxDatabase *database)
{
	LWLockAcquire(&database->relays->slots_lock, LW_EXCLUSIVE);
	outbox_slots_reset(&database->relays->slots);
	pg_atomic_write_u64(&database->relays->sent_up_to, pg_atomic_read_u64(&database->max_assigned));
	pg_atomic_write_u64(&database->relays->watermark, 0);
	pg_atomic_write_u64(&database->relays->reread_up_to, 0);
	for (int i = 0; i < OUTBOX_MAX_RELAYS; i++)
		outbox_feed_detach_reader(database, i);
	LWLockRelease(&database->relays->slots_lock);
	outbox_shmem_wake_relays(database);
}

/*
 * The part of claimed[] that a place uses. The places of the server share it
 * by the number of relays wanted; while that number changes, or one of them is
 * frozen and replaced, parts overlap, which claims.c bears.
 */
static void
assign_claims(OutboxDatabase *database, int place)
{
	OutboxPlace *self = &database->relays->places[place];
	int			parts = Max(outbox_workers, 1);

	if (place < OUTBOX_SERVER_RELAYS)
	{
		self->claim_count = OUTBOX_MAX_CLAIMED / parts;
		self->claim_first = place % parts * self->claim_count;
	}
	else
	{
		self->claim_count = OUTBOX_OUTSIDE_CLAIMED;
		self->claim_first = OUTBOX_MAX_CLAIMED + (place - OUTBOX_SERVER_RELAYS) * OUTBOX_OUTSIDE_CLAIMED;
	}
}

bool
outbox_ownership_join(OutboxMember *member, OutboxDatabase *database, int place, int pid)
{
	OutboxPlace *self = &database->relays->places[place];

	*member = (OutboxMember) {database, place, 0};
	LWLockAcquire(&database->relays->slots_lock, LW_EXCLUSIVE);
	/* A process that lost its membership still uses what belongs to the place. */
	if (pg_atomic_read_u32(&self->pid) == 0)
		member->epoch = outbox_slots_join(&database->relays->slots, place, outbox_lease_us(), outbox_clock_now(), GetCurrentTimestamp());
	if (member->epoch != 0)
	{
		assign_claims(database, place);
		pg_atomic_write_u32(&self->must_leave, 0);
		pg_atomic_write_u32(&self->rests, 0);
		pg_atomic_write_u64(&self->turn_began, 0);
		pg_atomic_write_u64(&self->idle_since, 0);
		pg_atomic_write_u64(&self->give_back, 0);
		if (place < OUTBOX_SERVER_RELAYS)
			pg_atomic_write_u64(&database->relays->due_at, 0);
		/* The place may show how far a relay had read long ago. */
		outbox_backlog_note_reread(database, 0);
		pg_atomic_write_u32(&self->procno, pid == 0 ? 0 : OUTBOX_MY_BACKEND_INDEX);
		pg_write_barrier();
		pg_atomic_write_u32(&self->pid, pid);
	}
	LWLockRelease(&database->relays->slots_lock);
	outbox_shmem_wake_relays(database);
	return member->epoch != 0;
}

/* The place is free afterwards, also if the membership was revoked before. */
void
outbox_ownership_leave(OutboxMember *member)
{
	OutboxDatabase *database = member->database;

	LWLockAcquire(&database->relays->slots_lock, LW_EXCLUSIVE);
	if (outbox_slots_leave(&database->relays->slots, member->place, member->epoch))
		outbox_feed_detach_reader(database, member->place);
	/* Revoked or not: while it stood still it may have been about to hand over more. */
	outbox_ownership_clear_claims(database, member->place);
	pg_atomic_write_u32(&database->relays->places[member->place].pid, 0);
	LWLockRelease(&database->relays->slots_lock);
	member->epoch = 0;
	outbox_shmem_wake_relays(database);
}

bool
outbox_ownership_is_valid(const OutboxMember *member)
{
	OutboxDatabase *database = member->database;
	bool		valid;

	LWLockAcquire(&database->relays->slots_lock, LW_SHARED);
	valid = outbox_slots_is_member(&database->relays->slots, member->place, member->epoch);
	LWLockRelease(&database->relays->slots_lock);
	return valid;
}

bool
outbox_ownership_renew(const OutboxMember *member)
{
	OutboxDatabase *database = member->database;
	bool		valid;

	LWLockAcquire(&database->relays->slots_lock, LW_EXCLUSIVE);
	valid = outbox_slots_renew(&database->relays->slots, member->place, member->epoch, outbox_lease_us(), outbox_clock_now());
	LWLockRelease(&database->relays->slots_lock);
	return valid;
}

bool
outbox_ownership_rest(const OutboxMember *member)
{
	OutboxDatabase *database = member->database;
	bool		valid;

	LWLockAcquire(&database->relays->slots_lock, LW_EXCLUSIVE);
	if (pg_atomic_read_u32(&database->relays->places[member->place].rests) != 0)
		valid = outbox_slots_rest(&database->relays->slots, member->place, member->epoch);
	else
		valid = outbox_slots_is_member(&database->relays->slots, member->place, member->epoch);
	LWLockRelease(&database->relays->slots_lock);
	return valid;
}

/* ------------------------------------------------------------------- slots */

bool
outbox_ownership_wants_change(const OutboxMember *member)
{
	OutboxDatabase *database = member->database;
	bool		wants;

	LWLockAcquire(&database->relays->slots_lock, LW_SHARED);
	wants = outbox_slots_claimable(&database->relays->slots, member->place, member->epoch) > 0 ||
		outbox_slots_excess(&database->relays->slots, member->place, member->epoch) != 0;
	LWLockRelease(&database->relays->slots_lock);
	return wants;
}

bool
outbox_ownership_change(const OutboxMember *member, uint64 *slots)
{
	OutboxDatabase *database = member->database;
	SlotTable  *table = &database->relays->slots;
	uint32		generation;
	bool		valid;

	LWLockAcquire(&database->relays->slots_lock, LW_EXCLUSIVE);
	valid = outbox_slots_is_member(table, member->place, member->epoch);
	generation = table->generation;
	*slots = 0;
	if (valid)
	{
		outbox_slots_release(table, member->place, member->epoch, outbox_slots_excess(table, member->place, member->epoch));
		*slots = outbox_slots_claim(table, member->place, member->epoch);
		assign_claims(database, member->place);
		outbox_feed_attach_reader(database, member->place);
	}
	generation -= table->generation;
	LWLockRelease(&database->relays->slots_lock);
	if (generation != 0)
		outbox_shmem_wake_relays(database);
	return valid;
}

bool
outbox_ownership_fence(const OutboxMember *member)
{
	LOCKTAG		tag;

	set_member_tag(&tag, member->database, member->place);
	(void) LockAcquire(&tag, ShareLock, false, false);
	return outbox_ownership_is_valid(member);
}

bool
outbox_ownership_say_watermark(const OutboxMember *member, int64 watermark, int64 *common)
{
	OutboxDatabase *database = member->database;
	bool		valid;

	LWLockAcquire(&database->relays->slots_lock, LW_EXCLUSIVE);
	valid = outbox_slots_set_watermark(&database->relays->slots, member->place, member->epoch, watermark);
	*common = outbox_slots_watermark(&database->relays->slots);
	LWLockRelease(&database->relays->slots_lock);
	return valid;
}

void
outbox_ownership_note_watermark(OutboxDatabase *database, int64 watermark)
{
	outbox_atomic_raise(&database->relays->watermark, watermark);
}

void
outbox_ownership_note_sent(OutboxDatabase *database, int64 position)
{
	outbox_atomic_raise(&database->relays->sent_up_to, position);
}

/* ---------------------------------------------------------------- takeover */

/* The first member at or after a place whose lease has run out; -1: none. */
static int
find_expired(OutboxDatabase *database, int from)
{
	int			place;

	LWLockAcquire(&database->relays->slots_lock, LW_SHARED);
	place = outbox_slots_expired(&database->relays->slots, from, outbox_clock_now());
	LWLockRelease(&database->relays->slots_lock);
	return place;
}

/* The caller has the member's lock exclusively. False: it has renewed its lease, or left, meanwhile. */
static bool
revoke_place(OutboxDatabase *database, int place)
{
	bool		expired;

	Assert(holds_member_lock(database, place, ExclusiveLock)); /* REVOKE_LOOKS_AT_FENCE */
	LWLockAcquire(&database->relays->slots_lock, LW_EXCLUSIVE);
	expired = outbox_slots_expired(&database->relays->slots, place, outbox_clock_now()) == place;
	if (expired)
	{
		outbox_slots_revoke(&database->relays->slots, place);
		outbox_feed_detach_reader(database, place);
		outbox_ownership_clear_claims(database, place);
	}
	LWLockRelease(&database->relays->slots_lock);
	return expired;
}

void
outbox_ownership_revoke_expired(OutboxDatabase *database)
{
	for (int place = find_expired(database, 0); place >= 0; place = find_expired(database, place + 1))
	{
		LOCKTAG		tag;
		bool		revoked;

		StartTransactionCommand();
		set_member_tag(&tag, database, place);
		/* Not to be had: it is frozen while it records a verdict. The next look will find it again. */
		revoked = LockAcquire(&tag, ExclusiveLock, false, true) != LOCKACQUIRE_NOT_AVAIL && revoke_place(database, place);
		CommitTransactionCommand();
		if (revoked)
		{
			ereport(LOG,
					(errmsg("outbox relay %d of database %u has not renewed its lease, so other relays take over its aggregates",
							place, database->dboid)));
			outbox_shmem_wake_relays(database);
		}
	}
}

bool
outbox_ownership_is_stuck(OutboxDatabase *database, int place)
{
	LOCKTAG tag;
	int holders = 0;

	if (find_expired(database, place) != place)
		return false;
	set_member_tag(&tag, database, place);
	/* This mode conflicts with the fence. */
	(void) GetLockConflicts(&tag, RowExclusiveLock, &holders);
	return holders > 0;
}

int64
outbox_ownership_time_to_expiry(OutboxDatabase *database)
{
	int64		next;

	LWLockAcquire(&database->relays->slots_lock, LW_SHARED);
	next = outbox_slots_next_expiry(&database->relays->slots);
	LWLockRelease(&database->relays->slots_lock);
	return next == PG_INT64_MAX ? next : next - outbox_clock_now();
}
