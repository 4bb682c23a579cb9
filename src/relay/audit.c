/*
 * audit.c
 *	  Checks the watermark against the records, and has events sent that it has
 *	  passed without an acknowledgement.
 *
 * The watermark only tells a relay where to read on. Behind it each relay
 * searches its own slots for events of which nothing is on record, and gives them
 * a row in outbox.delivery, as outbox.redrive() would. OutboxRelays.audited
 * says how far that has come. It starts at 0 with the server and after a restore,
 * so a watermark that another version or another database has written is checked too.
 */
#include "relay/audit.h"

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "storage/latch.h"

#include "log/unacknowledged.h"
#include "relay/membership.h"
#include "relay/store.h"
#include "runtime/clock.h"
#include "runtime/extension.h"
#include "runtime/relays.h"

PG_FUNCTION_INFO_V1(outbox_range_unacknowledged);
PG_FUNCTION_INFO_V1(outbox_passed_positions);

/* A step is followed by a pause of so many times its length. */
#define PAUSE_FACTOR 40
#define MAX_PAUSE_US INT64CONST(1000000)

/* The pause after a table was locked. */
#define LOCKED_US INT64CONST(200000)

#define ALL_SLOTS PG_UINT64_MAX

/* ---------------------------------------------------------------- progress */

static int64
audited(OutboxDatabase *database, uint64 slots)
{
	int64 lowest = PG_INT64_MAX;

	for (int slot = 0; slot < OUTBOX_SLOTS; slot++)
	{
		if ((slots >> slot & 1) != 0)
			lowest = Min(lowest, (int64) pg_atomic_read_u64(&database->relays->audited[slot]));
	}
	return lowest;
}

/* A slot that was set back below the search meanwhile stays there. */
static void
note_audited(OutboxDatabase *database, const OutboxSearch *search)
{
	for (int slot = 0; slot < OUTBOX_SLOTS; slot++)
	{
		uint64 old = pg_atomic_read_u64(&database->relays->audited[slot]);

		if ((search->slots >> slot & 1) != 0 && (int64) old >= search->after && (int64) old < search->up_to)
			(void) pg_atomic_compare_exchange_u64(&database->relays->audited[slot], &old, (uint64) search->up_to);
	}
}

/* Retention has searched without regard to the audit. If it has found events behind it, the audit goes back to them. */
static void
go_back_to(OutboxDatabase *database, const OutboxSearch *search)
{
	bool any = false;

	for (int i = 0; i < search->count; i++)
	{
		pg_atomic_uint64 *mark = &database->relays->audited[outbox_slots_of((uint64) DatumGetInt64(search->hashes[i]))];
		int64 position = DatumGetInt64(search->positions[i]);

		if (position <= 0 || position > (int64) pg_atomic_read_u64(mark))
			continue;
		pg_atomic_write_u64(mark, position - 1);
		any = true;
	}
	if (!any)
		return;
	pg_atomic_fetch_add_u32(&database->relays->requests, 1);
	outbox_shmem_wake_relays(database);
}

/* -------------------------------------------------------------- relay side */

static void
record_found(OutboxRelay *relay, const OutboxSearch *search)
{
	Oid types[] = {INT8ARRAYOID, INT8ARRAYOID};
	Datum values[] = {outbox_store_array(search->positions, search->count, INT8OID), outbox_store_array(search->hashes, search->count, INT8OID)};

	outbox_membership_fence(relay);
	outbox_spi_connect();
	outbox_spi_run("SELECT outbox.send_passed($1, $2)", lengthof(types), types, values);
	SPI_finish();
	ereport(WARNING,
			(errmsg("the outbox watermark has passed %d events without an acknowledgement", search->count),
			 errdetail("They lie between positions %lld and %lld, and are sent now.", (long long) search->after + 1, (long long) search->up_to),
			 errhint("See docs/failures.md, \"Events without acknowledgement\".")));
	relay->reload_wanted = true;
	SetLatch(MyLatch);
}

void
outbox_audit_plan(OutboxRelay *relay)
{
	if (relay->audit_at == PG_INT64_MAX && audited(relay->database, relay->slots) < outbox_store_own_watermark(relay))
		relay->audit_at = 0;
}

/*
 * A window counts as audited only when a search of it finds nothing: the rows that
 * an earlier search wrote are committed then. So a client's session, which may
 * still roll them back, doesn't search again in the transaction that wrote them.
 */
