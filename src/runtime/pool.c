/*
 * pool.c
 *	  Decides which of our processes gets the next free background worker.
 *
 * The launcher asks in each round for every process that is wanted. They start in
 * the order in which they were first asked for, so that no database starves
 * another. Only relays give a worker back on request (control/make_room.c), so
 * the other kinds may not take the last one that relays could use.
 *
 * The queue is in the launcher's memory. OutboxDatabase.waits_since repeats it for
 * outbox.health(). All times are by outbox_clock_now().
 */
#include "runtime/pool.h"

#include "miscadmin.h"
#include "nodes/pg_list.h"
#include "storage/latch.h"
#include "storage/proc.h"
#include "utils/wait_event.h"

#include "runtime/clock.h"
#include "runtime/lock_waits.h"
#include "runtime/settings.h"

/* A session waits this long for a worker, and asks again at this interval. */
#define BORROW_US INT64CONST(5000000)
#define BORROW_LOOK_MS 20

/* The session's request lapses by itself, so that one that is cancelled holds up nobody. */
#define BORROW_NOTE_US INT64CONST(250000)

/* While workers are short, no more cleaners and scouts than this run at the same time. */
#define MAX_BRIEF 2

typedef struct Waiter
{
	OutboxWorkerKind kind;
	Oid			dboid;
	int64		since;
	bool		asked;			/* in this round */
} Waiter;

typedef struct Started
{
	OutboxWorkerKind kind;
	BackgroundWorkerHandle *handle;
	bool		forgotten;		/* nobody else has the handle */
} Started;

/* Who holds the server's workers. */
typedef struct Usage
{
	int			ours[OUTBOX_WORKER_KINDS];
	int			others;			/* including the launcher */
} Usage;

static List *queue = NIL;
static List *started = NIL;
static Usage usage;
static bool exhausted;			/* a start has failed in this round */
static bool moved;				/* the queue has moved up in this round */
static int64 last_start;
static int64 borrower_since;	/* 0: no session waits */

/* ------------------------------------------------------------------- usage */

/* Whether a process that was started here has ended. The handle is then cleared, and freed in the next round. */
bool
outbox_worker_has_ended(BackgroundWorkerHandle **handle)
{
	ListCell   *cell;
	pid_t		pid;

	if (*handle == NULL || GetBackgroundWorkerPid(*handle, &pid) != BGWH_STOPPED)
		return false;
	foreach(cell, started)
	{
		Started    *process = lfirst(cell);

		if (process->handle == *handle)
			process->forgotten = true;
	}
	*handle = NULL;
	return true;
}

/* Counts the processes that run. PostgreSQL doesn't tell how many workers are free. */
static void
count_running(void)
{
	usage = (Usage) {0};
	for (uint32 i = 0; i < ProcGlobal->allProcCount; i++)
	{
		const PGPROC *process = &ProcGlobal->allProcs[i];
		pid_t		pid = process->pid;
		const char *type;
		OutboxWorkerKind kind;

		if (process->procgloballist != &ProcGlobal->bgworkerFreeProcs || pid == 0 || (type = GetBackgroundWorkerTypeByPid(pid)) == NULL)
			continue;
		kind = outbox_worker_kind(type);
		if (kind < OUTBOX_WORKER_KINDS)
			usage.ours[kind]++;
		else
			usage.others++;
	}
}

/* A process holds its worker before it runs and after it has left, which only its handle shows. */
static void
count_started(void)
{
	int			counts[OUTBOX_WORKER_KINDS] = {0};
	ListCell   *cell;

	foreach(cell, started)
	{
		Started    *process = lfirst(cell);
		pid_t		pid;

		if (GetBackgroundWorkerPid(process->handle, &pid) != BGWH_STOPPED)
			counts[process->kind]++;
		else if (process->forgotten)
		{
			pfree(process->handle);
			pfree(process);
			started = foreach_delete_current(started, cell);
		}
	}
	for (int kind = 0; kind < OUTBOX_WORKER_KINDS; kind++)
		usage.ours[kind] = Max(usage.ours[kind], counts[kind]);
}

/* The number of free workers; an estimate while other extensions' workers start or end. */
int
outbox_pool_free(void)
{
	int			count = max_worker_processes - usage.others;

	for (int kind = 0; kind < OUTBOX_WORKER_KINDS; kind++)
		count -= usage.ours[kind];
	return Max(count, 0);
}

/* Whether a process of this kind would leave relays their share. */
static bool
is_eligible(const Usage *now, OutboxWorkerKind kind)
{
	int			brief = now->ours[OUTBOX_WORKER_CLEANER] + now->ours[OUTBOX_WORKER_SCOUT];
	int			shared = max_worker_processes - now->others - now->ours[OUTBOX_WORKER_CONSUMER] - now->ours[OUTBOX_WORKER_REPLAY] -
		now->ours[OUTBOX_WORKER_BRIDGE];

	if (kind == OUTBOX_WORKER_RELAY || outbox_workers == 0)
		return true;
	if (kind == OUTBOX_WORKER_CONSUMER || kind == OUTBOX_WORKER_REPLAY || kind == OUTBOX_WORKER_BRIDGE)
		return shared > 1;
	return brief == 0 || (shared - brief > 1 && (brief < MAX_BRIEF || shared - brief > now->ours[OUTBOX_WORKER_RELAY]));
}

/* ------------------------------------------------------------------- queue */

void
outbox_pool_begin_round(void)
{
	int64		now = outbox_clock_now();

	count_running();
	count_started();
	exhausted = moved = false;
	if ((int64) pg_atomic_read_u64(&outbox_shared->borrower_until) <= now)
		borrower_since = 0;
	else if (borrower_since == 0)
		borrower_since = now;
}

