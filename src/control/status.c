/*
 * status.c
 *	  What SQL sees of the relays, read from shared memory without touching a
 *	  table.
 */
#include "postgres.h"

#include "commands/dbcommands.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "port/pg_bitutils.h"
#include "utils/builtins.h"

#include "log/text.h"
#include "runtime/clock.h"
#include "runtime/feed.h"
#include "runtime/lock_waits.h"
#include "runtime/ownership.h"
#include "runtime/relays.h"
#include "runtime/settings.h"
#include "runtime/stream_status.h"

#define STATUS_COLUMNS 13
#define STREAM_COLUMNS 9
#define WAIT_COLUMNS 6

/* A database whose relay has been due for longer than this has none. */
#define OVERDUE_US INT64CONST(5000000)

/* The launcher completes a round at least every 5 seconds. */
#define LAUNCHER_SILENT_US INT64CONST(15000000)

PG_FUNCTION_INFO_V1(outbox_status);
PG_FUNCTION_INFO_V1(outbox_relay_streams);
PG_FUNCTION_INFO_V1(outbox_relay_waits);
PG_FUNCTION_INFO_V1(outbox_in_flight_positions);
PG_FUNCTION_INFO_V1(outbox_worker_waits);
PG_FUNCTION_INFO_V1(outbox_launcher_runs);
PG_FUNCTION_INFO_V1(outbox_awaited_locks);

static const char *const kinds[OUTBOX_WORKER_KINDS] = {"a relay", "retention", "the reading of subscriptions", "a subscription", "a replay", "the bridge"};

static const char *const state_names[] = {
	[OUTBOX_RELAY_STOPPED] = "not running",
	[OUTBOX_RELAY_STARTING] = "starting",
	[OUTBOX_RELAY_NOT_ARMED] = "not armed",
	[OUTBOX_RELAY_OTHER_VERSION] = "version mismatch",
	[OUTBOX_RELAY_INVALID_SETTING] = "invalid setting",
	[OUTBOX_RELAY_CONNECTING] = "not connected",
	[OUTBOX_RELAY_STREAM_TROUBLE] = "stream unavailable",
	[OUTBOX_RELAY_BROKER_TROUBLE] = "broker unavailable",
	[OUTBOX_RELAY_REFUSED] = "refusing",
	[OUTBOX_RELAY_PAUSED] = "paused",
	[OUTBOX_RELAY_ACTIVE] = "active",
};

/* The state of a database without a relay. One that only gave its worker back has left its last state. */
static const char *
state_without_relay(OutboxDatabase *database, OutboxRelayState last)
{
	int64		due = pg_atomic_read_u64(&database->relays->due_at);
	int64		now = outbox_clock_now();

	if (outbox_workers == 0)
		return state_names[OUTBOX_RELAY_STOPPED];
	if (outbox_shmem_is_barred(database))
		return state_names[last];
	if (due < now - OVERDUE_US || due == 0)
		return state_names[OUTBOX_RELAY_STOPPED];
	if (last == OUTBOX_RELAY_ACTIVE)
		return due > now ? "idle" : "waiting";
	return state_names[last];
}

/* The state that a place has last shown, of itself or of a stream, unless its relay has gone or hangs. */
static const char *
current_state(OutboxDatabase *database, int number, int pid, int64 epoch, OutboxRelayState shown)
{
	if (pid == 0)
		return state_without_relay(database, shown);
	return epoch == 0 || outbox_ownership_is_stuck(database, number) ? "lease expired" : state_names[shown];
}

static void
put_text(Datum *values, bool *nulls, int column, const char *text)
{
	nulls[column] = text == NULL || text[0] == '\0';
	if (!nulls[column])
		values[column] = outbox_text_datum(text);
}

static Datum
name_datum(const char *name)
{
	return DirectFunctionCall1(namein, CStringGetDatum(name));
}

/* Events known to the relay, and numbers that it has not read up to yet. */
static int64
backlog(OutboxDatabase *database, OutboxPlace *place)
{
	int64		unread = outbox_backlog_rank(database, pg_atomic_read_u64(&database->max_assigned)) -
		outbox_backlog_rank(database, pg_atomic_read_u64(&place->read_up_to));

	return (int64) pg_atomic_read_u64(&place->known_pending) + Max(unread, 0);
}

static Datum
age_of(TimestampTz since)
{
	return DirectFunctionCall2(timestamp_mi, TimestampTzGetDatum(GetCurrentTimestamp()), TimestampTzGetDatum(since));
}

