/*
 * shmem_setup.c
 *	  The size and the start of shared memory, and which database has which slot.
 *
 * Everything is allocated at server start with a fixed size, because the
 * commit callbacks that use it must not allocate or attach anything. This is the
 * only file that knows all parts; what is in a part is known to its owner.
 *
 * All memory begins as zeros. That is a valid atomic variable unless PostgreSQL
 * emulates atomics with locks, so only other first values and locks are set.
 */
#include "runtime/shmem_setup.h"

#include "access/genam.h"
#include "access/table.h"
#include "catalog/pg_database.h"
#include "common/controldata_utils.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "storage/shmem.h"
#include "utils/fmgroids.h"
#include "utils/inval.h"
#include "utils/relcache.h"

#include "runtime/aggregate_lock.h"
#include "runtime/children.h"
#include "runtime/cleaning.h"
#include "runtime/compat.h"
#include "runtime/invalid_settings.h"
#include "runtime/consumers.h"
#include "runtime/extension.h"
#include "runtime/feed_private.h"
#include "runtime/handover.h"
#include "runtime/meter.h"
#include "runtime/relays.h"
#include "runtime/replayers.h"
#include "runtime/settings.h"
#include "runtime/stream_status.h"
#include "runtime/test_points.h"

#if defined(PG_HAVE_ATOMIC_U32_SIMULATION) || defined(PG_HAVE_ATOMIC_U64_SIMULATION)
#error "outbox needs a PostgreSQL that was built with native atomic operations"
#endif

/* What the pointers of an OutboxDatabase lead to. */
typedef struct Parts
{
	OutboxFeedRing ring;
	OutboxHandover handover[OUTBOX_HANDOVER_ROWS];
	OutboxRelays relays;
	OutboxChildren children;
	OutboxMeters meters;
	OutboxCleaning cleaning;
	OutboxReplayers replayers;
	OutboxSubscriptions consumers;
} Parts;

static shmem_request_hook_type previous_request_hook = NULL;
static shmem_startup_hook_type previous_startup_hook = NULL;

static Size
wanted_size(void)
{
	return MAXALIGN(mul_size(OUTBOX_BACKEND_COUNT, sizeof(Oid)));
}

static Size
shared_size(void)
{
	Size		size = MAXALIGN(sizeof(OutboxShared));

	size = add_size(size, mul_size(outbox_max_databases, MAXALIGN(sizeof(OutboxDatabase))));
	size = add_size(size, mul_size(outbox_max_databases, MAXALIGN(sizeof(Parts))));
	size = add_size(size, wanted_size());
	size = add_size(size, outbox_config_shmem_size());
	size = add_size(size, outbox_stream_status_shmem_size());
	size = add_size(size, outbox_feed_shmem_size());
	return MAXALIGN(size);
}

/* shmem_request_hook. */
static void
request(void)
{
	if (previous_request_hook)
		previous_request_hook();
	RequestAddinShmemSpace(shared_size());
	RequestAddinShmemSpace(outbox_aggregate_lock_shmem_size());
#ifdef OUTBOX_TEST_POINTS
	RequestAddinShmemSpace(outbox_test_shmem_size());
#endif
}

static void
init_database(OutboxDatabase *database, Parts *parts, int tranche)
{
	database->ring = &parts->ring;
	database->handover = parts->handover;
	database->relays = &parts->relays;
	database->children = &parts->children;
	database->meters = &parts->meters;
	database->cleaning = &parts->cleaning;
	database->replayers = &parts->replayers;
	database->consumers = &parts->consumers;

	LWLockInitialize(&database->status_lock, tranche);
	LWLockInitialize(&parts->relays.slots_lock, tranche);
	SpinLockInit(&parts->ring.feed_mutex);
	outbox_slots_reset(&parts->relays.slots);
	pg_atomic_init_u32(&parts->children.used_children, 1);
	for (int i = 0; i < OUTBOX_CHILDREN; i++)
		pg_atomic_init_u64(&parts->children.children[i].last, PG_INT64_MAX);
}

static void
init_shared(OutboxShared *shared)
{
	char	   *place = (char *) shared + MAXALIGN(sizeof(OutboxShared));
	bool is_intact;
	ControlFileData *control = get_controlfile(DataDir, &is_intact);

	memset(shared, 0, shared_size());
	shared->follows_crash = control->state != DB_SHUTDOWNED;
	pfree(control);
	shared->tranche = LWLockNewTrancheId();
	LWLockInitialize(&shared->lock, shared->tranche);
	shared->database_count = outbox_max_databases;

	shared->databases = (OutboxDatabase *) place;
	place += mul_size(shared->database_count, MAXALIGN(sizeof(OutboxDatabase)));
	for (int i = 0; i < shared->database_count; i++)
	{
		init_database(&shared->databases[i], (Parts *) place, shared->tranche);
		place += MAXALIGN(sizeof(Parts));
	}
	shared->wanted = (Oid *) place;
	place += wanted_size();
	outbox_config_shmem_init(place);
	place += outbox_config_shmem_size();
	outbox_stream_status_shmem_init(shared, place);
	outbox_feed_shmem_init(shared, place + outbox_stream_status_shmem_size());
}

