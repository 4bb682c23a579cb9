/*
 * launcher.c
 *	  Keeps outbox.workers relays at work in every database that has the
 *	  extension, starts its cleaner when one is due, its replayers and consumers.
 *
 * The launcher is connected to no database: it reads pg_database and starts a
 * dynamic worker in each database it doesn't know yet; a relay that finds no
 * extension leaves again, and is not tried there until somebody creates
 * it there. Relays are never restarted by the postmaster, so that a dropped
 * database can't make one loop. For each of a database's places for relays:
 *
 *	  free --a relay is wanted--> running --it has ended--> free
 *
 * with a pause before the next start if it failed. A relay that lost its
 * membership (it stands still, and its lease has run out) keeps its place until
 * its process has gone. Another place gets a relay instead, but only one does,
 * because whatever stopped the first may stop them all.
 *
 * Every start goes through the queue of runtime/pool.c. When workers are short,
 * relays give theirs back (make_room.c) and are started again when they are due.
 * A database that may not publish gets no relay until that may have changed.
 * All times are by outbox_clock_now(), so setting the system's clock moves none.
 *
 * It runs only after recovery: a standby gets its relays at promotion.
 */
#include "postgres.h"

#include "access/heapam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/pg_database.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "postmaster/interrupt.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "tcop/tcopprot.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"

#include "consume/subscriptions.h"
#include "control/give_way.h"
#include "control/launcher.h"
#include "control/make_room.h"
#include "replay/replay.h"
#include "retention/cleaner.h"
#include "runtime/cleaning.h"
#include "runtime/clock.h"
#include "runtime/compat.h"
#include "runtime/invalid_settings.h"
#include "runtime/lock_waits.h"
#include "runtime/ownership.h"
#include "runtime/pool.h"
#include "runtime/relays.h"
#include "runtime/replayers.h"
#include "runtime/settings.h"
#include "runtime/shmem_setup.h"
#include "runtime/worker.h"

#define SCAN_US INT64CONST(5000000)
#define RETRY_US INT64CONST(1000000)
#define CLEANER_RETRY_US INT64CONST(30000000)
/* Relays that look, at the same time, into databases that may not have the extension. */
#define MAX_LOOKING 2
#define PROBE_US INT64CONST(100000)
#define COMPLAINT_US INT64CONST(60000000)
/* Between the starts of two replayers in a database. */
#define REPLAYER_PAUSE_US INT64CONST(250000)
/* Looking again for a lease that has run out, when its holder couldn't be revoked. */
#define REVOKE_US INT64CONST(250000)

typedef struct Place
{
	OutboxWorker relay;
	bool		looks;			/* it was started in a database without a slot */
	int			report;			/* where that relay reports */
	uint32		hint;			/* its database's, when it was started */
} Place;

typedef struct Database
{
	Oid			dboid;
	bool		exists;			/* seen in the last scan, */
	bool		served;			/* and one of those that have relays */
	bool		absent;			/* looked into: no extension */
	uint32		hint;			/* outbox_shmem_hint() as last seen */
	Place		places[OUTBOX_SERVER_RELAYS];
	BackgroundWorkerHandle *cleaner;	/* NULL: none is at work that this launcher has started */
	bool		has_replayed;	/* one replayer was started: replays of before this start go on */
	uint32		replays_seen;	/* OutboxReplayers.replay_calls then */
	int64		no_replayer_before;
	OutboxConsumers consumers;
} Database;

static Database *databases = NULL;
static int database_count = 0;

/* ------------------------------------------------------------- databases */

static Database *
find_database(Oid dboid)
{
	for (int i = 0; i < database_count; i++)
	{
		if (databases[i].dboid == dboid)
			return &databases[i];
	}
	return NULL;
}

