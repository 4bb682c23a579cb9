/*
 * consumer_parked.c
 *	  Messages that leave the worker's memory for outbox.parked_message.
 *
 * The functions of sql/install/consume/policies.sql apply the poison policy. They decide
 * whether a message is parked or waits for another attempt, and which one is retried next.
 */
#include "consume/consumer_store.h"

#include "catalog/pg_type.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/datum.h"

#include "runtime/clock.h"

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
	outbox_consumer_run_own(&plan, "SELECT outbox.consumer_count_free($1, $2)", 2, types, values);
	for (int i = DatumGetInt32(outbox_spi_value(0, 1)); i > 0 && queued != NULL; i--)
		queued = queued->next;
	return queued == NULL ? PG_UINT64_MAX : queued->sequence;
}

Outcome
outbox_consumer_set_aside(Consumer *consumer, Handled *item, int attempts, const OutboxConsumerFailure *failure)
{
	static SPIPlanPtr plan = NULL;
	Oid types[6] = {INT4OID, consumer->message_type, INT8OID, INT4OID, TEXTOID, TEXTOID};
	Datum values[6] = {Int32GetDatum(consumer->id), item->value, Int64GetDatum((int64) item->message->key), Int32GetDatum(attempts),
					   CStringGetTextDatum(failure->code), CStringGetTextDatum(failure->text)};

	/* The inbox takes it as if it were done, so that a repetition is a duplicate. */
	outbox_consumer_accept(consumer, item, 1);
	if (item->result == DUPLICATE)
		return DUPLICATE;
	consumer->holds = true;
	consumer->retry_at = 0;
	outbox_consumer_run_own(&plan, "SELECT outbox.consumer_set_aside($1, $2, $3, $4, $5, $6)", 6, types, values);
	return DatumGetBool(outbox_spi_value(0, 1)) ? PARKED : HELD;
}

bool
outbox_consumer_next_retry(Consumer *consumer, int64 *id)
{
	static SPIPlanPtr plan = NULL;
	/* All rows are reviewed when a process starts, and when somebody has retried or discarded some. */
	static int64 reviewed = -1;
	Oid types[2] = {INT4OID, BOOLOID};
	Datum values[2] = {Int32GetDatum(consumer->id), BoolGetDatum(reviewed != consumer->parked_seen)};
	bool found;

	outbox_consumer_leave_if_gone(outbox_consumer_begin(consumer) && outbox_consumer_lock(consumer));
	outbox_consumer_run_own(&plan, "SELECT n.holds, n.delay_us, n.id, n.has_room FROM outbox.consumer_next_retry($1, $2) n", 2, types, values);
	consumer->holds = DatumGetBool(outbox_spi_value(0, 1));
	consumer->has_room = DatumGetBool(outbox_spi_value(0, 4));
	consumer->retry_at = outbox_spi_is_null(0, 2) ? PG_INT64_MAX : outbox_clock_now() + DatumGetInt64(outbox_spi_value(0, 2));
	found = !outbox_spi_is_null(0, 3);
	*id = DatumGetInt64(outbox_spi_value(0, 3));
	outbox_consumer_commit();
	reviewed = consumer->parked_seen;
	return found;
}

bool
outbox_consumer_read_retry(int64 id, Datum *message)
{
	static SPIPlanPtr plan = NULL;
	Oid type = INT8OID;
	Datum value = Int64GetDatum(id);

	outbox_consumer_run_own(&plan, "SELECT outbox.consumer_retry_message($1)", 1, &type, &value);
	if (outbox_spi_is_null(0, 1))
		return false;
	*message = datumCopy(outbox_spi_value(0, 1), false, -1);
	return true;
}

int64
outbox_consumer_record_retry(int64 id, const OutboxConsumerFailure *failure)
{
	static SPIPlanPtr plan = NULL;
	Oid types[4] = {INT8OID, BOOLOID, TEXTOID, TEXTOID};
	Datum values[4] = {Int64GetDatum(id), BoolGetDatum(failure->counted), CStringGetTextDatum(failure->code), CStringGetTextDatum(failure->text)};

	outbox_consumer_run_own(&plan, "SELECT outbox.consumer_retried($1, $2, NULLIF($3, ''), $4)", 4, types, values);
	return DatumGetInt64(outbox_spi_value(0, 1));
}