/* shmem_startup_hook; also run by a server that restarts after a crash. */
static void
startup(void)
{
	bool		found;

	if (previous_startup_hook)
		previous_startup_hook();

	LWLockAcquire(AddinShmemInitLock, LW_EXCLUSIVE);
	outbox_shared = ShmemInitStruct("outbox", shared_size(), &found);
	if (!found)
		init_shared(outbox_shared);
	outbox_aggregate_lock_shmem_init(outbox_shared->tranche);
#ifdef OUTBOX_TEST_POINTS
	outbox_test_shmem_init();
#endif
	LWLockRelease(AddinShmemInitLock);

	LWLockRegisterTranche(outbox_shared->tranche, "outbox");
}

/* From _PG_init, only while shared_preload_libraries are being loaded. */
void
outbox_shmem_install(void)
{
	previous_request_hook = shmem_request_hook;
	shmem_request_hook = request;
	previous_startup_hook = shmem_startup_hook;
	shmem_startup_hook = startup;
}

/* A slot's new owner has no relays yet, and nothing of the old one's must show. */
static void
reset_database(OutboxDatabase *database)
{
	pg_atomic_write_u32(&database->ready_for, 0);
	pg_atomic_write_u32(&database->is_sidecar, 0);
	memset(database->awaited, 0, sizeof(database->awaited));
	for (int i = 0; i < OUTBOX_WORKER_KINDS; i++)
		pg_atomic_write_u64(&database->waits_since[i], 0);
	/* In the other parts, attaching sets what matters. */
	outbox_feed_ring_shmem_reset(database);
	outbox_relays_shmem_reset(database);
	outbox_consumers_shmem_reset(database);
	memset(database->meters, 0, sizeof(OutboxMeters));
}

/* NULL: all slots belong to others. */
static OutboxDatabase *
take_slot(Oid dboid)
{
	OutboxDatabase *database;

	LWLockAcquire(&outbox_shared->lock, LW_EXCLUSIVE);
	database = outbox_shmem_find_locked(dboid);
	if (database == NULL && (database = outbox_shmem_find_locked(InvalidOid)) != NULL)
	{
		reset_database(database);
		database->dboid = dboid;
	}
	LWLockRelease(&outbox_shared->lock);
	return database;
}

/*
 * The slot of a database, taken if it has none. ERROR when all slots belong
 * to others. Needs a transaction.
 */
OutboxDatabase *
outbox_shmem_claim(Oid dboid)
{
	OutboxDatabase *database = outbox_shmem_find(dboid);

	if (database == NULL && (database = take_slot(dboid)) == NULL)
	{
		outbox_shmem_free_dropped();
		database = take_slot(dboid);
	}
	if (database == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_CONFIGURATION_LIMIT_EXCEEDED),
				 errmsg("too many databases use the extension \"%s\"", OUTBOX_EXTENSION),
				 errdetail("The limit is %d.", outbox_shared->database_count),
				 errhint("Raise \"outbox.max_databases\" and restart the server. See docs/failures.md, \"Too many databases\".")));
	return database;
}

/* Gives back the slot of a database that is gone or hasn't got the extension, unless a process of ours is still there. */
void
outbox_shmem_free(Oid dboid)
{
	OutboxDatabase *database;

	LWLockAcquire(&outbox_shared->lock, LW_EXCLUSIVE);
	database = outbox_shmem_find_locked(dboid);
	if (database != NULL && !outbox_shmem_has_processes(database))
	{
		outbox_stream_status_shmem_reset(database);
		database->dboid = InvalidOid;
	}
	LWLockRelease(&outbox_shared->lock);
}

/* The system cache would detoast the row, which the launcher cannot do because it is connected to no database. */
static bool
database_exists(Oid dboid)
{
	Relation	relation = table_open(DatabaseRelationId, AccessShareLock);
	ScanKeyData key;
	SysScanDesc scan;
	bool		exists;

	ScanKeyInit(&key, Anum_pg_database_oid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(dboid));
	scan = systable_beginscan(relation, DatabaseOidIndexId, criticalSharedRelcachesBuilt, NULL, 1, &key);
	exists = systable_getnext(scan) != NULL;
	systable_endscan(scan);
	table_close(relation, AccessShareLock);
	return exists;
}

/* Gives back the slots of databases that no longer exist. Needs a transaction. */
void
outbox_shmem_free_dropped(void)
{
	for (int i = 0; i < outbox_shared->database_count; i++)
	{
		Oid			dboid = *(volatile Oid *) &outbox_shared->databases[i].dboid;

		if (!OidIsValid(dboid))
			continue;
		/* The catalog must be read as it is after the slot was taken. */
		AcceptInvalidationMessages();
		if (!database_exists(dboid))
			outbox_shmem_free(dboid);
	}
}

/* Whether any relay, cleaner, replayer or consumer serves the database. */
bool
outbox_shmem_has_processes(OutboxDatabase *database)
{
	for (int i = 0; i < OUTBOX_MAX_REPLAYERS; i++)
	{
		if (pg_atomic_read_u32(&database->replayers->replayers[i].pid) != 0)
			return true;
	}
	for (int i = 0; i < OUTBOX_SUBSCRIPTIONS; i++)
	{
		if (pg_atomic_read_u32(&database->consumers->subscriptions[i].pid) != 0)
			return true;
	}
	return outbox_shmem_has_relays(database) || pg_atomic_read_u32(&database->cleaning->cleaner_pid) != 0;
}
