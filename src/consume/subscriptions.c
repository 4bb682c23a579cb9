/*
 * subscriptions.c
 *	  Which subscriptions there are, and who serves them.
 *
 * The launcher is in no database, so it can't read outbox.subscription. A
 * scout does that, a background worker that lives for a moment: once after the
 * server's start, and when the table has changed. What it finds is in shared
 * memory, where the launcher starts a consumer for each that is wanted.
 *
 * A consumer is a session of the role that its handler runs as (consumer.c).
 * The scout also reads outbox.bridge_source, so the bridge's worker is started here too.
 */
#include "consume/subscriptions.h"

#include "catalog/namespace.h"
#include "catalog/pg_proc.h"
#include "commands/trigger.h"
#include "executor/spi.h"
#include "fmgr.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "tcop/tcopprot.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/syscache.h"
#include "utils/snapmgr.h"

#include "log/database.h"
#include "log/standing.h"
#include "log/text.h"
#include "runtime/clock.h"
#include "runtime/extension.h"
#include "runtime/pool.h"
#include "runtime/settings.h"
#include "runtime/wishes.h"
#include "runtime/worker.h"

PG_FUNCTION_INFO_V1(outbox_tell_consumers);
PG_FUNCTION_INFO_V1(outbox_subscription_changed);
PG_FUNCTION_INFO_V1(outbox_subscription_states);
PG_FUNCTION_INFO_V1(outbox_subscription_progress);
PG_FUNCTION_INFO_V1(outbox_dismiss_subscriber);

#define LOOK_US INT64CONST(5000000)
#define RETRY_US INT64CONST(1000000)

/* An idle consumer shows every 5 seconds that it is alive. The margin for "caught up" in docs/read-models.md is above this. */
#define FROZEN_US INT64CONST(12000000)

/* outbox.subscription_states() has only the first 12. */
#define STATES_COLUMNS 14

/* --------------------------------------------------------------------- SQL */

/* outbox.tell_consumers(changed boolean) */
Datum
outbox_tell_consumers(PG_FUNCTION_ARGS)
{
	/* Without the library nobody would ever serve it; that must not go unnoticed. */
	outbox_shmem_require();
	(void) outbox_database_attach(outbox_database_catalog(false));
	outbox_wish(PG_GETARG_BOOL(0) ? OUTBOX_WISH_SUBSCRIPTIONS : OUTBOX_WISH_PARKED);
	PG_RETURN_VOID();
}

/* outbox.subscription_changed(), a trigger */
Datum
outbox_subscription_changed(PG_FUNCTION_ARGS)
{
	if (!CALLED_AS_TRIGGER(fcinfo))
		ereport(ERROR,
				(errcode(ERRCODE_E_R_I_E_TRIGGER_PROTOCOL_VIOLATED),
				 errmsg("outbox.subscription_changed() is a trigger function")));
	outbox_wish(OUTBOX_WISH_SUBSCRIPTION_ROWS);
	return PointerGetDatum(NULL);
}

