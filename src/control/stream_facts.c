/*
 * stream_facts.c
 *	  Shows SQL what the relays have found out about their streams.
 */
#include "postgres.h"

#include "funcapi.h"
#include "miscadmin.h"
#include "utils/builtins.h"
#include "utils/timestamp.h"

#include "runtime/stream_status.h"

PG_FUNCTION_INFO_V1(outbox_stream_facts);
PG_FUNCTION_INFO_V1(outbox_stream_details);
PG_FUNCTION_INFO_V1(outbox_stream_servers);

#define FIRST_NUMBER 8
#define NUMBERS 9

static const char *
retention_name(const OutboxStreamFacts *facts)
{
	if (facts->interest_retention)
		return "interest";
	return facts->workqueue_retention ? "workqueue" : "limits";
}

static void
put_facts(ReturnSetInfo *result, const OutboxStreamStatus *status)
{
	const OutboxStreamFacts *facts = &status->facts;
	const int64 numbers[NUMBERS] = {facts->replicas, facts->max_age_ns, facts->max_bytes, facts->max_messages, facts->bytes,
									facts->messages, facts->subjects, facts->account_bytes, facts->account_max_bytes};
	Datum values[FIRST_NUMBER + NUMBERS] = {
		CStringGetTextDatum(status->stream),
		TimestampTzGetDatum(status->looked_at),
		BoolGetDatum(facts->seen),
		BoolGetDatum(facts->clustered),
		BoolGetDatum(facts->in_memory),
		BoolGetDatum(facts->persists_late),
		BoolGetDatum(facts->discards_new),
		CStringGetTextDatum(retention_name(facts)),
	};
	bool nulls[FIRST_NUMBER + NUMBERS] = {false};

	for (int i = 0; i < NUMBERS; i++)
		values[FIRST_NUMBER + i] = Int64GetDatum(numbers[i]);
	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
}

static void
put_details(ReturnSetInfo *result, const OutboxStreamStatus *status)
{
	Datum values[] = {CStringGetTextDatum(status->stream), TimestampTzGetDatum(status->looked_at), CStringGetTextDatum(status->facts.lacking),
					  BoolGetDatum(status->facts.max_messages != 0 || status->facts.max_bytes != 0 || status->facts.max_per_subject != 0)};
	bool nulls[lengthof(values)] = {[3] = !status->facts.seen};

	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
}

static void
put_server(ReturnSetInfo *result, const OutboxStreamStatus *status)
{
	Datum values[] = {CStringGetTextDatum(status->stream), Int32GetDatum(status->facts.minor_version)};
	bool nulls[] = {false, !status->facts.seen};

	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
}

static bool
is_connected(OutboxRelayState state)
{
	return state == OUTBOX_RELAY_ACTIVE || state == OUTBOX_RELAY_PAUSED || state == OUTBOX_RELAY_STREAM_TROUBLE ||
		state == OUTBOX_RELAY_BROKER_TROUBLE || state == OUTBOX_RELAY_REFUSED;
}

/* Returns a row for each stream that a relay of this database is connected to and knows. */
static Datum
list_streams(FunctionCallInfo fcinfo, void (*put)(ReturnSetInfo *result, const OutboxStreamStatus *status))
{
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);
	OutboxStreamList *list = palloc(sizeof(OutboxStreamList));

	InitMaterializedSRF(fcinfo, 0);
	for (int i = 0; database != NULL && i < OUTBOX_SERVER_RELAYS; i++)
	{
		outbox_stream_status_copy(database, i, list);
		for (int n = 0; n < list->count; n++)
		{
			if (is_connected(list->streams[n].state) && list->streams[n].looked_at != 0)
				put((ReturnSetInfo *) fcinfo->resultinfo, &list->streams[n]);
		}
	}
	return (Datum) 0;
}

Datum
outbox_stream_facts(PG_FUNCTION_ARGS)
{
	return list_streams(fcinfo, put_facts);
}

Datum
outbox_stream_details(PG_FUNCTION_ARGS)
{
	return list_streams(fcinfo, put_details);
}

Datum
outbox_stream_servers(PG_FUNCTION_ARGS)
{
	return list_streams(fcinfo, put_server);
}
