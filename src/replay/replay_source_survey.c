/*
 * replay_source_survey.c
 *	  Asks a sidecar's source about a replay before it starts: what a dry run would
 *	  take from it, and which of those events are repeated.
 *
 * The source answers in parts, so that none of its statements takes long. All
 * parts share one connection. The caller's transaction stays open meanwhile.
 */
#include "postgres.h"

#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "fmgr.h"
#include "funcapi.h"
#include "utils/builtins.h"

#include "log/text.h"
#include "replay/replay_sources.h"
#include "runtime/shmem.h"
#include "runtime/worker.h"
#include "source/source.h"

PG_FUNCTION_INFO_V1(outbox_takeover_survey);
PG_FUNCTION_INFO_V1(outbox_repeats_in_source);

/* In both queries, $1 is the job, $2 the position that is reached, $3 the wanted positions and $4 the answer. */
typedef struct Question
{
	const char *function;
	const char *request; /* returns no row if nothing is left to ask */
	const char *rows;
} Question;

/* Adds the rows of the part after a position to the result, and returns the position that the part has reached. */
static int64
read_part(FunctionCallInfo fcinfo, const Question *question, int64 after)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;
	HeapTupleHeader job = PG_GETARG_HEAPTUPLEHEADER(0);
	bool has_positions = PG_NARGS() > 1;
	Oid types[] = {HeapTupleHeaderGetTypeId(job), INT8OID, has_positions ? INT8MULTIRANGEOID : INT8OID, JSONBOID};
	Datum values[] = {HeapTupleHeaderGetDatum(job), Int64GetDatum(after), has_positions ? PG_GETARG_DATUM(1) : Int64GetDatum(0), (Datum) 0};

	outbox_spi_connect();
	outbox_spi_run(question->request, 3, types, values);
	if (SPI_processed == 0)
	{
		SPI_finish();
		return PG_INT64_MAX;
	}

	const char *error = outbox_source_read(outbox_spi_text(0, 1), outbox_spi_text(0, 2));

	if (error != NULL || outbox_source_rows() == 0)
		ereport(ERROR,
				(errcode(ERRCODE_CONNECTION_EXCEPTION),
				 errmsg("%s", error == NULL ? "the source gave no answer" : TextDatumGetCString(outbox_text_datum(error)))));
	values[3] = outbox_replay_page_answer();
	outbox_spi_run(question->rows, lengthof(types), types, values);
	for (uint64 i = 0; i < SPI_processed; i++)
		tuplestore_puttuple(result->setResult, SPI_tuptable->vals[i]);

	int64 reached = outbox_replay_page_reached(values[3], after);

	SPI_finish();
	return reached;
}

static Datum
read_parts(FunctionCallInfo fcinfo, const Question *question)
{
	OutboxReplayJob job;

	outbox_shmem_require();
	outbox_replay_read_job(question->function, PG_GETARG_HEAPTUPLEHEADER(0), &job);
	InitMaterializedSRF(fcinfo, 0);
	PG_TRY();
	{
		for (int64 reached = 0; reached < job.takeover_position;)
			reached = read_part(fcinfo, question, reached);
	}
	PG_FINALLY();
	{
		outbox_source_disconnect();
	}
	PG_END_TRY();
	return (Datum) 0;
}

/* outbox.takeover_survey(job outbox.replay_job) */
Datum
outbox_takeover_survey(PG_FUNCTION_ARGS)
{
	static const Question counts = {"outbox.takeover_survey()", "SELECT * FROM outbox.takeover_request($1, 'survey', $2)",
									"SELECT * FROM outbox.takeover_counts($1, $4)"};

	return read_parts(fcinfo, &counts);
}

/* outbox.repeats_in_source(job outbox.replay_job, positions int8multirange) */
Datum
outbox_repeats_in_source(PG_FUNCTION_ARGS)
{
	static const Question repeats = {"outbox.repeats_in_source()", "SELECT * FROM outbox.repeats_request($1, $3, $2)",
									 "SELECT * FROM outbox.repeats_in_answer($1, $3, $4)"};

	return read_parts(fcinfo, &repeats);
}
