/*
 * consumer_source.c
 *	  The calls by which a sidecar's worker fills a queue of its source.
 *
 * The source has the position, and commits it together with the messages. The rows
 * here are a cache: they are loaded before each connection to NATS, and each change
 * is sent on. The source gives a new token with each position and wants it back. So a
 * worker notices a rival, a restored source and a commit whose answer it has lost,
 * and then begins again. No transaction is open while it waits for the source.
 */
#include "consume/consumer_source.h"

#include "catalog/pg_type.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/timestamp.h"

#include "log/text.h"
#include "runtime/clock.h"
#include "source/source.h"

/* The source counts a report as current for 12 seconds. It gets one sooner after any other call. */
#define REPORT_US INT64CONST(5000000)
#define REPORT_SOON_US INT64CONST(250000)

/* Above READ COMMITTED, a call can conflict with the queue's handlers. */
#define MAX_CONFLICTS 20

/* The request that is to be sent next, in request_context. It is NULL on a sidecar without the lease. */
static MemoryContext request_context;
static const char *conninfo;
static const char *request;

static void
prepare(Consumer *consumer, const char *step, ArrayBuildState *messages)
{
	static SPIPlanPtr plan = NULL;
	Oid types[5] = {INT4OID, TEXTOID, TEXTOID, get_array_type(consumer->message_type), TIMESTAMPTZOID};
	Datum values[5] = {Int32GetDatum(consumer->id), CStringGetTextDatum(step), CStringGetTextDatum(consumer->source.token),
					   messages == NULL ? PointerGetDatum(construct_empty_array(consumer->message_type)) : makeArrayResult(messages, CurrentMemoryContext),
					   TimestampTzGetDatum(outbox_consumer_nats_time(consumer))};

	if (request_context == NULL)
		request_context = AllocSetContextCreate(TopMemoryContext, "outbox queue request", ALLOCSET_DEFAULT_SIZES);
	MemoryContextReset(request_context);
	outbox_consumer_run_own(&plan, "SELECT conninfo, request FROM outbox.bridge_queue_request($1, $2, $3, $4, $5)", 5, types, values);
	conninfo = SPI_processed == 0 ? NULL : MemoryContextStrdup(request_context, outbox_spi_text(0, 1));
	request = SPI_processed == 0 ? NULL : MemoryContextStrdup(request_context, outbox_spi_text(0, 2));
}

void
outbox_consumer_source_prepare(Consumer *consumer, ArrayBuildState *messages)
{
	prepare(consumer, "save", messages);
}

/* Returns false. The connection goes too, because the bridge may have lost its lease for lack of one. */
static bool
lose_position(Consumer *consumer, const char *reason)
{
	outbox_source_disconnect();
	consumer->source.token[0] = '\0';
	consumer->source.room = 0;
	strlcpy(consumer->source.trouble, reason, sizeof(consumer->source.trouble));
	return false;
}

static bool
take_answer(Consumer *consumer, const char *answer)
{
	static SPIPlanPtr plan = NULL;
	ConsumerSource *source = &consumer->source;
	MemoryContext context = CurrentMemoryContext;
	Oid types[2] = {INT4OID, TEXTOID};
	Datum values[2] = {Int32GetDatum(consumer->id)};

	outbox_consumer_begin(consumer, false);
	values[1] = outbox_text_datum(answer);
	outbox_consumer_run_own(&plan, "SELECT coalesce(token::text, ''), room, stored, owner, start_age_us,"
								   " ($2::jsonb ->> 'left_at_delivery')::bigint, $2::jsonb @> '{\"wake\": true}', $2::jsonb ->> 'stage'"
								   " FROM outbox.bridge_queue_answer($1, $2::jsonb)",
							2, types, values);
	strlcpy(source->token, outbox_spi_text(0, 1), sizeof(source->token));
	if (!outbox_spi_is_null(0, 2))
		source->room = DatumGetInt64(outbox_spi_value(0, 2));
	source->stored = outbox_spi_is_null(0, 3) ? -1 : DatumGetInt32(outbox_spi_value(0, 3));
	source->has_listener = DatumGetBool(outbox_spi_value(0, 7));
	if (!outbox_spi_is_null(0, 4))
	{
		strlcpy(source->owner, outbox_spi_text(0, 4), sizeof(source->owner));
		source->start_age_us = outbox_spi_is_null(0, 5) ? -1 : DatumGetInt64(outbox_spi_value(0, 5));
		source->left_at_delivery = DatumGetInt64(outbox_spi_value(0, 6));
		source->stage = outbox_consumer_stage(outbox_spi_text(0, 8));
	}
	outbox_consumer_commit();
	MemoryContextSwitchTo(context);
	return source->token[0] != '\0' || lose_position(consumer, "the source has another position, subscription or sidecar");
}