static void
see_database(Oid dboid, bool served)
{
	Database   *database = find_database(dboid);
	OutboxDatabase *shared;

	if (database == NULL && !served)
		return;
	if (database == NULL)
	{
		databases = repalloc(databases, (database_count + 1) * sizeof(Database));
		database = &databases[database_count++];
		memset(database, 0, sizeof(Database));
		database->dboid = dboid;
	}
	shared = database->served && !served ? outbox_shmem_find(dboid) : NULL;
	if (shared != NULL)
		pfree(outbox_give_way_dismiss(shared));
	database->exists = true;
	database->served = served;
}

static bool
has_processes(Database *database)
{
	(void) outbox_worker_has_ended(&database->cleaner);
	if (database->cleaner != NULL || outbox_subscriptions_has_processes(&database->consumers))
		return true;
	for (int i = 0; i < OUTBOX_SERVER_RELAYS; i++)
	{
		if (database->places[i].relay.handle != NULL)
			return true;
	}
	return false;
}

static void
forget_gone_databases(void)
{
	int			kept = 0;

	for (int i = 0; i < database_count; i++)
	{
		databases[i].served = databases[i].served && databases[i].exists;
		if (databases[i].exists || has_processes(&databases[i]))
			databases[kept++] = databases[i];
	}
	database_count = kept;
}

/*
 * Reads pg_database. Served is every database one can connect to, except
 * templates. Of another one that was, the place in shared memory is kept: its
 * sessions go on.
 */
static void
scan_databases(void)
{
	Relation	relation;
	TableScanDesc scan;
	HeapTuple	tuple;

	for (int i = 0; i < database_count; i++)
		databases[i].exists = false;

	StartTransactionCommand();
	(void) GetTransactionSnapshot();
	relation = table_open(DatabaseRelationId, AccessShareLock);
	scan = table_beginscan_catalog(relation, 0, NULL);
	while ((tuple = heap_getnext(scan, ForwardScanDirection)) != NULL)
	{
		Form_pg_database form = (Form_pg_database) GETSTRUCT(tuple);

		see_database(form->oid, form->datallowconn && !form->datistemplate && form->datconnlimit != DATCONNLIMIT_INVALID_DB);
	}
	table_endscan(scan);
	table_close(relation, AccessShareLock);
	outbox_shmem_free_dropped();
	CommitTransactionCommand();
	MemoryContextSwitchTo(TopMemoryContext);
	forget_gone_databases();
}

/* ---------------------------------------------------------------- relays */

static OutboxReport
report_of(const Place *place)
{
	return pg_atomic_read_u32(&outbox_shared->reports[place->report]);
}

static bool
relay_awaits_lock(OutboxDatabase *shared)
{
	return shared != NULL && outbox_lock_waits_get(shared, OUTBOX_WORKER_RELAY).since != 0;
}

/* Takes note of relays that have ended. */
static void
reap_all(int64 now)
{
	for (int i = 0; i < database_count; i++)
	{
		for (int p = 0; p < OUTBOX_SERVER_RELAYS; p++)
		{
			Place	   *place = &databases[i].places[p];
			OutboxDatabase *shared;

			if (!outbox_worker_has_ended(&place->relay.handle))
				continue;
			/* Its worker is free now, so make_room.c no longer counts on it. */
			if ((shared = outbox_shmem_find(databases[i].dboid)) != NULL)
				pg_atomic_write_u64(&shared->relays->places[p].give_back, 0);
			/* An extension may have been created while it looked. */
			databases[i].absent = report_of(place) == OUTBOX_REPORT_ABSENT && place->hint == databases[i].hint;
			outbox_worker_back_off(&place->relay, report_of(place) == OUTBOX_REPORT_ASKED || relay_awaits_lock(shared), now);
		}
	}
}

static void
complain(int64 now)
{
	static int64 next = 0;

	if (now < next)
		return;
	next = now + COMPLAINT_US;
	ereport(LOG,
			(errcode(ERRCODE_INSUFFICIENT_RESOURCES),
			 errmsg("could not start an outbox relay, cleaner, consumer or replay: no background worker slot is free"),
			 errhint("Raise \"max_worker_processes\" and restart the server. See docs/failures.md, \"No background worker free\".")));
}