/* The first one that may start, or NULL. */
static Waiter *
first_in_line(void)
{
	ListCell   *cell;

	foreach(cell, queue)
	{
		Waiter	   *waiter = lfirst(cell);

		if (is_eligible(&usage, waiter->kind))
			return waiter;
	}
	return NULL;
}

static Waiter *
join_queue(OutboxWorkerKind kind, Oid dboid)
{
	Waiter	   *waiter;
	ListCell   *cell;

	foreach(cell, queue)
	{
		waiter = lfirst(cell);
		if (waiter->kind == kind && waiter->dboid == dboid)
			return waiter;
	}
	waiter = palloc(sizeof(Waiter));
	*waiter = (Waiter) {kind, dboid, outbox_clock_now(), false};
	queue = lappend(queue, waiter);
	return waiter;
}

static void
show_waiting(const Waiter *waiter, int64 since)
{
	OutboxDatabase *database = outbox_shmem_find(waiter->dboid);

	if (database != NULL)
		pg_atomic_write_u64(&database->waits_since[waiter->kind], since);
}

static bool
start(OutboxWorkerKind kind, BackgroundWorker *worker, BackgroundWorkerHandle **handle)
{
	BackgroundWorkerHandle *own;
	Started    *process;

	worker->bgw_notify_pid = MyProcPid;
	if (!RegisterDynamicBackgroundWorker(worker, &own))
	{
		exhausted = true;
		return false;
	}
	process = palloc(sizeof(Started));
	*process = (Started) {kind, own, handle == NULL};
	started = lappend(started, process);
	usage.ours[kind]++;
	last_start = outbox_clock_now();
	if (handle != NULL)
		*handle = own;
	return true;
}

/*
 * Starts a process if it is its turn, a worker is free, and its kind awaits no lock.
 * Otherwise the caller asks again in the next round, or loses its place. handle may
 * be NULL.
 */
bool
outbox_pool_start(OutboxWorkerKind kind, Oid dboid, BackgroundWorker *worker, BackgroundWorkerHandle **handle)
{
	OutboxDatabase *database = outbox_shmem_find(dboid);
	Waiter	   *waiter;

	if (database != NULL && outbox_lock_waits_get(database, kind).since != 0)
		return false;
	waiter = join_queue(kind, dboid);
	waiter->asked = true;
	if (borrower_since != 0 || waiter != first_in_line() || !start(kind, worker, handle))
		return false;
	show_waiting(waiter, 0);
	queue = list_delete_ptr(queue, waiter);
	pfree(waiter);
	moved = true;
	return true;
}

/* Starts a relay that publishing can do without. It takes no place in the queue. */
bool
outbox_pool_start_spare(BackgroundWorker *worker, BackgroundWorkerHandle **handle)
{
	return borrower_since == 0 && first_in_line() == NULL && start(OUTBOX_WORKER_RELAY, worker, handle);
}

static void
drop_unasked(void)
{
	ListCell   *cell;

	foreach(cell, queue)
	{
		Waiter	   *waiter = lfirst(cell);

		show_waiting(waiter, waiter->asked ? waiter->since : 0);
		if (waiter->asked)
		{
			waiter->asked = false;
			continue;
		}
		queue = foreach_delete_current(queue, cell);
		pfree(waiter);
		moved = true;
	}
}

OutboxDemand
outbox_pool_end_round(void)
{
	OutboxDemand demand = {.since = PG_INT64_MAX, .last_start = last_start, .any_since = PG_INT64_MAX};
	Usage		then = usage;
	ListCell   *cell;

	drop_unasked();
	/* The next one in line may have been asked for earlier in this round. */
	if (moved && !exhausted && queue != NIL)
		SetLatch(MyLatch);
	if (borrower_since != 0)
	{
		demand.waiting = outbox_pool_free() == 0;
		demand.since = demand.any_since = borrower_since;
	}
	foreach(cell, queue)
	{
		const Waiter *waiter = lfirst(cell);

		demand.any_since = Min(demand.any_since, waiter->since);
		if (!exhausted || !is_eligible(&then, waiter->kind))
			continue;
		then.ours[waiter->kind]++;
		demand.waiting++;
		demand.for_relay |= waiter->kind == OUTBOX_WORKER_RELAY;
		demand.since = Min(demand.since, waiter->since);
	}
	return demand;
}

/* ---------------------------------------------------------------- sessions */

/* One call can always run, even on a small server. Further ones must leave relays a worker. */
static bool
may_borrow(OutboxWorkerKind kind)
{
	count_running();
	return usage.ours[kind] == 0 || is_eligible(&usage, kind);
}

/* Starts a worker for a session, before all that wait in the queue. False: none has become free for some seconds. */
bool
outbox_pool_borrow(BackgroundWorker *worker, BackgroundWorkerHandle **handle)
{
	int64		until = outbox_clock_now() + BORROW_US;
	bool		has_waited = false;
	bool		has_started = false;

	worker->bgw_notify_pid = MyProcPid;
	while (outbox_clock_now() < until)
	{
		if (may_borrow(outbox_worker_kind(worker->bgw_type)))
		{
			if ((has_started = RegisterDynamicBackgroundWorker(worker, handle)))
				break;
			has_waited = true;
			pg_atomic_write_u64(&outbox_shared->borrower_until, outbox_clock_now() + BORROW_NOTE_US);
			outbox_shmem_wake_launcher();
		}
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, BORROW_LOOK_MS, PG_WAIT_EXTENSION);
		ResetLatch(MyLatch);
		CHECK_FOR_INTERRUPTS();
	}
	if (has_waited)
	{
		pg_atomic_write_u64(&outbox_shared->borrower_until, 0);
		outbox_shmem_wake_launcher();
	}
	return has_started;
}
