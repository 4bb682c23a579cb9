/*
 * flush.c
 *	  outbox.flush(): asks the relays what is pending (backlog.c), and has the log checked (audit.c).
 */
#include "postgres.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "executor/spi.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "storage/latch.h"
#include "utils/snapmgr.h"

#include "log/database.h"
#include "log/standing.h"
#include "log/unacknowledged.h"
#include "relay/audit.h"
#include "runtime/clock.h"
#include "runtime/compat.h"
#include "runtime/feed.h"
#include "runtime/lock_waits.h"
#include "runtime/relays.h"
#include "runtime/settings.h"

/* flush() looks so often; what it waits for comes in milliseconds. */
#define FLUSH_LOOK_MS 2

PG_FUNCTION_INFO_V1(outbox_flush);

/* Whether relays have seen the call, and nothing that they had to find then is still open. */
static bool
is_flushed(OutboxDatabase *database, uint64 call, int64 end)
{
	bool		owned = true;
	bool		flushed = true;

	LWLockAcquire(&database->relays->slots_lock, LW_SHARED);
	for (int slot = 0; slot < OUTBOX_SLOTS && owned; slot++)
		owned = database->relays->slots.owner[slot] >= 0;
	for (int i = 0; i < OUTBOX_MAX_RELAYS && flushed; i++)
	{
		OutboxPlace *place = &database->relays->places[i];

		if (outbox_slots_mask(&database->relays->slots, i, database->relays->slots.members[i].epoch) == 0)
			continue;
		flushed = pg_atomic_read_u64(&place->flush_seen) >= call;
		pg_read_barrier();
		flushed = flushed && (int64) pg_atomic_read_u64(&place->open_from) > end;
	}
	LWLockRelease(&database->relays->slots_lock);
	return owned && flushed;
}

/* Redriven events may lie anywhere: the table knows them. own is set if this transaction has redriven one, which no relay can see. */
static bool
nothing_is_retried(bool *own)
{
	bool		nothing;

	PushActiveSnapshot(GetLatestSnapshot());
	outbox_spi_connect();
	outbox_spi_execute("SELECT xmin FROM outbox.delivery WHERE state = 'r' LIMIT 1", 0, NULL, NULL, NULL, true, 1);
	nothing = SPI_processed == 0;
	*own = !nothing && TransactionIdIsCurrentTransactionId(DatumGetTransactionId(outbox_spi_value(0, 1)));
	SPI_finish();
	PopActiveSnapshot();
	return nothing;
}

/* Whether this is a sidecar without the lease, whose log says nothing of the source's events. Fails on a spare. */
static bool
lacks_lease(void)
{
	bool		lacks;

	PushActiveSnapshot(GetLatestSnapshot());
	outbox_spi_connect();
	outbox_spi_execute("SELECT outbox.require_lease(is_deferrable => true) FROM outbox.bridge_source WHERE outbox.lease_state() <> 'held'",
					   0, NULL, NULL, NULL, true, 1);
	lacks = SPI_processed > 0;
	SPI_finish();
	PopActiveSnapshot();
	return lacks;
}

/* Whether this transaction has an event of its own in the log, which the audit would wait for in vain. */
static bool
has_own_event(OutboxDatabase *database)
{
	int64 first = outbox_feed_first_position();
	OutboxSearch search = {.after = first - 1, .up_to = first, .slots = PG_UINT64_MAX, .max = 1};

	/* A rollback to a savepoint may have removed the event. */
	return first > 0 && outbox_unacknowledged_step(&search, database) && search.count > 0;
}

/* Explains a timeout if the server starts no relay, as in tests without NATS, and no outside relay is there. */
static void
warn_without_relay(OutboxDatabase *database)
{
	if (outbox_workers > 0 || outbox_shmem_has_relays(database))
		return;
	ereport(WARNING,
			(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
			 errmsg("outbox.flush() cannot succeed while no relay runs"),
			 errdetail("\"outbox.workers\" is 0, and no outside relay is connected."),
			 errhint("Raise \"outbox.workers\". A test without NATS can read outbox.history() instead.")));
}

/* Explains a timeout if a dead letter blocks its aggregate, because a longer timeout would not help. */
static void
warn_of_blocking(void)
{
	bool is_blocked;

	PushActiveSnapshot(GetLatestSnapshot());
	outbox_spi_connect();
	outbox_spi_execute("SELECT FROM outbox.delivery WHERE state = 'b' LIMIT 1", 0, NULL, NULL, NULL, true, 1);
	is_blocked = SPI_processed > 0;
	SPI_finish();
	PopActiveSnapshot();
	if (is_blocked)
		ereport(WARNING,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("outbox.flush() cannot succeed while a dead letter blocks its aggregate"),
				 errdetail("The aggregate waits until the dead letter is redriven or discarded."),
				 errhint("outbox.health() names the event, and the command that frees the aggregate.")));
}

/*
 * outbox.flush(timeout interval): waits until everything that was committed before the call is published, discarded,
 * or a dead letter that blocks nothing. False: not within the timeout.
 */
Datum
outbox_flush(PG_FUNCTION_ARGS)
{
	int64		until = outbox_clock_deadline(PG_GETARG_INTERVAL_P(0), "timeout");
	OutboxDatabase *database;
	uint64		call;
	int64		end;
	int64		checked = 0;
	bool		hopeless = outbox_database_is_uncommitted();

	outbox_shmem_require();
	if (RecoveryInProgress())
	{
		ereport(WARNING,
				(errcode(ERRCODE_READ_ONLY_SQL_TRANSACTION),
				 errmsg("outbox.flush() has nothing to wait for on a standby, which publishes nothing"),
				 errhint("Call it on the primary. See docs/failures.md, \"Standby\".")));
		PG_RETURN_BOOL(false);
	}
	database = outbox_database_attach(outbox_database_catalog(false));
	outbox_standing_require();
	(void) lacks_lease();
	hopeless = hopeless || has_own_event(database);
	end = pg_atomic_read_u64(&database->max_assigned);
	call = pg_atomic_add_fetch_u64(&database->relays->flush_calls, 1);
	outbox_shmem_wake_relays(database);
	while (!hopeless)
	{
		CHECK_FOR_INTERRUPTS();
		/* In this order: the audit turns an event without a record into one that is retried. */
		if (is_flushed(database, call, end) && outbox_audit_confirm(database, &checked, end, until) && nothing_is_retried(&hopeless) &&
			!lacks_lease())
			PG_RETURN_BOOL(true);
		if (outbox_clock_now() >= until)
		{
			warn_without_relay(database);
			warn_of_blocking();
			PG_RETURN_BOOL(false);
		}
		/* Only a relay can answer, and the last one may have given its worker back. */
		outbox_shmem_call_relay(database);
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, FLUSH_LOOK_MS, OUTBOX_WAIT_EVENT("OutboxFlush"));
		ResetLatch(MyLatch);
		hopeless = hopeless || outbox_lock_waits_for_me(OUTBOX_WORKER_RELAY);
	}
	ereport(WARNING,
			(errcode(ERRCODE_ACTIVE_SQL_TRANSACTION),
			 errmsg("outbox.flush() cannot succeed before this transaction ends"),
			 errdetail("The transaction has enqueued or redriven events, has created the extension, or holds a lock that a relay needs."),
			 errhint("Call outbox.flush() after the commit.")));
	PG_RETURN_BOOL(false);
}
