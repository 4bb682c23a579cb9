/*
 * relays.c
 *	  A database's relays in shared memory: their places, their slots, and what
 *	  they have handed to the broker.
 */
#include "runtime/relays.h"

#include "miscadmin.h"
#include "storage/latch.h"

#include "runtime/clock.h"
#include "runtime/compat.h"
#include "runtime/consumers.h"
#include "runtime/settings.h"

/* This process is a relay that has said when the next one is needed, so its own end calls none. */
static bool has_set_due = false;

void
outbox_relays_shmem_reset(OutboxDatabase *database)
{
	pg_atomic_write_u64(&database->relays->watermark, 0);
	pg_atomic_write_u64(&database->relays->due_at, 0);
	pg_atomic_write_u64(&database->relays->barred, 0);
	for (int i = 0; i < OUTBOX_SERVER_RELAYS; i++)
		database->relays->checks[i].valid_until = OUTBOX_LONG_AGO;
	database->relays->exit_error[0] = '\0';
	pg_atomic_write_u64(&database->relays->denied_until, 0);
	pg_atomic_write_u64(&database->relays->lease_offered_at, 0);
	outbox_slots_reset(&database->relays->slots);
	for (int i = 0; i < OUTBOX_MAX_RELAYS; i++)
	{
		OutboxPlace *place = &database->relays->places[i];

		memset(&place->status, 0, sizeof(place->status));
		pg_atomic_write_u64(&place->published, 0);
		pg_atomic_write_u64(&place->known_pending, 0);
		pg_atomic_write_u64(&place->scheduled, 0);
		pg_atomic_write_u64(&place->unread_from, 0);
		pg_atomic_write_u64(&place->read_up_to, 0);
		pg_atomic_write_u64(&place->oldest_pending, 0);
		pg_atomic_write_u64(&place->due_from, 0);
		pg_atomic_write_u64(&place->late_since, 0);
		outbox_meter_clear_counts(&place->counts);
	}
}

/* Whether any process serves the database, frozen ones included. */
bool
outbox_shmem_has_relays(OutboxDatabase *database)
{
	for (int i = 0; i < OUTBOX_MAX_RELAYS; i++)
	{
		if (pg_atomic_read_u32(&database->relays->places[i].pid) != 0)
			return true;
	}
	return false;
}

/* A relay rests no longer: from now on its lease runs. Returns when it began, by outbox_clock_now(). */
int64
outbox_shmem_begin_lease(OutboxDatabase *database, int place)
{
	int64		began;

	LWLockAcquire(&database->relays->slots_lock, LW_EXCLUSIVE);
	pg_atomic_write_u32(&database->relays->places[place].rests, 0);
	began = outbox_slots_begin_lease(&database->relays->slots, place, outbox_lease_us(), outbox_clock_now());
	LWLockRelease(&database->relays->slots_lock);
	return began;
}

/* Lowers due_at if it is set. Returns whether it was later than this. */
static bool
lower_due(OutboxDatabase *database, int64 due)
{
	uint64		old = pg_atomic_read_u64(&database->relays->due_at);

	while ((int64) old > due)
	{
		if (pg_atomic_compare_exchange_u64(&database->relays->due_at, &old, (uint64) due))
			return true;
	}
	return false;
}

/* Has a relay started if the last one gave its worker back. Safe in commit callbacks. */
void
outbox_shmem_call_relay(OutboxDatabase *database)
{
	pg_read_barrier();
	if (pg_atomic_read_u64(&database->relays->due_at) != 0 && !has_set_due && lower_due(database, outbox_clock_now()))
		outbox_shmem_wake_launcher();
}

/* The last act of a relay that gives its worker back. */
void
outbox_shmem_leave_until(OutboxDatabase *database, int64 due)
{
	(void) lower_due(database, due);
	has_set_due = true;
}

/* Whether a relay has found that the database may not publish, and nothing has changed since. */
bool
outbox_shmem_is_barred(OutboxDatabase *database)
{
	return pg_atomic_read_u64(&database->relays->barred) == (uint64) pg_atomic_read_u32(&database->leave_calls) + 1;
}

/* Whether a sidecar may send: it has the lease, and its source knows what operators have asked for. */
bool
outbox_shmem_bridge_allows(OutboxDatabase *database)
{
	return outbox_clock_now() < (int64) pg_atomic_read_u64(&database->relays->bridge_lease) &&
		pg_atomic_read_u32(&database->relays->requests_saved) == pg_atomic_read_u32(&database->relays->requests);
}

