/*
 * consumer_parked.c
 *	  Messages that leave the worker's memory for outbox.parked_message.
 *
 * The functions of sql/install/consume/policies.sql keep their order, and say which one is
 * retried next.
 */
#include "consume/consumer_store.h"

#include "catalog/pg_subscription.h"
#include "catalog/pg_type.h"
#include "storage/lock.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/datum.h"

#include "runtime/clock.h"

#define TURN_US INT64CONST(200000)

uint64
outbox_consumer_first_held(const Consumer *consumer, const QueuedMessage *queued, int count)
{
	static SPIPlanPtr plan = NULL;
	ArrayBuildState *keys = initArrayResult(INT8OID, CurrentMemoryContext, false);
	Oid types[2] = {INT4OID, INT8ARRAYOID};
	Datum values[2] = {Int32GetDatum(consumer->id)};

	for (const QueuedMessage *at = queued; at != NULL && keys->nelems < count; at = at->next)
		(void) accumArrayResult(keys, Int64GetDatum((int64) at->key), false, INT8OID, CurrentMemoryContext);
	values[1] = makeArrayResult(keys, CurrentMemoryContext);
	outbox_consumer_run_own(&plan, "SELECT * FROM outbox.consumer_first_held($1, $2)", 2, types, values);
	for (int i = DatumGetInt32(outbox_spi_value(0, 1)); i > 0 && queued != NULL; i--)
		queued = queued->next;
	return queued == NULL ? PG_UINT64_MAX : queued->sequence;
}

int64
outbox_consumer_set_aside(Consumer *consumer, ConsumerTry *try, QueuedMessage *queued)
{
	static SPIPlanPtr plan = NULL;
	Handled item = {queued, outbox_consumer_message(consumer, queued)};
	Oid types[5] = {INT4OID, consumer->message_type, INT8OID, INT8OID, INT8OID};
	Datum values[5] = {Int32GetDatum(consumer->id), item.value, Int64GetDatum((int64) queued->key), Int64GetDatum(queued->delay), Int64GetDatum(consumer->nats_time_us)};

	/* The inbox takes it as if it were done, so that a repetition is a duplicate. */
	consumer_queue_assume_done(queued);
	outbox_consumer_accept(consumer, &item, 1);
	try->tally.duplicates += !item.is_new;
	if (!item.is_new)
		return 0;
	consumer->holds = true;
	consumer->retry_at = 0;
	outbox_consumer_run_own(&plan, "SELECT * FROM outbox.consumer_store($1, $2, $3, $4, $5)", 5, types, values);
	try->tally.parked += !DatumGetBool(outbox_spi_value(0, 2));
	return DatumGetInt64(outbox_spi_value(0, 1));
}

/*
 * Records a try before it begins, so that a message that crashes the server is parked in the end. A crash ends the tries
 * of all subscriptions. So the messages that have met one take turns, under a lock that the caller releases after the try.
 */
static bool
announce(Consumer *consumer, ConsumerTry *try)
{
	static SPIPlanPtr plan = NULL;
	Oid types[2] = {INT8OID, BOOLOID};
	Datum values[2] = {Int64GetDatum(try->id), BoolGetDatum(consumer->follows_death)};
	LOCKTAG turn;

	/* A clean stop has interrupted the last try, and ends the series. */
	if (!consumer->follows_death)
		try->history.deaths = 0;
	/* No object has this tag, because subscriptions of PostgreSQL have an OID. */
	SET_LOCKTAG_OBJECT(turn, InvalidOid, SubscriptionRelationId, InvalidOid, 1);
	if (try->history.deaths > 0 && LockAcquire(&turn, ExclusiveLock, true, true) == LOCKACQUIRE_NOT_AVAIL)
	{
		consumer->retry_at += TURN_US;
		return false;
	}
	outbox_consumer_run_own(&plan, "UPDATE outbox.parked_message p SET unfinished = CASE WHEN $2 THEN least(p.unfinished, 1000) + 1 ELSE 0 END WHERE p.id = $1", 2, types, values);
	return true;
}

bool
outbox_consumer_next_retry(Consumer *consumer, ConsumerTry *try)
{
	static SPIPlanPtr plan = NULL;
	MemoryContext context = CurrentMemoryContext;
	uint32 changes = pg_atomic_read_u32(&consumer->database->consumers->parked_changes);
	bool reviews = changes != consumer->reviewed;
	Oid types[2] = {INT4OID, BOOLOID};
	Datum values[2] = {Int32GetDatum(consumer->id), BoolGetDatum(reviews)};
	bool is_due;

	/* Usually it only reads, and the lock would make its commit wait for the disk. */
	outbox_consumer_begin(consumer, reviews || consumer->follows_death);
	outbox_consumer_run_own(&plan, "SELECT * FROM outbox.consumer_next($1, $2)", 2, types, values);
	consumer->holds = DatumGetBool(outbox_spi_value(0, 1));
	consumer->policy.has_room = DatumGetBool(outbox_spi_value(0, 2));
	consumer->retry_at = outbox_spi_is_null(0, 3) ? PG_INT64_MAX : outbox_clock_now() + DatumGetInt64(outbox_spi_value(0, 3));
	is_due = !outbox_spi_is_null(0, 3) && DatumGetInt64(outbox_spi_value(0, 3)) == 0;
	try->id = DatumGetInt64(outbox_spi_value(0, 4));
	try->history = (ConsumerHistory) {DatumGetBool(outbox_spi_value(0, 5)) ? PLACE_TABLE : PLACE_PARKED, DatumGetInt32(outbox_spi_value(0, 6)),
									  DatumGetInt64(outbox_spi_value(0, 7)), DatumGetInt32(outbox_spi_value(0, 8))};
	is_due = is_due && ((!consumer->follows_death && try->history.deaths == 0) || announce(consumer, try));
	outbox_consumer_commit();
	MemoryContextSwitchTo(context);
	consumer->reviewed = changes;
	return is_due;
}

bool
outbox_consumer_read_retry(int64 id, Datum *message)
{
	static SPIPlanPtr plan = NULL;
	Oid type = INT8OID;
	Datum value = Int64GetDatum(id);

	outbox_consumer_run_own(&plan, "SELECT jsonb_populate_record(p.message, CASE WHEN p.waits THEN jsonb_build_object('attempt', p.attempts + 1) END)"
								   " FROM outbox.parked_message p WHERE p.id = $1 FOR UPDATE",
							1, &type, &value);
	if (SPI_processed == 0)
		return false;
	*message = datumCopy(outbox_spi_value(0, 1), false, -1);
	return true;
}

void
outbox_consumer_settle(const Consumer *consumer, ConsumerTry *try, int64 id)
{
	static SPIPlanPtr plan = NULL;
	Oid types[7] = {INT8OID, BOOLOID, INT4OID, INT8OID, TEXTOID, TEXTOID, INT8OID};
	Datum values[7] = {Int64GetDatum(id), BoolGetDatum(try->verdict.place == PLACE_PARKED), Int32GetDatum(try->verdict.attempts),
					   Int64GetDatum(try->verdict.delay), CStringGetTextDatum(try->text == NULL ? "" : unpack_sql_state(try->code)),
					   CStringGetTextDatum(try->text == NULL ? "" : try->text), Int64GetDatum(consumer->nats_time_us)};

	outbox_consumer_run_own(&plan, "SELECT outbox.consumer_settle($1, $2, $3, $4, $5, $6, $7)", 7, types, values);
	try->tally.parked += DatumGetInt64(outbox_spi_value(0, 1));
}
