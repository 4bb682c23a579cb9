/*
 * store_requests.c
 *	  What operators have asked for: redriven and discarded events, pauses, routes.
 *
 * outbox.redrive(), discard(), pause() and resume() write their tables and
 * raise OutboxRelays.requests when they commit. redrive() has set the events'
 * delivery rows to be retried and leaves a request per aggregate, so that the
 * relay takes them up; a crash loses nothing, since those rows are read at
 * start. An event that isn't a dead letter is discarded here, by the one
 * process that knows whether it is with the broker.
 */
#include "postgres.h"

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "utils/memutils.h"

#include "log/routes.h"
#include "log/text.h"
#include "relay/destination.h"
#include "relay/doubt.h"
#include "relay/membership.h"
#include "relay/store.h"
#include "relay/store_read.h"
#include "runtime/clock.h"
#include "runtime/relays.h"

/* Requests in one transaction. */
#define REQUEST_BATCH 1000

/* When something has to wait: for the broker's answer, for an operator's transaction, or because there is too much. */
#define AGAIN_US INT64CONST(200000)

/* How long a redriven event may meet acknowledged, not yet recorded ones. */
#define REDRIVE_US INT64CONST(60000000)

/* The third kind, 'r', only has redriven events taken up. */
#define REQUEST_UNPARK 'p'
#define REQUEST_DISCARD 'x'

typedef struct OutboxRequest
{
	int64		id;
	char		kind;
	uint64		agg_hash;
	int64		position;		/* the aggregate's first redriven event, or the one to discard */
	TimestampTz	created_at;
	int priority;
	int			destination;
	bool		done;
} OutboxRequest;

/* ---------------------------------------------------------------- pauses */

static char *
text_column(uint64 row, int column, bool in_utf8)
{
	char	   *text = outbox_spi_text(row, column);

	return text == NULL ? NULL : MemoryContextStrdup(TopMemoryContext, in_utf8 ? outbox_text_to_utf8(text) : text);
}

static void
free_pauses(OutboxPauseList *list)
{
	for (int i = 0; i < list->count; i++)
	{
		if (list->pauses[i].aggregate_type != NULL)
			pfree((char *) list->pauses[i].aggregate_type);
		if (list->pauses[i].subject != NULL)
			pfree((char *) list->pauses[i].subject);
	}
	if (list->pauses != NULL)
		pfree(list->pauses);
	memset(list, 0, sizeof(*list));
}

static bool
same_text(const char *a, const char *b)
{
	return a == NULL || b == NULL ? a == b : strcmp(a, b) == 0;
}

/* The numbers of the pauses that the second list lacks, as bits. */
static uint64
ended_pauses(const OutboxPauseList *before, const OutboxPauseList *now)
{
	uint64 ended = 0;

	for (int k = 0; k < before->count; k++)
	{
		const OutboxPause *pause = &before->pauses[k];
		bool stays = false;

		for (int i = 0; i < now->count && !stays; i++)
			stays = same_text(pause->aggregate_type, now->pauses[i].aggregate_type) && same_text(pause->subject, now->pauses[i].subject);
		if (!stays)
			ended |= UINT64CONST(1) << outbox_pause_number(pause);
	}
	return ended;
}

/* Reads outbox.pauses. What waited because of one that has ended is looked at again. Inside SPI_connect. */
void
outbox_store_load_pauses(OutboxRelay *relay)
{
	OutboxPauseList list = {0};

	outbox_spi_read("SELECT aggregate_type, subject FROM outbox.pauses ORDER BY 1, 2", 0, NULL, NULL);
	list.pauses = MemoryContextAlloc(TopMemoryContext, sizeof(OutboxPause) * (SPI_processed + 1));
	for (uint64 i = 0; i < SPI_processed; i++)
	{
		OutboxPause *pause = &list.pauses[list.count++];

		/* They are compared with an event's stored type, and with the subject of its message. */
		pause->aggregate_type = text_column(i, 1, false);
		pause->subject = text_column(i, 2, true);
		list.all |= pause->aggregate_type == NULL && pause->subject == NULL;
	}
	SPI_freetuptable(SPI_tuptable);
	outbox_destinations_resume(relay, ended_pauses(&relay->pauses, &list));
	free_pauses(&relay->pauses);
	relay->pauses = list;
	relay->is_bridged = outbox_held_load_bridge();
}

/* -------------------------------------------------------------- requests */