static void
wake_relays(OutboxDatabase *database, bool only_resting)
{
	for (int i = 0; i < OUTBOX_MAX_RELAYS; i++)
	{
		OutboxPlace *place = &database->relays->places[i];

		if (pg_atomic_read_u32(&place->pid) == 0 || (only_resting && pg_atomic_read_u32(&place->rests) == 0))
			continue;
		/* The latch comes first: it lets no relay go to rest that finds it set. */
		SetLatch(outbox_proc_latch(pg_atomic_read_u32(&place->procno)));
		if (pg_atomic_read_u32(&place->rests) != 0)
		{
			(void) outbox_shmem_begin_lease(database, i);
			outbox_shmem_wake_launcher();
		}
	}
	outbox_shmem_call_relay(database);
}

/*
 * Wakes the relays of a database. Safe in commit callbacks: the latch of a
 * process that has gone belongs to another one by now, which is woken for
 * nothing.
 */
void
outbox_shmem_wake_relays(OutboxDatabase *database)
{
	wake_relays(database, false);
}

/* The same for those that rest, when there is something that the others find by their timers. */
void
outbox_shmem_rouse_relays(OutboxDatabase *database)
{
	wake_relays(database, true);
}

/* What a position would be without the sequence's jump. Only differences of such numbers estimate a number of events. */
int64
outbox_backlog_rank(OutboxDatabase *database, int64 position)
{
	int64		after = pg_atomic_read_u64(&database->relays->gap_after);
	int64		up_to = pg_atomic_read_u64(&database->relays->gap_up_to);

	/* Earlier jumps are not known, and a relay that has read nothing yet stands at 0. */
	position = Max(position, (int64) pg_atomic_read_u64(&database->relays->gap_floor));
	return position - Max(Min(position, up_to) - after, 0);
}

/* Events pending in all relays together, an upper bound; -1: no relay has said anything yet. */
static int64
pending(OutboxDatabase *database)
{
	int64		known = 0;
	int64		read = PG_INT64_MAX;
	int64		last_read = 0;
	int64		assigned = outbox_backlog_rank(database, pg_atomic_read_u64(&database->max_assigned));
	int64		count;

	for (int i = 0; i < OUTBOX_MAX_RELAYS; i++)
	{
		OutboxPlace *place = &database->relays->places[i];
		int64		read_up_to = pg_atomic_read_u64(&place->read_up_to);

		known += pg_atomic_read_u64(&place->known_pending);
		last_read = Max(last_read, read_up_to);
		if (pg_atomic_read_u32(&place->pid) != 0 && read_up_to > 0)
			read = Min(read, read_up_to);
	}
	/* Without a relay: from where the last one had got to. */
	if (read == PG_INT64_MAX)
		read = last_read;
	if (read == 0)
		return -1;
	count = known + Max(assigned - outbox_backlog_rank(database, read), 0);
	if (read < (int64) pg_atomic_read_u64(&database->relays->reread_up_to))
		count = Min(count, Max(assigned - (int64) pg_atomic_read_u64(&database->relays->reread_done), 0));
	return count;
}

/*
 * Before a relay goes back to the watermark, which an open transaction may hold far
 * behind. What is published after it must not count as pending while the relay
 * reads it again. done is the number of positions that the tables show as finished.
 */
void
outbox_backlog_note_reread(OutboxDatabase *database, int64 done)
{
	int64		assigned = pg_atomic_read_u64(&database->max_assigned);
	int64		count = pending(database);

	pg_atomic_write_u64(&database->relays->reread_done, count < 0 ? done : Max(done, outbox_backlog_rank(database, assigned) - count));
	pg_atomic_write_u64(&database->relays->reread_up_to, assigned);
}

/* Called by enqueue, before anything is locked or drawn. */
void
outbox_backlog_check(OutboxDatabase *database)
{
	int64		count;

	/* The bridge asks only for as many events as fit, and the estimate would count the positions that it has just skipped. */
	if (outbox_max_pending == 0 || database == NULL || pg_atomic_read_u32(&database->consumers->bridge_pid) == (uint32) MyProcPid)
		return;
	count = pending(database);
	if (count >= outbox_max_pending)
		ereport(ERROR,
				(errcode(ERRCODE_CONFIGURATION_LIMIT_EXCEEDED),
				 errmsg("too many outbox events are pending"),
				 errdetail("%lld events wait to be published; \"outbox.max_pending\" is %d.", (long long) count, outbox_max_pending),
				 errhint("Retry later. outbox.status() shows whether the relay makes progress. See docs/failures.md, \"Too many pending events\".")));
}
