/*
 * consumer_fill.c
 *	  Stores the messages of a subscription without a handler in its queue.
 *
 * A batch is one transaction with the inbox and the position. It never waits for
 * the queue's handlers. If the queue is full, the messages stay in memory, and the
 * connection asks for no more once its window is full.
 *
 * Handlers are woken before the batch is flushed. Their commits follow it in the
 * WAL, so no crash or failover keeps an effect and loses its entry in the inbox.
 * Only the acknowledgement waits for the disk and the standbys.
 */
#include "consume/consumer_source.h"

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/timestamp.h"

#include "runtime/clock.h"
#include "runtime/lock_waits.h"

/* A batch takes no further message beyond this size. */
#define BATCH_BYTES (4 * 1024 * 1024)

/* The wait for room doubles from the first of these to the second. */
#define FIRST_WAIT_US INT64CONST(20000)
#define LONGEST_WAIT_US INT64CONST(1000000)

/* After a notification has failed, none is tried for this long. Handlers find the messages by polling. */
#define WAKE_PAUSE_US INT64CONST(10000000)

/* So much may the clocks of NATS servers differ, before is_before_history() could take a new message for an old one. */
#define SKEW_US INT64CONST(10000000)

/* The end of a history is reported this often, until outbox.end_history() accepts it. */
#define END_HISTORY_US INT64CONST(1000000)

/*
 * A queue that was behind at its hold still has older messages in the live stream. The history has either had them, or
 * begins after them, and then they would follow newer events of their aggregates. The age is never overestimated.
 */
static bool
is_before_history(const Consumer *consumer, const BrokerReceived *received)
{
	int64 age_us = consumer->nats_time_us - received->published_ns / 1000;

	return age_us > SKEW_US && age_us - SKEW_US > llabs(GetCurrentTimestamp() - consumer->from_time);
}

static bool
skips(const Consumer *consumer, const BrokerReceived *received)
{
	return outbox_consumer_skips(consumer, received) || (consumer->stage == CONSUMER_STAGE_REBUILT && is_before_history(consumer, received));
}

/* A rebuild needs the server's time, which the connection learns within a second of its first delivery. */
static bool
must_wait(const Consumer *consumer)
{
	return consumer->stage == CONSUMER_STAGE_HELD ||
		((consumer->stage == CONSUMER_STAGE_HISTORY || consumer->stage == CONSUMER_STAGE_REBUILT) &&
		 consumer->queue.head != NULL && !consumer->has_nats_time);
}

/* Returns how many messages fit. Nobody else stores any until the transaction ends. */
static int64
find_room(const Consumer *consumer)
{
	static SPIPlanPtr plan = NULL;
	Oid type = TEXTOID;
	Datum value = CStringGetTextDatum(consumer->durable);

	outbox_consumer_run_own(&plan, "SELECT outbox.room_in_queue($1, true)", 1, &type, &value);
	return DatumGetInt64(outbox_spi_value(0, 1));
}

/* Returns how many of the messages were new to the inbox. */
static int
store(const Consumer *consumer, ArrayBuildState *messages)
{
	static SPIPlanPtr plan = NULL;
	Oid types[3] = {INT4OID, get_array_type(consumer->message_type), TIMESTAMPTZOID};
	Datum values[3] = {Int32GetDatum(consumer->id), makeArrayResult(messages, CurrentMemoryContext), TimestampTzGetDatum(outbox_consumer_nats_time(consumer))};

	outbox_consumer_run_own(&plan, "SELECT outbox.fill_queue($1, $2, $3)", 3, types, values);
	return DatumGetInt32(outbox_spi_value(0, 1));
}

/* Assumes the next batch done, and returns its events. Sets try->done to the number of its messages. */
static ArrayBuildState *
gather(Consumer *consumer, ConsumerTry *try, int64 room)
{
	ArrayBuildState *messages = initArrayResult(consumer->message_type, CurrentMemoryContext, false);
	int limit = (int) Min(room, consumer->batch_size);
	int64 bytes = 0;

	try->done = 0;
	for (QueuedMessage *at = consumer->queue.head; at != NULL && try->done < limit && bytes < BATCH_BYTES; at = at->next)
	{
		const BrokerReceived *received = at->message;

		consumer_queue_assume_done(at);
		try->done++;
		bytes += received->data_len;
		if (!skips(consumer, received))
			(void) accumArrayResult(messages, outbox_consumer_message(consumer, at), false, consumer->message_type, CurrentMemoryContext);
	}
	return messages;
}

/* Takes the short path for the only message in memory. Returns false, with nothing done, if it needs that of a batch. */
static bool
store_lone_message(Consumer *consumer, ConsumerTry *try)
{
	static SPIPlanPtr plan = NULL;
	QueuedMessage *lone = consumer->queue.head;
	Oid types[5] = {INT4OID, INT4OID, TEXTOID, consumer->message_type, TIMESTAMPTZOID};
	Datum values[5] = {Int32GetDatum(consumer->queue_id), Int32GetDatum(consumer->id), CStringGetTextDatum(consumer->inbox_name)};

	if (lone->next != NULL || consumer->stage == CONSUMER_STAGE_HISTORY || skips(consumer, lone->message))
		return false;
	values[3] = outbox_consumer_message(consumer, lone);
	values[4] = TimestampTzGetDatum(outbox_consumer_nats_time(consumer));
	outbox_consumer_run_own(&plan, "SELECT outbox.store_lone_message($1, $2, $3, $4, $5)", 5, types, values);
	if (outbox_spi_is_null(0, 1))
		return false;
	consumer_queue_assume_done(lone);
	try->done = 1;
	try->tally.duplicates = 1 - DatumGetInt32(outbox_spi_value(0, 1));
	return true;
}