static void
put_state(ReturnSetInfo *result, OutboxDatabase *database, OutboxSubscription *subscription)
{
	static const char *const states[] = {"not running", "not connected", "active"};
	Datum		values[STATES_COLUMNS] = {0};
	bool		nulls[STATES_COLUMNS] = {false};
	int			pid = pg_atomic_read_u32(&subscription->pid);
	int64 now = outbox_clock_now();
	int64 alive_at = (int64) pg_atomic_read_u64(&subscription->alive_at);
	Interval	lag = {0};
	bool		is_current;

	LWLockAcquire(&database->status_lock, LW_SHARED);
	values[0] = Int32GetDatum(subscription->id);
	values[2] = CStringGetTextDatum(states[pid == 0 ? OUTBOX_CONSUMER_STOPPED : subscription->state]);
	values[3] = TimestampTzGetDatum(subscription->since);
	nulls[3] = subscription->since == 0;
	values[4] = CStringGetTextDatum(subscription->server);
	nulls[4] = subscription->server[0] == '\0';
	values[11] = outbox_text_datum(subscription->last_error);
	nulls[11] = subscription->last_error[0] == '\0';
	/* Only a worker that is connected and has just looked can vouch that no message waits. */
	is_current = subscription->state == OUTBOX_CONSUMER_ACTIVE && now - subscription->rate_at <= FROZEN_US;
	lag.time = subscription->waiting_since == 0 ? 0 : Max(now - subscription->waiting_since, 0);
	values[12] = IntervalPGetDatum(&lag);
	nulls[12] = subscription->waiting_since == 0 && !is_current;
	values[13] = Float8GetDatum(is_current ? subscription->rate : 0);
	LWLockRelease(&database->status_lock);
	if (pid != 0 && alive_at != 0 && now - alive_at > FROZEN_US)
	{
		values[2] = CStringGetTextDatum("frozen");
		values[3] = TimestampTzGetDatum(GetCurrentTimestamp() - (now - alive_at));
	}
	values[1] = Int32GetDatum(pid);
	nulls[1] = pid == 0;
	values[5] = Int64GetDatum(pg_atomic_read_u64(&subscription->applied));
	values[6] = Int64GetDatum(pg_atomic_read_u64(&subscription->duplicates));
	values[7] = Int64GetDatum(pg_atomic_read_u64(&subscription->failures));
	values[8] = Int64GetDatum(pg_atomic_read_u64(&subscription->parked));
	values[9] = Int64GetDatum(pg_atomic_read_u64(&subscription->held));
	values[10] = Int64GetDatum(pg_atomic_read_u64(&subscription->pending));
	if (DatumGetInt32(values[0]) != 0)
		tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
}

/* This needs no USAGE on the schema, which the reader of an administrator's view may lack. */
static Oid
find_function(const char *name, const Oid *arguments, int count)
{
	return GetSysCacheOid3(PROCNAMEARGSNSP, Anum_pg_proc_oid, CStringGetDatum(name), PointerGetDatum(buildoidvector(arguments, count)),
						   ObjectIdGetDatum(get_namespace_oid(OUTBOX_SCHEMA, false)));
}

/* The SQL objects of earlier versions lack the function, and let only monitors ask. */
static bool
may_read_all(void)
{
	Oid argument = NAMEOID;
	Oid function = find_function("may_read_all", &argument, 1);
	NameData view;

	namestrcpy(&view, "subscriptions");
	return !OidIsValid(function) || DatumGetBool(OidFunctionCall1(function, NameGetDatum(&view)));
}

/* outbox.subscription_states(), which shows a role the same subscriptions as the view does. */
Datum
outbox_subscription_states(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;
	OutboxDatabase *database = outbox_shared == NULL ? NULL : outbox_shmem_find(MyDatabaseId);
	bool sees_all = may_read_all();

	InitMaterializedSRF(fcinfo, 0);
	for (int i = 0; database != NULL && i < OUTBOX_SUBSCRIPTIONS; i++)
	{
		OutboxSubscription *subscription = &database->consumers->subscriptions[i];

		if (sees_all || has_privs_of_role(GetUserId(), subscription->role))
			put_state(result, database, subscription);
	}
	return (Datum) 0;
}

/* outbox.subscription_progress() is public, so that whoever was granted the view by hand can still read it. */
Datum
outbox_subscription_progress(PG_FUNCTION_ARGS)
{
	Oid states = find_function("subscription_states", NULL, 0);

	if (!DatumGetBool(DirectFunctionCall2(has_function_privilege_id, ObjectIdGetDatum(states), CStringGetTextDatum("EXECUTE"))))
		aclcheck_error(ACLCHECK_NO_PRIV, OBJECT_FUNCTION, "subscription_states");
	return outbox_subscription_states(fcinfo);
}

/* outbox.dismiss_subscriber(pid). It does nothing for a process that is no subscription's worker in this database. */
Datum
outbox_dismiss_subscriber(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = outbox_shared == NULL ? NULL : outbox_shmem_find(MyDatabaseId);

	for (int i = 0; database != NULL && i < OUTBOX_SUBSCRIPTIONS; i++)
	{
		OutboxSubscription *subscription = &database->consumers->subscriptions[i];

		if (pg_atomic_read_u32(&subscription->pid) != PG_GETARG_UINT32(0))
			continue;
		pg_atomic_write_u32(&subscription->must_leave, 1);
		outbox_shmem_wake_consumers(database);
	}
	PG_RETURN_VOID();
}

