/*
 * bridge.c
 *	  The worker that fetches a source's events into the log.
 *
 * It passes a request from outbox.bridge_request() to the source, and commits
 * the page together with its cursor. No transaction is open while it waits for
 * the network, and it begins none while the source has nothing new.
 */
#include "bridge/page.h"

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "postmaster/interrupt.h"
#include "storage/ipc.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/wait_event.h"

#include "bridge/source.h"
#include "log/database.h"
#include "log/position.h"
#include "log/standing.h"
#include "log/text.h"
#include "runtime/clock.h"
#include "runtime/consumers.h"
#include "runtime/lock_waits.h"
#include "runtime/worker.h"

#define MIN_NAP_MS 2
#define MAX_NAP_MS 200
#define MAX_RETRY_MS 10000
#define MAX_ARGUMENTS 5

typedef struct Statement
{
	const char *text; /* its arguments are of type text */
	SPIPlanPtr plan;
} Statement;

extern PGDLLEXPORT void OutboxBridgeMain(Datum main_arg);

static OutboxDatabase *database;
static Oid sequence;
static uint32 leave_calls;

/* These live in request_context. Without a request, the next round makes one. */
static MemoryContext request_context;
static const char *conninfo;
static const char *request;
static bool is_full; /* outbox.max_pending is reached, so the request asks for no events */

/* Returns whether there is a row. The arguments end with NULL. */
static bool
run(Statement *statement, const char *const *arguments)
{
	Oid types[MAX_ARGUMENTS] = {TEXTOID, TEXTOID, TEXTOID, TEXTOID, TEXTOID};
	Datum values[MAX_ARGUMENTS];
	int count = 0;

	for (; arguments[count] != NULL; count++)
		values[count] = outbox_text_datum(arguments[count]);
	if (statement->plan == NULL)
		SPI_keepplan(statement->plan = SPI_prepare(statement->text, count, types));
	if (SPI_execute_plan(statement->plan, values, NULL, false, 0) < 0)
		elog(ERROR, "could not run \"%s\"", statement->text);
	return SPI_processed > 0;
}

/* The launcher starts no further worker until a scout has looked again. */
static void
give_up(void)
{
	pg_atomic_fetch_add_u32(&database->consumers->subscription_changes, 1);
	proc_exit(0);
}

/* A database that is not armed neither reads nor trims. */
static void
begin(void)
{
	char reason[OUTBOX_TEXT_SIZE];

	if (!outbox_transaction_begin_spi(sequence) || outbox_standing(reason) != OUTBOX_STANDING_GOOD)
		give_up();
}

static void
commit(void)
{
	SPI_finish();
	outbox_transaction_commit(false);
}

static void
make_request(const char *more)
{
	static Statement identify = {"SELECT outbox.bridge_identity()"};
	static Statement ask = {"SELECT conninfo, request || $1::jsonb || $2::jsonb, request @> '{\"rows\": 0}'"
							" FROM outbox.bridge_request($3::integer, $4::integer)"};
	static const char *identity = NULL;

	if (identity == NULL && run(&identify, (const char *[]) {NULL}))
		identity = MemoryContextStrdup(TopMemoryContext, outbox_spi_text(0, 1));
	if (!run(&ask, (const char *[]) {identity, more, psprintf("%d", OUTBOX_PAGE_ROWS), psprintf("%d", OUTBOX_PAGE_BYTES), NULL}))
		give_up();
	MemoryContextReset(request_context);
	conninfo = MemoryContextStrdup(request_context, outbox_spi_text(0, 1));
	request = MemoryContextStrdup(request_context, outbox_spi_text(0, 2));
	is_full = outbox_spi_text(0, 3)[0] == 't';
}

/* Commits the page and its cursor. Returns whether the next request should follow at once. */
static bool
store_page(const char *answer)
{
	static Statement parse = {"SELECT * FROM outbox.bridge_answer($1::jsonb)"};
	static Statement advance = {"SELECT outbox.bridge_advance($1, $2::jsonb, $3::jsonb, $4::bigint, $5::bigint)"};

	begin();
	(void) run(&parse, (const char *[]) {answer, NULL});

	int64 above = pg_strtoint64(outbox_spi_text(0, 1));
	int64 reserved = pg_strtoint64(outbox_spi_text(0, 2));
	bool rereads = outbox_spi_text(0, 3)[0] == 't';
	bool has_more = outbox_spi_text(0, 4)[0] == 't';

	/* The source trims on the evidence of this transaction's snapshot, so no crash may undo what that has seen. */
	if (outbox_spi_text(0, 5)[0] == 't')
		ForceSyncCommit();
	if (above > (int64) pg_atomic_read_u64(&database->max_assigned))
		(void) outbox_position_check_origin(database, sequence, above);

	OutboxPageOutcome page = outbox_page_append(rereads);

	(void) run(&advance, (const char *[]) {conninfo, request, answer, psprintf(INT64_FORMAT, page.added), psprintf(INT64_FORMAT, page.refused), NULL});
	/* If the positions have jumped, the next request reserves the new ones. */
	if (outbox_spi_text(0, 1) == NULL || page.last_position > reserved)
	{
		AbortCurrentTransaction();
		request = NULL;
		return false;
	}
	make_request(outbox_spi_text(0, 1));
	commit();
	return has_more && !is_full;
}

