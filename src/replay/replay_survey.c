/*
 * replay_survey.c
 *	  What a replay would send, for its dry run and its total; and the small
 *	  functions that its SQL part calls.
 */
#include "postgres.h"

#include "executor/spi.h"
#include "fmgr.h"
#include "funcapi.h"
#include "mb/pg_wchar.h"
#include "utils/builtins.h"

#include "history/replay_filter.h"
#include "log/catalog.h"
#include "log/held.h"
#include "log/log.h"
#include "log/routes.h"
#include "replay/replay_sources.h"
#include "runtime/settings.h"
#include "runtime/worker.h"
#include "wire/encode.h"
#include "wire/filter_advice.h"
#include "wire/subject.h"
#include "wire/url.h"

PG_FUNCTION_INFO_V1(outbox_open_archive);
PG_FUNCTION_INFO_V1(outbox_subject_matches);
PG_FUNCTION_INFO_V1(outbox_subject_of);
PG_FUNCTION_INFO_V1(outbox_encoded_filter);
PG_FUNCTION_INFO_V1(outbox_is_nats_url);
PG_FUNCTION_INFO_V1(outbox_is_clickhouse_url);
PG_FUNCTION_INFO_V1(outbox_replay_survey);

/* outbox.subject_matches(pattern text, subject text) */
Datum
outbox_subject_matches(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(outbox_pause_matches(text_to_cstring(PG_GETARG_TEXT_PP(0)), text_to_cstring(PG_GETARG_TEXT_PP(1))));
}

static const char *
utf8_argument(FunctionCallInfo fcinfo, int number)
{
	return outbox_event_utf8(text_to_cstring(PG_GETARG_TEXT_PP(number)));
}

/* outbox.subject_of(aggregate_type, aggregate_id, event_type, subject text); a template's subject is ASCII */
Datum
outbox_subject_of(PG_FUNCTION_ARGS)
{
	char		subject[OUTBOX_SUBJECT_BUFFER];
	OutboxEnvelope *envelope = fcinfo->flinfo->fn_extra;
	OutboxRow	row = {0};

	if (!PG_ARGISNULL(3))
		PG_RETURN_DATUM(PG_GETARG_DATUM(3));
	if (PG_ARGISNULL(0) || PG_ARGISNULL(1) || PG_ARGISNULL(2))
		PG_RETURN_NULL();
	if (envelope == NULL)
	{
		envelope = MemoryContextAllocZero(fcinfo->flinfo->fn_mcxt, sizeof(OutboxEnvelope));
		outbox_spi_connect();
		envelope->routes = outbox_routes_load(fcinfo->flinfo->fn_mcxt);
		SPI_finish();
		fcinfo->flinfo->fn_extra = envelope;
	}
	envelope->subject_template = outbox_subject_template;
	row.aggregate_type = utf8_argument(fcinfo, 0);
	row.aggregate_id = utf8_argument(fcinfo, 1);
	row.event_type = utf8_argument(fcinfo, 2);
	if (outbox_envelope_subject(envelope, &row, subject) == NULL)
		PG_RETURN_NULL();
	PG_RETURN_TEXT_P(cstring_to_text(subject));
}

/* outbox.encoded_filter(filter, aggregate_type, aggregate_id, subject_template text) */
Datum
outbox_encoded_filter(PG_FUNCTION_ARGS)
{
	char		advice[OUTBOX_SUBJECT_BUFFER];
	const char *template = utf8_argument(fcinfo, 3);

	if (outbox_encode_check_template(template) != NULL ||
		!outbox_filter_advice(template, utf8_argument(fcinfo, 0), utf8_argument(fcinfo, 1), utf8_argument(fcinfo, 2), advice))
		PG_RETURN_NULL();
	PG_RETURN_TEXT_P(cstring_to_text(advice));
}

/* outbox.is_nats_url(list text) */
Datum
outbox_is_nats_url(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(outbox_url_check_list(text_to_cstring(PG_GETARG_TEXT_PP(0))));
}

/* outbox.is_clickhouse_url(url text) */
Datum
outbox_is_clickhouse_url(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(outbox_url_check_archive(text_to_cstring(PG_GETARG_TEXT_PP(0))));
}

/* The size of the payload as an SQL expression: the first column that isn't null, as in replay_row.c. Leaves the columns in SPI_tuptable. */
static const char *
payload_size(const OutboxReplayJob *job, const char *query)
{
	char	   *probe = psprintf("SELECT * FROM (%s) r LIMIT 0", query);
	const char *columns[] = {"payload", "payload_text", "payload_bytes"};
	StringInfoData size;

	if (strcmp(job->source, "log") == 0)
		return "octet_length(payload)";
	outbox_spi_read(probe, 0, NULL, NULL);
	initStringInfo(&size);
	appendStringInfoString(&size, "coalesce(NULL");
	for (int i = 0; i < lengthof(columns); i++)
	{
		int			number = SPI_fnumber(SPI_tuptable->tupdesc, columns[i]);

		if (number > 0)
			appendStringInfo(&size, SPI_gettypeid(SPI_tuptable->tupdesc, number) == BYTEAOID ? ", octet_length(%s)" : ", octet_length(%s::text)", columns[i]);
	}
	appendStringInfoChar(&size, ')');
	return size.data;
}