/* -------------------------------------------------------------- the launcher */

/* For a database that is no longer served: forgets the processes that have ended. */
bool
outbox_subscriptions_has_processes(OutboxConsumers *consumers)
{
	if (consumers->scout != NULL && !outbox_worker_has_ended(&consumers->scout))
		return true;
	if (consumers->bridge.handle != NULL && !outbox_worker_has_ended(&consumers->bridge.handle))
		return true;
	for (int i = 0; i < OUTBOX_SUBSCRIPTIONS; i++)
	{
		if (consumers->processes[i].handle != NULL && !outbox_worker_has_ended(&consumers->processes[i].handle))
			return true;
	}
	return false;
}

static uint32
count_changes(OutboxDatabase *shared)
{
	return pg_atomic_read_u32(&shared->consumers->subscription_changes) + pg_atomic_read_u32(&shared->consumers->copy_changes);
}

/* Whether the last change of the table has been read. */
static bool
is_read(OutboxDatabase *shared)
{
	return pg_atomic_read_u32(&shared->consumers->subscriptions_read) == count_changes(shared) + 1;
}

/* Sends somebody to read the table, if that is due. */
static int64
scout(OutboxConsumers *consumers, Oid dboid, OutboxDatabase *shared, int64 now)
{
	bool		ready = shared != NULL && pg_atomic_read_u32(&shared->ready_for) != 0;
	bool		due;
	BackgroundWorker worker;

	/* One that has met a lock is followed by another after a pause. */
	if (outbox_worker_has_ended(&consumers->scout) && !ready && !consumers->scouted)
		consumers->scout_not_before = now + RETRY_US;
	/* What no relay has looked at yet may be without the extension. Where there are none, somebody must look. */
	if (ready)
		due = !is_read(shared);
	else
		due = outbox_workers == 0 && !consumers->scouted;
	if (consumers->scout != NULL || !due)
		return now + LOOK_US;
	if (now < consumers->scout_not_before)
		return consumers->scout_not_before;
	outbox_worker_prepare(&worker, "OutboxScoutMain", "outbox scout");
	worker.bgw_main_arg = ObjectIdGetDatum(dboid);
	if (!outbox_pool_start(OUTBOX_WORKER_SCOUT, dboid, &worker, &consumers->scout))
		return now + LOOK_US;
	consumers->scouted = true;
	/* Should it fail. */
	consumers->scout_not_before = ready ? now + RETRY_US : now;
	return now + LOOK_US;
}

/* Starts the consumer of a place if it is wanted and due. Returns when to look again. */
static int64
start(OutboxWorker *process, Oid dboid, OutboxDatabase *shared, int place, int64 now)
{
	OutboxSubscription *subscription = &shared->consumers->subscriptions[place];
	OutboxConsumerOrder order = {.dboid = dboid, .place = place};
	BackgroundWorker worker;
	bool		wanted;

	if (outbox_worker_has_ended(&process->handle))
		outbox_worker_back_off(process, pg_atomic_read_u32(&subscription->asked) != 0, now);
	LWLockAcquire(&shared->status_lock, LW_SHARED);
	wanted = subscription->id != 0 && subscription->wanted;
	order.id = subscription->id;
	order.revision = subscription->revision;
	/* The worker of a queue runs no code of its role, which need not be able to log in. */
	order.role = subscription->kind == OUTBOX_CALLS_HANDLER ? subscription->role : InvalidOid;
	LWLockRelease(&shared->status_lock);
	/* By an order that isn't of today it would leave at once. */
	if (!wanted || process->handle != NULL || !is_read(shared))
		return now + LOOK_US;
	if (now < process->not_before)
		return process->not_before;
	pg_atomic_write_u32(&subscription->must_leave, 0);
	pg_atomic_write_u32(&subscription->asked, 0);
	outbox_worker_prepare(&worker, "OutboxConsumerMain", "outbox consumer");
	memcpy(worker.bgw_extra, &order, sizeof(order));
	if (outbox_pool_start(OUTBOX_WORKER_CONSUMER, dboid, &worker, &process->handle))
		process->started = now;
	return now + LOOK_US;
}

