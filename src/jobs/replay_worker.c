/*
 * replay_worker.c
 *	  The life of a process that works on a job: its place in shared memory, its
 *	  errors, and its end.
 *
 * It may be stopped anywhere: the row of outbox.replay_job says how far it has
 * come, a second ago at most, and the next process goes on from there.
 */
#include "postgres.h"

#include <signal.h>

#include "access/xact.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "storage/ipc.h"
#include "storage/lock.h"
#include "storage/pmsignal.h"
#include "tcop/tcopprot.h"
#include "utils/memutils.h"

#include "jobs/replay_worker.h"
#include "runtime/compat.h"
#include "runtime/relays.h"
#include "runtime/test_points.h"
#include "runtime/worker.h"

/* How long a verify waits for a place among the replayers, and for the commit of whoever keeps workers out. */
#define PLACE_TRIES 50
#define PLACE_PAUSE_MS 100

static OutboxJobWorker current;

/* before_shmem_exit. Another replay may wait for the place, and what isn't finished goes on in another process. */
static void
leave(int code, Datum arg)
{
	/* PostgreSQL would release the job's lock only later, and the next process might find it held. */
	AbortOutOfAnyTransaction();
	LockReleaseAll(USER_LOCKMETHOD, true);
	pg_atomic_write_u32(&current.self->pid, 0);
	if (current.claimed)
		outbox_shmem_wake_replayers(current.database);
}

/* Takes a place in shared memory; false: there are enough replayers. */
static bool
take_place(bool has_caller)
{
	OutboxDatabase *database = current.database;

	LWLockAcquire(&database->relays->slots_lock, LW_EXCLUSIVE);
	for (int i = 0; i < OUTBOX_MAX_REPLAYERS && current.self == NULL; i++)
	{
		if (pg_atomic_read_u32(&database->replayers->replayers[i].pid) != 0)
			continue;
		current.self = &database->replayers->replayers[i];
		pg_atomic_write_u32(&current.self->procno, OUTBOX_MY_BACKEND_INDEX);
		pg_atomic_write_u32(&current.self->has_caller, has_caller);
		pg_write_barrier();
		pg_atomic_write_u32(&current.self->pid, MyProcPid);
	}
	LWLockRelease(&database->relays->slots_lock);
	return current.self != NULL;
}

/* A replay leaves its job to the next process. A repair has none, so it goes on while the database may publish. */
bool
outbox_job_worker_must_leave(OutboxJobWorker *worker)
{
	uint32 calls = pg_atomic_read_u32(&worker->database->leave_calls);
	bool may_publish;

	if (calls == worker->leave_calls)
		return false;
	if (pg_atomic_read_u32(&worker->self->has_caller) == 0)
		return true;
	worker->leave_calls = calls;
	outbox_replay_begin();
	may_publish = outbox_replay_may_publish();
	outbox_replay_end();
	return !may_publish;
}

/* A source may report the end of this process as a failure, which it is not. */
void
outbox_job_worker_check(void)
{
	if (!PostmasterIsAliveInternal())
		proc_exit(1);
	outbox_worker_check(0);
}

void
outbox_job_worker_finish(OutboxJobWorker *worker, const OutboxReplayFigures *figures, const char *state)
{
	const OutboxReplayJob *job = &worker->job;

	outbox_replay_finish(job, figures, state);
	worker->finished = true;
	if (outbox_replay_is_verify(job))
		ereport(LOG,
				(errmsg("outbox verify %s is %s: %lld events repaired", job->id, state, (long long) figures->done)));
	else if (figures->error != NULL)
		ereport(LOG,
				(errmsg("outbox replay %s is %s after position %lld: %s", job->id, state,
						(long long) figures->reached, figures->error),
				 errhint("outbox.health() says how to go on. See docs/failures.md, \"Replay stopped\".")));
	else
		ereport(LOG,
				(errmsg("outbox replay %s is %s: %lld events", job->id, state, (long long) figures->done)));
}

/* An error ends the run; the row says so, if that can still be written. */
static void
stop_for_error(const OutboxJobKind *kind)
{
	ErrorData  *error;

	outbox_job_worker_check();
	MemoryContextSwitchTo(TopMemoryContext);
	error = CopyErrorData();
	EmitErrorReport();
	FlushErrorState();
	HOLD_INTERRUPTS();
	AbortOutOfAnyTransaction();
	RESUME_INTERRUPTS();
	/* The context in which the error arrived may have gone with the transaction. */
	MemoryContextSwitchTo(TopMemoryContext);
	kind->stop(&current, error);
}

void
outbox_job_worker_connect(Oid dboid)
{
	pqsignal(SIGTERM, die);
	outbox_worker_connect(dboid, InvalidOid);
	OUTBOX_TEST_POINT("worker-connected");
}

void
outbox_job_worker_run(const OutboxJobKind *kind)
{
	if (!outbox_replay_attach(&current.database))
		proc_exit(0);
	/* A process that only looks for a job holds a place for a moment. */
	for (int tries = 1; !take_place(kind->has_caller); tries++)
	{
		if (!kind->has_caller || tries == PLACE_TRIES)
			proc_exit(0);
		outbox_worker_pause(PLACE_PAUSE_MS, PG_WAIT_EXTENSION);
	}
	before_shmem_exit(leave, (Datum) 0);
	for (int tries = 1; kind->has_caller && tries < PLACE_TRIES && outbox_give_way_is_due(MyDatabaseId); tries++)
		outbox_worker_pause(PLACE_PAUSE_MS, PG_WAIT_EXTENSION);
	if (outbox_give_way_is_due(MyDatabaseId))
	{
		/* Another one shall look afterwards. */
		current.claimed = true;
		proc_exit(0);
	}
	current.leave_calls = pg_atomic_read_u32(&current.database->leave_calls);
	current.replay_calls = pg_atomic_read_u32(&current.database->replayers->replay_calls);
	PG_TRY();
	{
		kind->work(&current);
	}
	PG_CATCH();
	{
		stop_for_error(kind);
	}
	PG_END_TRY();
	proc_exit(0);
}
