/*
 * worker.c
 *	  What all background workers of the extension have in common.
 */
#include "runtime/worker.h"

#include "runtime/fixed_settings.h"
#include "runtime/lock_waits.h"
#include "runtime/shmem.h"

#include <openssl/crypto.h>
#include <unistd.h>

#include "miscadmin.h"
#include "pgstat.h"
#include "postmaster/interrupt.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "utils/guc.h"
#include "utils/timestamp.h"

#define RESTART_BASE_US INT64CONST(500000)
#define RESTART_MAX_US INT64CONST(30000000)
/* A worker that ran so long has not failed at its start. */
#define HEALTHY_US INT64CONST(30000000)

/* The last bytes of bgw_extra tell how many reloads there had been when the worker was registered. */
#define RELOADS_OFFSET (BGW_EXTRALEN - sizeof(uint32))

/* Sets when a worker that has ended may start again: at once if it was asked to leave, and later with each early failure. */
void
outbox_worker_back_off(OutboxWorker *worker, bool asked, int64 now)
{
	if (asked || now - worker->started > HEALTHY_US)
	{
		worker->failures = 0;
		worker->not_before = now;
		return;
	}
	worker->not_before = now + Min(RESTART_BASE_US << Min(worker->failures, 10), RESTART_MAX_US);
	worker->failures++;
}

/* A worker with a database connection, of which the postmaster starts one and no other after it. */
void
outbox_worker_prepare(BackgroundWorker *worker, const char *function, const char *name)
{
	uint32		reloads = outbox_shared == NULL ? 0 : pg_atomic_read_u32(&outbox_shared->reloads);

	memset(worker, 0, sizeof(*worker));
	memcpy(worker->bgw_extra + RELOADS_OFFSET, &reloads, sizeof(reloads));
	worker->bgw_flags = BGWORKER_SHMEM_ACCESS | BGWORKER_BACKEND_DATABASE_CONNECTION;
	worker->bgw_start_time = BgWorkerStart_RecoveryFinished;
	worker->bgw_restart_time = BGW_NEVER_RESTART;
	strlcpy(worker->bgw_library_name, "outbox", sizeof(worker->bgw_library_name));
	strlcpy(worker->bgw_function_name, function, sizeof(worker->bgw_function_name));
	strlcpy(worker->bgw_name, name, sizeof(worker->bgw_name));
	strlcpy(worker->bgw_type, name, sizeof(worker->bgw_type));
}

/*
 * Instead of ConfigReloadPending. PostgreSQL has a new worker ignore SIGHUP for
 * a moment, which discards the signal of a reload that came just after the fork.
 * So until its first signal, a worker also goes by the launcher's count.
 */
bool
outbox_worker_reload_is_due(void)
{
	static bool	caught_up = false;
	uint32		reloads;

	if (!caught_up)
	{
		memcpy(&reloads, MyBgworkerEntry->bgw_extra + RELOADS_OFFSET, sizeof(reloads));
		if (reloads != pg_atomic_read_u32(&outbox_shared->reloads))
			ConfigReloadPending = true;
		caught_up = ConfigReloadPending;
	}
	return ConfigReloadPending;
}

/*
 * Instead of CHECK_FOR_INTERRUPTS() where nothing is under way: a worker that
 * was told to end does so with this code, without a line in the log. That
 * isn't worth a FATAL: it happens at each shutdown. In a client's session it is
 * the same as that.
 */
void
outbox_worker_check(int code)
{
	if (ProcDiePending && MyBgworkerEntry != NULL)
	{
		ereport(DEBUG1,
				(errmsg_internal("%s exits on request", MyBgworkerEntry->bgw_type)));
		proc_exit(code);
	}
	CHECK_FOR_INTERRUPTS();
}

/* Sleeps for so long, or until somebody sets the latch. Ends the process when it was told to. */
void
outbox_worker_pause(long ms, uint32 wait_event)
{
	outbox_worker_check(0);
	(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, ms, wait_event);
	ResetLatch(MyLatch);
}

/*
 * Whatever ALTER DATABASE or ALTER ROLE set as defaults must not reach our
 * few statements. For processes of ours.
 */
static void
pin_session(void)
{
	static const char *const settings[][2] = {
		{"role", "none"},
		{"default_transaction_isolation", "read committed"},
		{"default_transaction_read_only", "off"},
		{"default_transaction_deferrable", "off"},
		{"statement_timeout", "0"},
		{"idle_in_transaction_session_timeout", "0"},
		OUTBOX_FIXED_SETTINGS,
		{"row_security", "off"},
		{"session_replication_role", "origin"},
		{"synchronous_commit", "off"},
		{"enable_indexscan", "on"},
		{"enable_seqscan", "on"},
		{"enable_hashjoin", "on"},
		{"enable_nestloop", "on"},
		{"max_parallel_workers_per_gather", "0"},
		{"jit", "off"},
	};

	for (int i = 0; i < lengthof(settings); i++)
		SetConfigOption(settings[i][0], settings[i][1], PGC_SUSET, PGC_S_OVERRIDE);
}

/*
 * Connects a worker that has set its handlers for SIGTERM and SIGHUP. Without a role
 * it is a superuser's session with fixed settings; with one, it has that role's settings.
 */
void
outbox_worker_connect(Oid dboid, Oid role)
{
	pg_atomic_write_u64(&outbox_shared->postmaster_loaded_at, PgReloadTime);
	outbox_lock_waits_begin(dboid);
	BackgroundWorkerUnblockSignals();
	BackgroundWorkerInitializeConnectionByOid(dboid, role, 0);
	pgstat_report_appname(MyBgworkerEntry->bgw_type);
	if (!OidIsValid(role))
		pin_session();
}

static int exit_code;

static void
exit_at_once(void)
{
	_exit(exit_code);
}

/*
 * In an on_proc_exit callback of a process that has started the NATS client:
 * PostgreSQL's callbacks go on, exit handlers of libraries don't run. OpenSSL's
 * would free what a thread of the client is just freeing too, while it ends
 * (also one that has called back for the last time), and an abort of one
 * process restarts the whole server.
 *
 * Relays, replays and consumers come here; they register the callback before
 * their first thread exists. PostgreSQL loses nothing: locks, temporary files
 * and statistics are dealt with before on_proc_exit, the callbacks registered
 * earlier (storage, JIT) are still to come, its own exit handler does nothing by
 * now, and standard error has no buffer. A killed postmaster and a FATAL lead
 * here as well; SIGQUIT and PANIC run no handlers anyway.
 */
void
outbox_worker_skip_exit_handlers(int code)
{
	exit_code = code;
	/* The last one to come is the first to run: OpenSSL mustn't come later, in a PostgreSQL without it by a thread that connects. */
	(void) OPENSSL_init_crypto(0, NULL);
	if (atexit(exit_at_once) != 0)
		_exit(code);
}