/* Those of this relay's slots, in an array that outlives the transaction. */
static OutboxRequest *
read_requests(OutboxRelay *relay, int *count)
{
	const char *query = "SELECT q.id, q.kind, q.agg_hash, q.position, l.created_at, l.priority"
						" FROM outbox.request q LEFT JOIN outbox.log l ON l.position = q.position"
						" WHERE (1::bigint << (q.agg_hash & 63)::integer) & $1 <> 0 ORDER BY q.id";
	Oid			types[] = {INT8OID};
	Datum		values[] = {Int64GetDatum((int64) relay->slots)};
	OutboxRequest *requests;

	outbox_spi_execute(query, 1, types, values, NULL, true, REQUEST_BATCH);
	*count = (int) SPI_processed;
	requests = MemoryContextAllocZero(TopMemoryContext, sizeof(OutboxRequest) * (*count + 1));
	for (int i = 0; i < *count; i++)
	{
		requests[i].id = DatumGetInt64(outbox_spi_value(i, 1));
		requests[i].kind = DatumGetChar(outbox_spi_value(i, 2));
		requests[i].agg_hash = (uint64) DatumGetInt64(outbox_spi_value(i, 3));
		requests[i].position = DatumGetInt64(outbox_spi_value(i, 4));
		requests[i].created_at = DatumGetTimestampTz(outbox_spi_value(i, 5));
		requests[i].priority = DatumGetInt16(outbox_spi_value(i, 6));
		requests[i].destination = (int) (outbox_store_destination_at(relay, requests[i].position) - relay->destinations);
	}
	return requests;
}

/*
 * Whether the delivery rows of an aggregate's parked events, or that of one
 * position, can be written without waiting for an operator's open transaction;
 * they are locked then. Nobody but operators locks them.
 */
static bool
lock_deliveries(const char *which, int64 key)
{
	Oid			types[] = {INT8OID};
	Datum		values[] = {Int64GetDatum(key)};
	char	   *query = psprintf("SELECT FROM outbox.delivery WHERE %s FOR NO KEY UPDATE SKIP LOCKED", which);
	uint64		locked;

	outbox_spi_run(query, 1, types, values);
	locked = SPI_processed;
	query = psprintf("SELECT FROM outbox.delivery WHERE %s", which);
	outbox_spi_run(query, 1, types, values);
	return SPI_processed == locked;
}

/*
 * A parked aggregate comes back as a whole: what was parked after the redrive
 * had its snapshot follows it. No longer parked once it has no parked events.
 * False: not yet.
 */
static bool
unpark(OutboxRelay *relay, const OutboxRequest *request)
{
	Oid			types[] = {INT8OID};
	Datum		values[] = {Int64GetDatum((int64) request->agg_hash)};
	uint64		agg_hash = request->agg_hash;

	if (hash_search(relay->parked, &agg_hash, HASH_FIND, NULL) == NULL)
		return true;
	if (request->kind == REQUEST_UNPARK && !lock_deliveries("agg_hash = $1 AND state = 'p'", (int64) agg_hash))
		return false;
	/* Where no order is kept each of its events is to be taken up for itself. */
	relay->reload_wanted |= !relay->preserve_order;
	if (request->kind == REQUEST_UNPARK)
		outbox_spi_run("UPDATE outbox.delivery SET state = 'r', attempts = 0, failed_at = NULL WHERE agg_hash = $1 AND state = 'p'",
					   1, types, values);
	outbox_spi_execute("SELECT FROM outbox.delivery WHERE agg_hash = $1 AND state = 'p' LIMIT 1", 1, types, values, NULL, false, 1);
	if (SPI_processed == 0)
		(void) hash_search(relay->parked, &agg_hash, HASH_REMOVE, NULL);
	return true;
}

/* Handed to the broker, or not recorded since. */
static bool
is_claimed(const OutboxRelay *relay, int64 position)
{
	for (int i = 0; i < OUTBOX_CLAIMS; i++)
	{
		if (outbox_claim_position(pg_atomic_read_u64(&relay->database->relays->claimed[i])) == position)
			return true;
	}
	return false;
}

/* Sets one event to discarded, unless it is published meanwhile. False: it is with the broker, or its row locked, just now. */
static bool
discard(const OutboxRelay *relay, const OutboxRequest *request)
{
	Oid			types[] = {INT8OID, BOOLOID};
	Datum		values[] = {Int64GetDatum(request->id), BoolGetDatum(outbox_doubt_exists(relay, request->position))};

	if (is_claimed(relay, request->position) || !lock_deliveries("position = $1", request->position))
		return false;
	/* A dead letter has not been sent since its verdict, so what it says of a delivery still holds. */
	outbox_spi_run("INSERT INTO outbox.delivery AS d (position, agg_hash, state, attempts, last_code, last_error, failed_at,"
				   " discarded_at, discarded_by, discard_reason, may_be_delivered)"
				   " SELECT q.position, q.agg_hash, 'x', 0, 0, CASE WHEN $2 THEN 'outbox relay: " OUTBOX_DOUBT_TEXT "' ELSE '' END,"
				   " pg_catalog.clock_timestamp(), pg_catalog.clock_timestamp(),"
				   " q.requested_by, q.reason, $2 FROM outbox.request q WHERE q.id = $1 AND outbox.settled_at(q.position) IS NULL"
				   " ON CONFLICT (position) DO UPDATE SET state = 'x', next_attempt_at = NULL,"
				   " may_be_delivered = CASE WHEN d.state = 'r' THEN $2 ELSE d.may_be_delivered END,"
				   " last_error = d.last_error || CASE WHEN d.state = 'r' AND $2 AND d.last_error NOT LIKE '%" OUTBOX_DOUBT_TEXT "'"
				   " THEN '; " OUTBOX_DOUBT_TEXT "' ELSE '' END,"
				   " failed_at = coalesce(d.failed_at, excluded.failed_at), discarded_at = excluded.discarded_at,"
				   " discarded_by = excluded.discarded_by, discard_reason = excluded.discard_reason WHERE d.state IN ('r', 'b', 'f', 'p')",
				   lengthof(types), types, values);
	return true;
}