bool
outbox_audit(OutboxRelay *relay, int64 now)
{
	static TransactionId recorded_in = InvalidTransactionId;
	OutboxSearch search = {.slots = relay->slots, .max = OUTBOX_SEARCH_WINDOW * 2};
	int64 limit;
	bool searched;

	if (now < relay->audit_at || (relay->session && TransactionIdIsValid(recorded_in) && recorded_in == GetTopTransactionIdIfAny()))
		return false;
	search.after = audited(relay->database, relay->slots);
	search.up_to = limit = outbox_store_own_watermark(relay);
	relay->audit_at = PG_INT64_MAX;
	if (search.after >= limit)
		return false;

	outbox_store_begin(relay);
	searched = outbox_unacknowledged_step(&search, relay->database);
	if (search.count > 0)
	{
		record_found(relay, &search);
		recorded_in = GetTopTransactionId();
	}
	outbox_store_end(relay);

	if (!searched)
		relay->audit_at = now + LOCKED_US;
	else if (search.count == 0)
	{
		int64 ended = outbox_clock_now();

		note_audited(relay->database, &search);
		if (search.up_to < limit)
			relay->audit_at = ended + Min(PAUSE_FACTOR * (ended - now), MAX_PAUSE_US);
	}
	return search.count > 0;
}

/* ------------------------------------------------------------------ others */

bool
outbox_audit_confirm(OutboxDatabase *database, int64 *checked, int64 up_to, int64 until)
{
	do
	{
		OutboxSearch search = {.after = Max(*checked, audited(database, ALL_SLOTS)), .up_to = up_to, .slots = ALL_SLOTS, .max = 1};

		if (search.after >= up_to)
			return true;
		if (!outbox_unacknowledged_step(&search, database))
			return false;
		if (search.count > 0)
		{
			*checked = search.after;
			pfree(search.positions);
			pfree(search.hashes);
			return false;
		}
		*checked = search.up_to;
	} while (outbox_clock_now() < until);
	return *checked >= up_to;
}

/* This database's shared memory if it is up to date, else NULL. */
static OutboxDatabase *
current_database_state(void)
{
	OutboxDatabase *database = outbox_shared == NULL ? NULL : outbox_shmem_find(MyDatabaseId);

	if (database == NULL || pg_atomic_read_u32(&database->ready_for) != outbox_database_catalog(false)->sequence ||
		pg_atomic_read_u32(&database->stale) != 0)
		return NULL;
	return database;
}

static Datum
return_found(FunctionCallInfo fcinfo, const OutboxSearch *search)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;
	bool isnull = false;

	InitMaterializedSRF(fcinfo, MAT_SRF_USE_EXPECTED_DESC);
	for (int i = 0; i < search->count; i++)
		tuplestore_putvalues(result->setResult, result->setDesc, &search->positions[i], &isnull);
	return (Datum) 0;
}

/* outbox.range_unacknowledged(child integer, max_rows integer) RETURNS SETOF bigint */
Datum
outbox_range_unacknowledged(PG_FUNCTION_ARGS)
{
	int child = PG_GETARG_INT32(0);
	OutboxSearch search = {.after = PG_INT64_MIN, .up_to = PG_INT64_MAX, .slots = ALL_SLOTS, .max = PG_GETARG_INT32(1)};
	OutboxDatabase *database = current_database_state();

	if (child < 0 || child >= OUTBOX_CHILDREN)
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("the log has no child %d", child),
				 errhint("outbox.ranges() lists the children that are in use.")));
	outbox_unacknowledged_in_child(&search, child);
	if (database != NULL)
		go_back_to(database, &search);
	return return_found(fcinfo, &search);
}

/* outbox.passed_positions(watermark bigint, max_rows integer) RETURNS SETOF bigint: the audit's next step, without its record. */
Datum
outbox_passed_positions(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = current_database_state();
	OutboxSearch search = {.up_to = PG_GETARG_INT64(0), .slots = ALL_SLOTS, .max = PG_GETARG_INT32(1)};

	if (database != NULL)
		search.after = audited(database, ALL_SLOTS);
	if (search.after < search.up_to)
		(void) outbox_unacknowledged_step(&search, database);
	return return_found(fcinfo, &search);
}