/* Leaves try->done at 0 if the queue is full. A stored message is not applied yet: outbox.take() counts it. */
static void
store_batch(Consumer *consumer, ConsumerTry *try)
{
	if (!store_lone_message(consumer, try))
	{
		ArrayBuildState *messages = gather(consumer, try, find_room(consumer));

		if (try->done == 0)
			return;
		try->tally.duplicates = messages->nelems - store(consumer, messages);
	}
	outbox_consumer_record_position(consumer);
	outbox_consumer_skip_flush();
	try->acknowledges_later = true;
}

/* Does the same for a queue of the source, outside of transactions. */
static void
send_batch(Consumer *consumer, ConsumerTry *try)
{
	MemoryContext context = CurrentMemoryContext;
	ArrayBuildState *messages;
	int count;

	if (consumer->source.room == 0 && outbox_consumer_source_is_loaded(consumer))
		outbox_consumer_source_ask_for_room(consumer);
	if (consumer->source.room == 0)
		return;
	outbox_consumer_begin(consumer, true);
	messages = gather(consumer, try, consumer->source.room);
	count = messages->nelems;
	outbox_consumer_record_position(consumer);
	outbox_consumer_source_prepare(consumer, messages);
	outbox_consumer_commit();
	MemoryContextSwitchTo(context);
	if (outbox_consumer_source_send(consumer) && consumer->source.stored >= 0)
	{
		try->tally.duplicates = count - consumer->source.stored;
		outbox_consumer_acknowledge(consumer, &try->tally);
		return;
	}
	consumer_queue_forget_assumptions(&consumer->queue);
	try->done = 0;
}

/* Returns NULL, or why it has failed. outbox.wake_queue() says why this is a transaction of its own. */
static const char *
notify_listeners(const Consumer *consumer)
{
	static SPIPlanPtr plan = NULL;
	MemoryContext context = CurrentMemoryContext;
	Oid type = TEXTOID;
	Datum value = CStringGetTextDatum(consumer->durable);
	const char *volatile error = NULL;

	PG_TRY();
	{
		outbox_consumer_begin(consumer, false);
		outbox_consumer_run_own(&plan, "SELECT outbox.wake_queue($1)", 1, &type, &value);
		outbox_consumer_commit_notification();
	}
	PG_CATCH();
	{
		if (outbox_lock_waits_timed_out())
			PG_RE_THROW();
		MemoryContextSwitchTo(context);
		error = CopyErrorData()->message;
		FlushErrorState();
		AbortOutOfAnyTransaction();
	}
	PG_END_TRY();
	MemoryContextSwitchTo(context);
	return error;
}

static void
wake_handlers(Consumer *consumer)
{
	static int64 paused_until = 0;
	const char *error;

	if (outbox_clock_now() < paused_until)
		return;
	error = consumer->kind == OUTBOX_FILLS_SOURCE ? outbox_consumer_source_wake(consumer) : notify_listeners(consumer);
	if (error == NULL)
		return;
	paused_until = outbox_clock_now() + WAKE_PAUSE_US;
	ereport(LOG,
			(errmsg("could not notify the listeners of queue \"%s\": %s", consumer->durable, error),
			 errdetail("Its handlers find new messages by polling.")));
}

/* All messages of the history are stored. If the database agrees, it removes this subscription. */
static void
end_history(Consumer *consumer)
{
	static SPIPlanPtr plan = NULL;

	consumer->retry_at = outbox_clock_now() + END_HISTORY_US;
	if (consumer->kind == OUTBOX_FILLS_SOURCE)
		outbox_consumer_source_end_history(consumer);
	else
		outbox_consumer_run_alone(consumer, false, &plan, "SELECT outbox.end_history($1)");
}

int64
outbox_consumer_fill(Consumer *consumer)
{
	static int64 wait_us = 0;
	bool has_history = consumer->stage == CONSUMER_STAGE_HISTORY && consumer->running && consumer->is_at_end;
	ConsumerTry try = {0};

	if (must_wait(consumer) || (consumer->queue.head == NULL && !has_history))
		return PG_INT64_MAX;
	if (outbox_clock_now() < consumer->retry_at)
		return consumer->retry_at;
	if (consumer->queue.head == NULL)
	{
		end_history(consumer);
		return consumer->retry_at;
	}
	if (consumer->kind == OUTBOX_FILLS_SOURCE)
		send_batch(consumer, &try);
	else
		outbox_consumer_record(consumer, &try, store_batch);
	if (try.done > 0)
		wake_handlers(consumer);
	if (try.acknowledges_later)
		outbox_consumer_acknowledge(consumer, &try.tally);
	wait_us = try.done > 0 ? 0 : Min(Max(2 * wait_us, FIRST_WAIT_US), LONGEST_WAIT_US);
	consumer->retry_at = try.done > 0 ? 0 : outbox_clock_now() + wait_us;
	return consumer->retry_at;
}