static void
delete_done(const OutboxRequest *requests, int count)
{
	Datum	   *ids = palloc(sizeof(Datum) * (count + 1));
	int			done = 0;
	Oid			type = INT8ARRAYOID;
	Datum		value;

	for (int i = 0; i < count; i++)
	{
		if (requests[i].done)
			ids[done++] = Int64GetDatum(requests[i].id);
	}
	value = outbox_store_array(ids, done, INT8OID);
	outbox_spi_run("DELETE FROM outbox.request WHERE id = ANY ($1)", 1, &type, &value);
}

/* In memory, after the commit. */
static void
enact(OutboxRelay *relay, const OutboxRequest *request)
{
	uint64		key = outbox_store_key(relay, request->agg_hash, request->position);
	Schedule   *schedule = relay->destinations[request->destination].schedule;

	if (request->kind == REQUEST_DISCARD)
	{
		outbox_doubt_forget(relay, request->position);
		relay->unordered_up_to = Max(relay->unordered_up_to, request->position);
		outbox_store_settle_position(relay, request->position);
	}
	else if (outbox_tracker_is_settled(relay->tracker, request->position))
	{
		/* It was terminal: new to the schedule, unless it has been redriven before. */
		if (!outbox_schedule_defer(schedule, key, request->position, outbox_clock_since(request->created_at), request->priority))
			outbox_out_of_memory();
		relay->redrive_until = outbox_clock_now() + REDRIVE_US;
	}
	/* One that was redriven before may have failed again and hold its aggregate. */
	outbox_schedule_reread(schedule, key);
}

/*
 * Does what operators have asked for since the last time, as far as it can be
 * done now, in the current transaction; the rest is outbox_store_enact_requests()'s.
 */
void
outbox_store_record_requests(OutboxRelay *relay)
{
	int			count;
	OutboxRequest *requests;
	bool		again;

	relay->requests_seen = pg_atomic_read_u32(&relay->database->relays->requests);
	relay->requests_at = PG_INT64_MAX;
	relay->audit_at = 0;
	pg_memory_barrier();
	outbox_store_begin_reading(relay, 1, 1);
	outbox_spi_connect();
	outbox_membership_fence(relay);
	requests = read_requests(relay, &count);
	again = count == REQUEST_BATCH;
	for (int i = 0; i < count; i++)
	{
		requests[i].done = (requests[i].kind != REQUEST_DISCARD || discard(relay, &requests[i])) && unpark(relay, &requests[i]);
		again |= !requests[i].done;
	}
	if (count > 0)
	{
		/* On disk before anybody sees it: a discard that a crash took back could let a successor overtake its event. */
		ForceSyncCommit();
		delete_done(requests, count);
	}
	outbox_store_load_pauses(relay);
	relay->rerouted |= outbox_routes_have_changed(&relay->routes);
	SPI_finish();
	outbox_store_end(relay);
	if (relay->requests != NULL)
		pfree(relay->requests);
	relay->requests = requests;
	relay->request_count = count;
	if (again)
		relay->requests_at = outbox_clock_now() + AGAIN_US;
}

/* Redriven events alone may be taken up before the commit: should it fail, all is read afresh. */
void
outbox_store_enact_redriven(OutboxRelay *relay)
{
	int			left = 0;

	for (int i = 0; i < relay->request_count; i++)
	{
		if (relay->requests[i].done && relay->requests[i].kind == REQUEST_DISCARD)
			relay->requests[left++] = relay->requests[i];
		else if (relay->requests[i].done)
			enact(relay, &relay->requests[i]);
	}
	relay->request_count = left;
}

/* After the commit. */
void
outbox_store_enact_requests(OutboxRelay *relay)
{
	for (int i = 0; i < relay->request_count; i++)
	{
		if (relay->requests[i].done)
			enact(relay, &relay->requests[i]);
	}
	relay->request_count = 0;
}