/* Relays that take turns go through all reports while one that stays still has its own. */
static bool
is_report_in_use(int report)
{
	for (int i = 0; i < database_count; i++)
	{
		for (int p = 0; p < OUTBOX_SERVER_RELAYS; p++)
		{
			if (databases[i].places[p].relay.handle != NULL && databases[i].places[p].report == report)
				return true;
		}
	}
	return false;
}

/* spare: publishing can do without this relay. */
static bool
start_relay(const Database *database, Place *place, bool spare, int64 now)
{
	static int	next_report = 0;
	BackgroundWorker worker;

	place->hint = database->hint;
	place->report = next_report;
	pg_atomic_write_u32(&outbox_shared->reports[place->report], OUTBOX_REPORT_NONE);

	outbox_worker_prepare(&worker, "OutboxRelayMain", "outbox relay");
	worker.bgw_main_arg = OUTBOX_RELAY_ARG(database->dboid, place - database->places, place->report);
	if (spare ? !outbox_pool_start_spare(&worker, &place->relay.handle) :
				!outbox_pool_start(OUTBOX_WORKER_RELAY, database->dboid, &worker, &place->relay.handle))
		return false;
	do
		next_report = (next_report + 1) % OUTBOX_REPORTS;
	while (is_report_in_use(next_report));
	place->relay.started = now;
	place->looks = outbox_shmem_find(database->dboid) == NULL;
	return true;
}

/* A database's relays, as the launcher and shared memory together know them. */
typedef struct Census
{
	OutboxDatabase *shared;		/* NULL: nobody has used the extension there since the start */
	int			members;		/* at work */
	int			healthy;		/* those, and the ones on the way in, or out and not reaped */
	int			processes;		/* all, including those that stand still */
	int			last_member;	/* highest place of a member; -1: none */
	int			first_free;		/* lowest place without a process; -1: none */
} Census;

static void
count_relays(const Database *database, Census *census)
{
	*census = (Census) {outbox_shmem_find(database->dboid), 0, 0, 0, -1, -1};
	if (census->shared != NULL)
		LWLockAcquire(&census->shared->relays->slots_lock, LW_SHARED);
	for (int i = 0; i < OUTBOX_SERVER_RELAYS; i++)
	{
		bool		is_member = census->shared != NULL && census->shared->relays->slots.members[i].epoch != 0;
		bool		has_process = census->shared != NULL && pg_atomic_read_u32(&census->shared->relays->places[i].pid) != 0;

		if (is_member)
		{
			census->members++;
			census->last_member = i;
		}
		/* A process without membership is one that stands still. */
		if (is_member || (database->places[i].relay.handle != NULL && !has_process))
			census->healthy++;
		if (database->places[i].relay.handle != NULL || has_process)
			census->processes++;
		else if (census->first_free < 0)
			census->first_free = i;
	}
	if (census->shared != NULL)
		LWLockRelease(&census->shared->relays->slots_lock);
}

/* More relays than wanted: the last one that isn't on its way yet is to go. */
static void
send_away_one(const Census *census)
{
	OutboxPlace *place = &census->shared->relays->places[census->last_member];

	if (pg_atomic_read_u32(&place->must_leave) != 0)
		return;
	pg_atomic_write_u32(&place->must_leave, 1);
	outbox_shmem_wake_relays(census->shared);
}

/* What the relays of all databases need. */
typedef struct Needs
{
	int			looking;		/* see MAX_LOOKING */
	int			absent;			/* relays that are wanted and don't run */
} Needs;

static bool
may_work(const Database *database)
{
	return database->served && !outbox_give_way_is_due(database->dboid);
}

static bool
may_publish(const Database *database, const Census *census)
{
	return !database->absent && !relay_awaits_lock(census->shared) && (census->shared == NULL || !outbox_shmem_is_barred(census->shared));
}