/* Any change ends the bridge's worker, even while it waits for a frozen source. Returns next, or an earlier time to look again. */
static int64
start_bridge(OutboxConsumers *consumers, Oid dboid, OutboxDatabase *shared, int64 now, int64 next)
{
	OutboxWorker *process = &consumers->bridge;
	uint32 changes = pg_atomic_read_u32(&shared->consumers->subscription_changes);
	bool has_changed = changes != consumers->bridge_changes;
	BackgroundWorker worker;

	if (outbox_worker_has_ended(&process->handle))
		outbox_worker_back_off(process, pg_atomic_exchange_u32(&shared->consumers->bridge_failed, 1) == 0, now);
	if (process->handle != NULL && has_changed)
		TerminateBackgroundWorker(process->handle);
	if (process->handle != NULL || !is_read(shared) || pg_atomic_read_u32(&shared->is_sidecar) == 0)
		return next;
	if (now < process->not_before && !has_changed)
		return Min(next, process->not_before);
	outbox_worker_prepare(&worker, "OutboxBridgeMain", "outbox bridge");
	worker.bgw_main_arg = ObjectIdGetDatum(dboid);
	memcpy(worker.bgw_extra, &changes, sizeof(changes));
	if (outbox_pool_start(OUTBOX_WORKER_BRIDGE, dboid, &worker, &process->handle))
	{
		process->started = now;
		consumers->bridge_changes = changes;
	}
	return next;
}

int64
outbox_subscriptions_run(OutboxConsumers *consumers, Oid dboid, OutboxDatabase *shared, int64 now)
{
	int64		next = scout(consumers, dboid, shared, now);

	for (int i = 0; shared != NULL && i < OUTBOX_SUBSCRIPTIONS; i++)
		next = Min(next, start(&consumers->processes[i], dboid, shared, i, now));
	return shared == NULL ? next : start_bridge(consumers, dboid, shared, now, next);
}

/* ----------------------------------------------------------------- the scout */

/* A row of the table. */
typedef struct Row
{
	int			id;
	int			revision;
	Oid			role;
	OutboxSubscriptionKind kind;
	bool		wanted;
	const char *trouble;		/* why it can't be wanted; NULL: nothing of that kind */
} Row;

/* The place of a subscription, taken if it has none; NULL: all are taken. */
static OutboxSubscription *
find_place(OutboxDatabase *database, int id)
{
	OutboxSubscription *free = NULL;

	for (int i = 0; i < OUTBOX_SUBSCRIPTIONS; i++)
	{
		OutboxSubscription *place = &database->consumers->subscriptions[i];

		if (place->id == id)
			return place;
		if (free == NULL && place->id == 0 && pg_atomic_read_u32(&place->pid) == 0)
			free = place;
	}
	if (free == NULL)
		return NULL;
	free->id = id;
	free->revision = 0;
	free->since = 0;
	free->waiting_since = free->oldest_ns = free->rate_at = 0;
	free->applied_then = 0;
	free->server[0] = free->last_error[0] = '\0';
	pg_atomic_write_u32(&free->died, outbox_shared->follows_crash);
	pg_atomic_write_u64(&free->applied, 0);
	pg_atomic_write_u64(&free->duplicates, 0);
	pg_atomic_write_u64(&free->failures, 0);
	pg_atomic_write_u64(&free->parked, 0);
	pg_atomic_write_u64(&free->held, 0);
	pg_atomic_write_u64(&free->pending, 0);
	return free;
}

/* Under status_lock. False: no place is left. */
static bool
note_row(OutboxDatabase *database, const Row *row)
{
	OutboxSubscription *place = find_place(database, row->id);

	if (place == NULL)
		return false;
	if (!row->wanted || place->revision != row->revision)
		pg_atomic_write_u32(&place->must_leave, 1);
	place->revision = row->revision;
	place->role = row->role;
	place->kind = row->kind;
	place->wanted = row->wanted;
	if (row->trouble != NULL)
		strlcpy(place->last_error, row->trouble, sizeof(place->last_error));
	return true;
}