/* One relay, or the last one of a database that has none now. */
static void
put_place(ReturnSetInfo *result, OutboxDatabase *database, int number, const char *name)
{
	OutboxPlace *place = &database->relays->places[number];
	Datum		values[STATUS_COLUMNS] = {0};
	bool		nulls[STATUS_COLUMNS] = {false};
	int			pid = pg_atomic_read_u32(&place->pid);
	TimestampTz	oldest = pg_atomic_read_u64(&place->oldest_pending);
	OutboxRelayStatus status;
	int64		epoch;
	int			slots;

	LWLockAcquire(&database->status_lock, LW_SHARED);
	status = place->status;
	LWLockRelease(&database->status_lock);
	LWLockAcquire(&database->relays->slots_lock, LW_SHARED);
	epoch = database->relays->slots.members[number].epoch;
	slots = pg_popcount64(outbox_slots_mask(&database->relays->slots, number, epoch));
	LWLockRelease(&database->relays->slots_lock);

	values[0] = name_datum(name);
	nulls[1] = pid == 0;
	values[1] = Int32GetDatum(pid);
	put_text(values, nulls, 2, current_state(database, number, pid, epoch, status.state));
	nulls[3] = status.since == 0;
	values[3] = TimestampTzGetDatum(status.since);
	put_text(values, nulls, 4, status.server);
	put_text(values, nulls, 5, status.stream);
	/* What waits in a database that may not publish, nobody has looked at. */
	nulls[6] = status.state == OUTBOX_RELAY_NOT_ARMED || status.state == OUTBOX_RELAY_OTHER_VERSION || status.state == OUTBOX_RELAY_INVALID_SETTING;
	/* Without slots it reads nothing, and nothing waits for it. */
	values[6] = Int64GetDatum(pid != 0 && slots == 0 ? 0 : backlog(database, place));
	nulls[7] = oldest == 0;
	if (oldest != 0)
		values[7] = age_of(oldest);
	values[8] = Int64GetDatum(pg_atomic_read_u64(&place->in_flight));
	values[9] = Int64GetDatum(pg_atomic_read_u64(&place->published));
	put_text(values, nulls, 10, status.last_error);
	nulls[11] = pid == 0;
	values[11] = Int32GetDatum(number);
	values[12] = Int32GetDatum(slots);
	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
}

static void
put_database(ReturnSetInfo *result, OutboxDatabase *database, const char *name)
{
	int			last = 0;
	bool		any = false;

	for (int i = 0; i < OUTBOX_MAX_RELAYS; i++)
	{
		if (pg_atomic_read_u32(&database->relays->places[i].pid) != 0)
		{
			put_place(result, database, i, name);
			any = true;
		}
		else if (database->relays->places[i].status.since > database->relays->places[last].status.since)
			last = i;
	}
	if (!any)
		put_place(result, database, last, name);
}

/* This database has no relay to show: say why. */
static void
put_nothing(ReturnSetInfo *result, const char *state)
{
	Datum		values[STATUS_COLUMNS] = {0};
	bool		nulls[STATUS_COLUMNS];

	memset(nulls, true, sizeof(nulls));
	nulls[0] = false;
	values[0] = name_datum(get_database_name(MyDatabaseId));
	put_text(values, nulls, 2, state);
	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
}

Datum
outbox_status(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;
	bool		own = false;

	InitMaterializedSRF(fcinfo, 0);
	for (int i = 0; outbox_shared != NULL && i < outbox_shared->database_count; i++)
	{
		OutboxDatabase *database = &outbox_shared->databases[i];

		char	   *name = OidIsValid(database->dboid) ? get_database_name(database->dboid) : NULL;

		if (name == NULL)
			continue;			/* free, or just dropped */
		own = own || database->dboid == MyDatabaseId;
		put_database(result, database, name);
	}
	if (!own)
		put_nothing(result, outbox_shared == NULL ? "library not preloaded" : "not running");
	return (Datum) 0;
}

static void
put_streams(ReturnSetInfo *result, OutboxDatabase *database, int number, OutboxStreamList *list)
{
	OutboxPlace *place = &database->relays->places[number];
	int pid = pg_atomic_read_u32(&place->pid);
	int64 epoch;

	LWLockAcquire(&database->relays->slots_lock, LW_SHARED);
	epoch = database->relays->slots.members[number].epoch;
	LWLockRelease(&database->relays->slots_lock);
	for (int i = 0; i < list->count; i++)
	{
		OutboxStreamStatus *stream = &list->streams[i];
		TimestampTz oldest = pg_atomic_read_u64(&stream->oldest_pending);
		Datum values[STREAM_COLUMNS] = {Int32GetDatum(number), CStringGetTextDatum(stream->stream), BoolGetDatum(i > 0)};
		bool nulls[STREAM_COLUMNS] = {false};

		put_text(values, nulls, 3, current_state(database, number, pid, epoch, stream->state));
		values[4] = TimestampTzGetDatum(stream->since);
		values[5] = Int64GetDatum(pg_atomic_read_u64(&stream->pending));
		nulls[6] = oldest == 0;
		if (oldest != 0)
			values[6] = age_of(oldest);
		values[7] = Int64GetDatum(pg_atomic_read_u64(&stream->in_flight));
		put_text(values, nulls, 8, stream->last_error);
		tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
	}
}