static Needs
count_needs(void)
{
	Needs		needs = {0};

	for (int i = 0; i < database_count; i++)
	{
		Census		census;

		for (int p = 0; p < OUTBOX_SERVER_RELAYS; p++)
		{
			const Place *place = &databases[i].places[p];

			needs.looking += place->relay.handle != NULL && place->looks && report_of(place) == OUTBOX_REPORT_NONE;
		}
		if (!databases[i].served || databases[i].absent)
			continue;
		count_relays(&databases[i], &census);
		if (census.shared != NULL && may_publish(&databases[i], &census))
			needs.absent += Max(outbox_workers - census.healthy, 0);
	}
	return needs;
}

/* Starts a relay that has no work yet, or one of several, if a worker is to spare. Returns when to look again. */
static int64
start_spare(Database *database, const Census *census, int64 now, Needs *needs)
{
	/* A relay without work returns only when all can, or it would soon have to leave again. */
	int			needed = census->members > 0 ? 1 : needs->absent;

	if (outbox_pool_free() >= needed && start_relay(database, &database->places[census->first_free], true, now))
	{
		needs->absent--;
		return now + PROBE_US;
	}
	if (census->members == 0)
		return now + SCAN_US;
	if (outbox_pool_free() == 0)
		complain(now);
	return now + RETRY_US;
}

/*
 * Starts one relay in a database that has too few, or sends one away. Returns
 * when to look again.
 */
static int64
adjust(Database *database, int64 now, Needs *needs)
{
	int64		never = now + SCAN_US;
	int64		due;
	Census		census;

	if (database->absent || !database->served)
		return never;
	count_relays(database, &census);
	if (census.members > outbox_workers)
		send_away_one(&census);
	/* The first one finds out whether the extension is there at all. */
	if (census.healthy >= (census.members > 0 ? outbox_workers : Min(outbox_workers, 1)) || census.first_free < 0 ||
		census.processes > outbox_workers || !may_work(database) || !may_publish(database, &census))
		return never;
	if (database->places[census.first_free].relay.not_before > now)
		return database->places[census.first_free].relay.not_before;
	due = census.shared == NULL ? 0 : (int64) pg_atomic_read_u64(&census.shared->relays->due_at);
	if (census.shared == NULL && needs->looking >= MAX_LOOKING)
		return now + PROBE_US;
	if (census.members > 0)
		return start_spare(database, &census, now, needs);
	if (due > now)
	{
		int64		again = start_spare(database, &census, now, needs);

		return Min(due, again);
	}
	if (!start_relay(database, &database->places[census.first_free], false, now))
		return never;
	if (census.shared == NULL)
		needs->looking++;
	else
		needs->absent--;
	/* Perhaps more are wanted. */
	return outbox_workers > census.healthy + 1 ? now + PROBE_US : never;
}

/* Relays may wait for a time of day. Those that rest, or have given their workers back, don't notice that the clock was set. */
static void
wake_all_relays(void)
{
	for (int i = 0; i < database_count; i++)
	{
		OutboxDatabase *shared = outbox_shmem_find(databases[i].dboid);

		if (shared != NULL)
			outbox_shmem_wake_relays(shared);
	}
}

/* --------------------------------------------------------------- cleaners */

/* The first one after a start isn't urgent. By the server's setting: a database's own is not known here. */
static int64
first_cleaning(int64 uptime)
{
	int64		delay = Min(Max(outbox_retention / 6, 5), 300);

	return uptime + (outbox_retention < 0 ? 300 : delay) * INT64CONST(1000000);
}

/* When the log, and the inbox, of a database are to be cleaned; 0: that isn't known yet. */
static int64
cleaning_time(pg_atomic_uint64 *at, int64 uptime)
{
	if (pg_atomic_read_u64(at) == 0)
		pg_atomic_write_u64(at, first_cleaning(uptime));
	return (int64) pg_atomic_read_u64(at);
}