/* What is in shared memory and not in the table any more. */
static void
forget_others(OutboxDatabase *database, const Row *rows, int count)
{
	for (int i = 0; i < OUTBOX_SUBSCRIPTIONS; i++)
	{
		OutboxSubscription *place = &database->consumers->subscriptions[i];
		bool		found = false;

		for (int r = 0; r < count; r++)
			found = found || rows[r].id == place->id;
		if (found || place->id == 0)
			continue;
		place->id = 0;
		place->wanted = false;
		pg_atomic_write_u32(&place->must_leave, 1);
	}
}

static void
read_row(Row *row, int number, const char *forbidden, OutboxSubscriptionKind queue_kind)
{
	bool		paused;

	row->id = DatumGetInt32(outbox_spi_value(number, 1));
	row->revision = DatumGetInt32(outbox_spi_value(number, 2));
	/* NULL is read as InvalidOid. */
	row->role = DatumGetObjectId(outbox_spi_value(number, 3));
	paused = DatumGetBool(outbox_spi_value(number, 4));
	row->kind = DatumGetBool(outbox_spi_value(number, 5)) ? queue_kind : OUTBOX_CALLS_HANDLER;
	row->wanted = !paused && forbidden == NULL && OidIsValid(row->role);
	/* A paused subscription has no worker that would clear an earlier reason. */
	row->trouble = paused ? "" : NULL;
	if (!OidIsValid(row->role))
		row->trouble = "its role doesn't exist or can't log in";
	else if (forbidden != NULL)
		row->trouble = forbidden;
}

static void
read_table(OutboxDatabase *database)
{
	Row		   *rows;
	int			count;
	int			left_out = 0;
	char		reason[OUTBOX_TEXT_SIZE];
	OutboxStanding standing = outbox_standing(reason);
	const char *forbidden = NULL;
	bool is_sidecar;

	if (standing == OUTBOX_STANDING_NOT_ARMED)
		forbidden = psprintf("not armed: %s", reason);
	else if (standing == OUTBOX_STANDING_OTHER_VERSION)
		forbidden = psprintf("version mismatch: %s", reason);
	outbox_spi_connect();
	is_sidecar = forbidden == NULL && outbox_database_query("SELECT count(*) FROM outbox.bridge_source") > 0;
	outbox_spi_read("SELECT s.id, s.revision, r.oid, s.paused, s.handler IS NULL FROM outbox.subscription s"
					" LEFT JOIN pg_catalog.pg_roles r ON r.rolname = s.run_as AND (r.rolcanlogin OR s.handler IS NULL) ORDER BY s.id",
					0, NULL, NULL);
	count = (int) SPI_processed;
	rows = palloc(sizeof(Row) * (count + 1));
	for (int i = 0; i < count; i++)
		read_row(&rows[i], i, forbidden, is_sidecar ? OUTBOX_FILLS_SOURCE : OUTBOX_FILLS_QUEUE);
	LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
	forget_others(database, rows, count);
	for (int i = 0; i < count; i++)
		left_out += note_row(database, &rows[i]) ? 0 : 1;
	LWLockRelease(&database->status_lock);
	pg_atomic_write_u32(&database->is_sidecar, is_sidecar);
	SPI_finish();
	if (left_out > 0)
		ereport(WARNING,
				(errcode(ERRCODE_CONFIGURATION_LIMIT_EXCEEDED),
				 errmsg("%d outbox subscriptions are not served", left_out),
				 errdetail("A database can have at most %d subscriptions.", OUTBOX_SUBSCRIPTIONS)));
}

void
OutboxScoutMain(Datum main_arg)
{
	OutboxDatabase *database;
	Oid			sequence;
	uint32		changes;

	pqsignal(SIGTERM, die);
	outbox_worker_connect(DatumGetObjectId(main_arg), InvalidOid);
	database = outbox_database_begin_attach(&sequence);
	if (database == NULL)
	{
		(void) outbox_database_free_if_absent();
		proc_exit(0);
	}
	changes = count_changes(database);
	pg_memory_barrier();
	PopActiveSnapshot();
	PushActiveSnapshot(GetLatestSnapshot());
	read_table(database);
	outbox_database_end_attach();
	pg_atomic_write_u32(&database->consumers->subscriptions_read, changes + 1);
	outbox_shmem_wake_consumers(database);
	outbox_shmem_wake_launcher();
	proc_exit(0);
}