/* outbox.relay_streams(): a row for each stream of each relay that the server runs for this database. */
Datum
outbox_relay_streams(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);
	OutboxStreamList *list = palloc(sizeof(OutboxStreamList));

	InitMaterializedSRF(fcinfo, 0);
	for (int i = 0; database != NULL && i < OUTBOX_SERVER_RELAYS; i++)
	{
		outbox_stream_status_copy(database, i, list);
		if (list->count > 0)
			put_streams((ReturnSetInfo *) fcinfo->resultinfo, database, i, list);
	}
	return (Datum) 0;
}

static void
put_waits(ReturnSetInfo *result, OutboxDatabase *database, int number, OutboxStreamList *list)
{
	OutboxPlace *place = &database->relays->places[number];
	int64 pushed_from = outbox_feed_lowest_pushed(database, number);
	int64 unread_from = pg_atomic_read_u64(&place->unread_from);
	TimestampTz due_from = pg_atomic_read_u64(&place->due_from);
	bool is_gone = pg_atomic_read_u32(&place->pid) == 0;
	Datum values[WAIT_COLUMNS] = {Int32GetDatum(number), 0, Int64GetDatum(pg_atomic_read_u64(&place->scheduled)),
								  Int64GetDatum(Min(unread_from, pushed_from)), BoolGetDatum(pg_atomic_read_u32(&place->crowded) != 0),
								  TimestampTzGetDatum(due_from)};
	bool nulls[WAIT_COLUMNS] = {false, true, false, unread_from == 0 || is_gone, false, due_from == 0 || is_gone};

	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
	if (number >= OUTBOX_SERVER_RELAYS)
		return;
	outbox_stream_status_copy(database, number, list);
	nulls[3] = nulls[4] = nulls[5] = true;
	for (int i = 0; i < list->count; i++)
	{
		put_text(values, nulls, 1, list->streams[i].stream);
		values[2] = Int64GetDatum(pg_atomic_read_u64(&list->streams[i].scheduled));
		if (!nulls[1])
			tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
	}
}

/* outbox.relay_waits() */
Datum
outbox_relay_waits(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);
	OutboxStreamList *list = palloc(sizeof(OutboxStreamList));

	InitMaterializedSRF(fcinfo, 0);
	for (int i = 0; database != NULL && i < OUTBOX_MAX_RELAYS; i++)
		put_waits((ReturnSetInfo *) fcinfo->resultinfo, database, i, list);
	return (Datum) 0;
}

Datum
outbox_in_flight_positions(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);

	InitMaterializedSRF(fcinfo, MAT_SRF_USE_EXPECTED_DESC);
	for (int i = 0; database != NULL && i < OUTBOX_CLAIMS; i++)
	{
		Datum		position = Int64GetDatum(outbox_claim_position(pg_atomic_read_u64(&database->relays->claimed[i])));
		bool		isnull = false;

		if (DatumGetInt64(position) != 0)
			tuplestore_putvalues(result->setResult, result->setDesc, &position, &isnull);
	}
	return (Datum) 0;
}

/* outbox.launcher_runs() */
Datum
outbox_launcher_runs(PG_FUNCTION_ARGS)
{
	int64		round_at = outbox_shared == NULL ? 0 : (int64) pg_atomic_read_u64(&outbox_shared->launcher_round_at);

	PG_RETURN_BOOL(round_at != 0 && outbox_clock_now() - round_at < LAUNCHER_SILENT_US);
}

/* outbox.worker_waits() */
Datum
outbox_worker_waits(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);

	InitMaterializedSRF(fcinfo, 0);
	for (int kind = 0; database != NULL && kind < OUTBOX_WORKER_KINDS; kind++)
	{
		int64		since = pg_atomic_read_u64(&database->waits_since[kind]);
		Interval	waited = {.time = outbox_clock_now() - since};
		Datum		values[] = {CStringGetTextDatum(kinds[kind]), IntervalPGetDatum(&waited)};
		bool		nulls[lengthof(values)] = {false};

		if (since != 0 && waited.time > OUTBOX_WORKER_WAIT_US)
			tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
	}
	return (Datum) 0;
}

/* outbox.awaited_locks() */
Datum
outbox_awaited_locks(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);

	InitMaterializedSRF(fcinfo, 0);
	for (int kind = 0; database != NULL && kind < OUTBOX_WORKER_KINDS; kind++)
	{
		OutboxAwaitedLock lock = outbox_lock_waits_get(database, kind);
		TimestampTz since = GetCurrentTimestamp() - (outbox_clock_now() - lock.since);
		Datum		values[] = {CStringGetTextDatum(kinds[kind]), TimestampTzGetDatum(since), ObjectIdGetDatum(lock.tag.locktag_field2),
						  TransactionIdGetDatum(lock.tag.locktag_field1)};
		bool		nulls[] = {false, false, lock.tag.locktag_type != LOCKTAG_RELATION, lock.tag.locktag_type != LOCKTAG_TRANSACTION};

		if (lock.since != 0)
			tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
	}
	return (Datum) 0;
}