/* Starts a cleaner in a database where one is due. Returns when to look again. */
static int64
clean(Database *database, int64 now)
{
	OutboxCleanerOrder order = {.on_demand = false};
	OutboxDatabase *shared = outbox_shmem_find(database->dboid);
	uint64		retry_at = now + CLEANER_RETRY_US;
	int64		due;
	int64		inbox_due;

	(void) outbox_worker_has_ended(&database->cleaner);
	if (database->cleaner != NULL || shared == NULL || pg_atomic_read_u32(&shared->ready_for) == 0 || !may_work(database))
		return now + SCAN_US;
	due = cleaning_time(&shared->cleaning->clean_at, now);
	inbox_due = cleaning_time(&shared->cleaning->inbox_clean_at, now);
	if (Min(due, inbox_due) > now)
		return Min(due, inbox_due);
	/* Should it fail, the next one is due then; it knows better. */
	order.log = due <= now;
	order.inbox = inbox_due <= now;
	if (order.log)
		pg_atomic_write_u64(&shared->cleaning->clean_at, retry_at);
	if (order.inbox)
		pg_atomic_write_u64(&shared->cleaning->inbox_clean_at, retry_at);
	database->cleaner = outbox_cleaner_start(database->dboid, &order);
	/* Without a worker it stays due, and keeps its place in the queue. */
	if (database->cleaner == NULL && order.log)
		pg_atomic_write_u64(&shared->cleaning->clean_at, due);
	if (database->cleaner == NULL && order.inbox)
		pg_atomic_write_u64(&shared->cleaning->inbox_clean_at, inbox_due);
	return now + SCAN_US;
}

/* Starts consumers. Returns when to look again. */
static int64
consume(Database *database, int64 now)
{
	OutboxDatabase *shared = outbox_shmem_find(database->dboid);

	/* A database without the extension may still have a slot, which a scout frees. */
	if ((database->absent && shared == NULL) || !may_work(database))
		return now + SCAN_US;
	return outbox_subscriptions_run(&database->consumers, database->dboid, shared, now);
}

/* Other settings: what is due is to be found out anew. */
static void
clean_anew(void)
{
	for (int i = 0; i < outbox_shared->database_count; i++)
		pg_atomic_write_u64(&outbox_shared->databases[i].cleaning->clean_at, 1);
}

/* -------------------------------------------------------------- replayers */

/* Starts a replayer where one may have something to do. Returns when to look again. */
static int64
replay(Database *database, int64 now)
{
	OutboxDatabase *shared = outbox_shmem_find(database->dboid);
	uint32		calls;

	if (shared == NULL || pg_atomic_read_u32(&shared->ready_for) == 0 || !may_work(database))
		return now + SCAN_US;
	calls = pg_atomic_read_u32(&shared->replayers->replay_calls);
	if (database->has_replayed && calls == database->replays_seen)
		return now + SCAN_US;
	if (database->no_replayer_before > now)
		return database->no_replayer_before;
	if (outbox_replay_start(database->dboid))
	{
		database->no_replayer_before = now + REPLAYER_PAUSE_US;
		database->has_replayed = true;
		database->replays_seen = calls;
	}
	return now + SCAN_US;
}

/* --------------------------------------------------------------- the loop */

static int64
earlier(int64 a, int64 b)
{
	return Min(a, b);
}

/* Starts what is due, relays first, and makes room for what has to wait. Returns when to look again. */
static int64
start_all(int64 now)
{
	/* A cleaner would keep the settings that it starts with, also after their correction. */
	bool		may_clean = !outbox_config_forbade(OUTBOX_WORK_REMOVE);
	int64		next = now + SCAN_US;
	Needs		needs = count_needs();
	OutboxDemand demand;

	outbox_pool_begin_round();
	for (int i = 0; i < database_count; i++)
		next = earlier(next, adjust(&databases[i], now, &needs));
	for (int i = 0; i < database_count; i++)
	{
		if (may_clean)
			next = earlier(next, clean(&databases[i], now));
		next = earlier(next, replay(&databases[i], now));
		next = earlier(next, consume(&databases[i], now));
	}
	demand = outbox_pool_end_round();
	if (demand.any_since < now - OUTBOX_WORKER_WAIT_US)
		complain(now);
	return earlier(next, outbox_make_room(&demand, now));
}