/* Returns NULL once the source has committed the request, and otherwise why it has not. */
static const char *
send_request(void)
{
	const char *error;
	int conflicts = 0;

	do
		error = outbox_source_read(conninfo, request);
	while (error != NULL && outbox_source_has_conflicted() && ++conflicts < MAX_CONFLICTS);
	return error;
}

bool
outbox_consumer_source_send(Consumer *consumer)
{
	const char *error;

	if (request == NULL)
		return lose_position(consumer, "this sidecar does not hold the lease of its source");
	error = send_request();
	consumer->source.report_at = Min(consumer->source.report_at, outbox_clock_now() + REPORT_SOON_US);
	if (error != NULL || outbox_source_rows() == 0)
		return lose_position(consumer, psprintf("could not reach the queue in the source: %s", error == NULL ? "it gave no answer" : error));
	return take_answer(consumer, outbox_source_value(0, SOURCE_ANSWER));
}

static void
prepare_step(Consumer *consumer, const char *step)
{
	MemoryContext context = CurrentMemoryContext;

	outbox_consumer_begin(consumer, false);
	prepare(consumer, step, NULL);
	outbox_consumer_commit();
	MemoryContextSwitchTo(context);
}

static bool
call(Consumer *consumer, const char *step)
{
	prepare_step(consumer, step);
	return outbox_consumer_source_send(consumer);
}

ConsumerLoading
outbox_consumer_source_load(Consumer *consumer, BrokerConsumeConfig *config)
{
	TimestampTz asked_at = GetCurrentTimestamp();

	if (!call(consumer, "load"))
		return request == NULL ? CONSUMER_LOADING_SPARE : CONSUMER_LOADING_FAILED;
	*config = (BrokerConsumeConfig) {0};
	outbox_consumer_load(consumer, config);
	/* The source's clock need not agree with ours. The time of the call can only make the beginning earlier. */
	config->start_new = consumer->source.start_age_us >= 0;
	consumer->from_time = config->start_new ? asked_at - consumer->source.start_age_us : DT_NOBEGIN;
	consumer->stage = consumer->source.stage;
	config->wants_own_past = true;
	config->left_at_delivery = consumer->source.left_at_delivery;
	return CONSUMER_LOADING_DONE;
}

void
outbox_consumer_source_ask_for_room(Consumer *consumer)
{
	(void) call(consumer, "room");
}

void
outbox_consumer_source_end_history(Consumer *consumer)
{
	if (outbox_consumer_source_is_loaded(consumer))
		(void) call(consumer, "end history");
}

const char *
outbox_consumer_source_wake(Consumer *consumer)
{
	if (!consumer->source.has_listener)
		return NULL;
	prepare_step(consumer, "wake");
	return request == NULL ? NULL : send_request();
}

/* While the stream is quiet, it is the report that finds a source which has gone back. */
int64
outbox_consumer_source_report(Consumer *consumer)
{
	if (!outbox_consumer_source_is_loaded(consumer))
		return PG_INT64_MAX;
	if (outbox_clock_now() >= consumer->source.report_at)
	{
		(void) call(consumer, "report");
		consumer->source.report_at = outbox_clock_now() + REPORT_US;
	}
	return consumer->source.report_at;
}