static char *
query_of(Datum row, Oid type)
{
	outbox_spi_run("SELECT outbox.replay_query($1)", 1, &type, &row);
	return outbox_spi_text(0, 1);
}

/* Counted by the database itself. */
static void
survey_by_sql(ReturnSetInfo *result, const OutboxReplayJob *job, const char *query)
{
	const char *size = payload_size(job, query);
	const char *time = outbox_replay_is_log(job) ? "created_at" : outbox_row_check(SPI_tuptable->tupdesc);
	char	   *survey = psprintf("SELECT event_type::text, count(*), coalesce(sum(%1$s), 0)::bigint, min(position)::bigint, max(position)::bigint,"
							" min(%2$s), max(%2$s) FROM (%3$s) r GROUP BY GROUPING SETS ((), (event_type))"
							" ORDER BY grouping(event_type) DESC, event_type",
							size, time, query);

	outbox_spi_run(survey, 0, NULL, NULL);
	for (uint64 i = 0; i < SPI_processed; i++)
		tuplestore_puttuple(result->setResult, SPI_tuptable->vals[i]);
}

static void
return_count(ReturnSetInfo *result, const OutboxReplayCount *count)
{
	Datum		values[7];
	bool		nulls[7] = {false};

	nulls[0] = count->event_type == NULL;
	if (!nulls[0])
		values[0] = CStringGetTextDatum(pg_any_to_server(count->event_type, strlen(count->event_type), PG_UTF8));
	values[1] = Int64GetDatum(count->events);
	values[2] = Int64GetDatum(count->bytes);
	for (int i = 3; i < lengthof(nulls); i++)
		nulls[i] = count->events == 0;
	values[3] = Int64GetDatum(count->first_position);
	values[4] = Int64GetDatum(count->last_position);
	values[5] = TimestampTzGetDatum(count->first_time - outbox_unix_us(0));
	values[6] = TimestampTzGetDatum(count->last_time - outbox_unix_us(0));
	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
}

/* The source needs the envelope as long as it is open. Inside SPI. */
static OutboxReplaySource *
open_outside(const OutboxReplayJob *job, OutboxEnvelope *envelope)
{
	outbox_held_envelope(envelope);
	envelope->routes = outbox_routes_load(CurrentMemoryContext);
	return outbox_replay_outside_open(job, envelope, 0);
}

/* Read to its end, and counted. */
static void
survey_outside(ReturnSetInfo *result, const OutboxReplayJob *job)
{
	OutboxReplaySurvey counts = {{0}};
	OutboxEnvelope envelope;
	OutboxReplaySource *source;
	OutboxSourceResult got;
	OutboxRow	row;

	source = open_outside(job, &envelope);
	PG_TRY();
	{
		while ((got = source->next(source, &row)) != OUTBOX_SOURCE_END)
		{
			outbox_worker_check(0);
			if (got == OUTBOX_SOURCE_FAILED)
				ereport(ERROR,
						(errcode(ERRCODE_EXTERNAL_ROUTINE_EXCEPTION),
						 errmsg("%s", source->error)));
			if (got == OUTBOX_SOURCE_ROW && !outbox_replay_survey_add(&counts, &row))
				outbox_out_of_memory();
		}
		return_count(result, &counts.all);
		for (int i = 0; i < counts.type_count; i++)
			return_count(result, &counts.types[i]);
	}
	PG_FINALLY();
	{
		source->close(source);
		outbox_replay_survey_free(&counts);
	}
	PG_END_TRY();
}

/* outbox.replay_survey(job outbox.replay_job): a row for all events, then one for each type. */
Datum
outbox_replay_survey(PG_FUNCTION_ARGS)
{
	HeapTupleHeader row = PG_GETARG_HEAPTUPLEHEADER(0);
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;
	OutboxReplayJob job;

	outbox_replay_read_job("outbox.replay_survey()", row, &job);
	InitMaterializedSRF(fcinfo, 0);
	outbox_spi_connect();
	if (outbox_replay_is_outside(&job))
		survey_outside(result, &job);
	else
		survey_by_sql(result, &job, query_of(HeapTupleHeaderGetDatum(row), HeapTupleHeaderGetTypeId(row)));
	SPI_finish();
	return (Datum) 0;
}

/* outbox.open_archive(job outbox.replay_job) */
Datum
outbox_open_archive(PG_FUNCTION_ARGS)
{
	OutboxReplayJob job;
	OutboxEnvelope envelope;
	OutboxReplaySource *source;

	outbox_replay_read_job("outbox.open_archive()", PG_GETARG_HEAPTUPLEHEADER(0), &job);
	outbox_spi_connect();
	if (outbox_replay_is_outside(&job))
	{
		source = open_outside(&job, &envelope);
		source->close(source);
	}
	SPI_finish();
	PG_RETURN_VOID();
}