/* Takes the slots from relays that stand still, and tries the locks that workers await. Returns when to look again. */
static int64
watch(int64 now)
{
	int64		next = now + SCAN_US;

	for (int i = 0; i < database_count; i++)
	{
		OutboxDatabase *shared = outbox_shmem_find(databases[i].dboid);
		int64		left;

		if (shared == NULL)
			continue;
		next = earlier(next, outbox_lock_waits_check(shared, now));
		outbox_ownership_revoke_expired(shared);
		left = outbox_ownership_time_to_expiry(shared);
		if (left < SCAN_US)
			next = Min(next, now + Max(left, REVOKE_US));
	}
	return next;
}

static void
leave(int code, Datum arg)
{
	pg_atomic_write_u32(&outbox_shared->launcher_pid, 0);
	pg_atomic_write_u64(&outbox_shared->launcher_round_at, 0);
}

/*
 * PostgreSQL discards the signal of a reload that came just after the launcher's
 * fork. The workers that the launcher then starts have inherited that reload.
 */
static bool
has_missed_reload(void)
{
	return (TimestampTz) pg_atomic_exchange_u64(&outbox_shared->postmaster_loaded_at, 0) > PgReloadTime;
}

/* A database in which somebody has created the extension is looked into again. */
static void
follow_hints(void)
{
	for (int i = 0; i < database_count; i++)
	{
		uint32		hint = pg_atomic_read_u32(outbox_shmem_hint(databases[i].dboid));

		if (hint == databases[i].hint)
			continue;
		databases[i].hint = hint;
		databases[i].absent = false;
		databases[i].consumers.scouted = false;
		for (int p = 0; p < OUTBOX_SERVER_RELAYS; p++)
			databases[i].places[p].relay.failures = 0;
	}
}

void
OutboxLauncherMain(Datum main_arg)
{
	pqsignal(SIGINT, SIG_IGN);
	pqsignal(SIGTERM, die);
	pqsignal(SIGHUP, SignalHandlerForConfigReload);
	BackgroundWorkerUnblockSignals();
	BackgroundWorkerInitializeConnection(NULL, NULL, 0);

	pg_atomic_write_u32(&outbox_shared->launcher_procno, OUTBOX_MY_BACKEND_INDEX);
	pg_write_barrier();
	pg_atomic_write_u32(&outbox_shared->launcher_pid, MyProcPid);
	before_shmem_exit(leave, (Datum) 0);
	outbox_config_note_load(false);
	databases = MemoryContextAlloc(TopMemoryContext, sizeof(Database));

	for (;;)
	{
		int64		now;
		int64		next;

		outbox_worker_check(1);	/* by code 0 the postmaster would think that none is wanted */
		if (has_missed_reload() || ConfigReloadPending)
		{
			ConfigReloadPending = false;
			ProcessConfigFile(PGC_SIGHUP);
			pg_atomic_fetch_add_u32(&outbox_shared->reloads, 1);
			outbox_config_note_load(true);
			/* A cleaner also checks the new settings, which matters where no relay runs. */
			clean_anew();
		}
		scan_databases();
		now = outbox_clock_now();
		if (outbox_clock_was_set())
		{
			wake_all_relays();
			/* A cleaner stores the jump. */
			clean_anew();
		}
		reap_all(now);
		follow_hints();
		next = watch(now);
		next = earlier(next, start_all(now));
		pg_atomic_write_u64(&outbox_shared->launcher_round_at, now);
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, Max(1, (next - outbox_clock_now()) / 1000 + 1),
						 OUTBOX_WAIT_EVENT("OutboxLauncherMain"));
		ResetLatch(MyLatch);
	}
}

/* From _PG_init of a preloaded library. */
void
outbox_launcher_register(void)
{
	BackgroundWorker worker;

	outbox_worker_prepare(&worker, "OutboxLauncherMain", "outbox launcher");
	worker.bgw_restart_time = 1;
	RegisterBackgroundWorker(&worker);
}