/* The log gets an error only when it differs from the last one. */
static void
note_error(const char *error)
{
	static Statement note = {"UPDATE outbox.bridge_source SET last_error = $1 WHERE last_error IS DISTINCT FROM $1"};

	begin();
	if (run(&note, (const char *[]) {error, NULL}))
		ereport(LOG,
				(errmsg("outbox bridge cannot read its source: %s", error),
				 errhint("It keeps trying. See docs/failures.md, \"Source unreachable\".")));
	commit();
	request = NULL;
}

/* Returns how many milliseconds to wait. The nap grows with the time since the last event. */
static long
work(void)
{
	static int64 active_at = 0;
	static long retry_ms = 0;
	MemoryContext context = CurrentMemoryContext;
	const char *error;

	if (request == NULL)
	{
		begin();
		/* After an error only an answer can show that all is well again, so this request insists on one. */
		make_request("{\"insists\": true}");
		commit();
		MemoryContextSwitchTo(context);
	}
	if ((error = outbox_source_read(conninfo, request)) != NULL)
	{
		note_error(error);
		/* Each attempt may cost the source a connection and an error in its log, and a spare sidecar tries for ever. */
		return retry_ms = Min(Max(retry_ms + retry_ms / 4, MAX_NAP_MS), MAX_RETRY_MS);
	}
	retry_ms = 0;
	if (outbox_source_rows() > 1)
		active_at = outbox_clock_now();
	if (outbox_source_rows() > 0 && store_page(outbox_source_value(0, SOURCE_ANSWER)))
		return 0;
	return is_full ? MAX_NAP_MS : Min(Max((outbox_clock_now() - active_at) / 8000, MIN_NAP_MS), MAX_NAP_MS);
}

static void
work_until_told(void)
{
	MemoryContext context = AllocSetContextCreate(TopMemoryContext, "outbox bridge", ALLOCSET_DEFAULT_SIZES);

	while (pg_atomic_read_u32(&database->leave_calls) == leave_calls)
	{
		MemoryContextSwitchTo(context);
		MemoryContextReset(context);
		if (outbox_worker_reload_is_due())
		{
			ConfigReloadPending = false;
			ProcessConfigFile(PGC_SIGHUP);
		}
		outbox_worker_pause(work(), PG_WAIT_EXTENSION);
	}
}

/* before_shmem_exit */
static void
leave(int code, Datum arg)
{
	pg_atomic_write_u32(&database->consumers->bridge_failed, code != 0 && !outbox_lock_waits_timed_out());
	pg_atomic_write_u32(&database->consumers->bridge_pid, 0);
}

void
OutboxBridgeMain(Datum main_arg)
{
	uint32 none = 0;

	pqsignal(SIGTERM, die);
	pqsignal(SIGHUP, SignalHandlerForConfigReload);
	outbox_worker_connect(DatumGetObjectId(main_arg), InvalidOid);
	database = outbox_database_begin_attach(&sequence);
	if (database == NULL)
		(void) outbox_database_free_if_absent();
	if (database == NULL || !pg_atomic_compare_exchange_u32(&database->consumers->bridge_pid, &none, MyProcPid))
		proc_exit(0);
	before_shmem_exit(leave, (Datum) 0);
	leave_calls = pg_atomic_read_u32(&database->leave_calls);
	if (outbox_give_way_is_due(MyDatabaseId))
		proc_exit(0);
	outbox_database_end_attach();
	request_context = AllocSetContextCreate(TopMemoryContext, "outbox bridge request", ALLOCSET_DEFAULT_SIZES);
	PG_TRY();
	{
		work_until_told();
	}
	PG_CATCH();
	{
		ErrorData *error;

		if (outbox_lock_waits_timed_out())
			PG_RE_THROW();
		MemoryContextSwitchTo(TopMemoryContext);
		error = CopyErrorData();
		FlushErrorState();
		AbortOutOfAnyTransaction();
		note_error(error->message);
		proc_exit(1);
	}
	PG_END_TRY();
	proc_exit(0);
}
