/*
 * replay_source_survey.c
 *	  Counts what a dry run would take from a sidecar's source.
 *
 * The source counts in parts, so that none of its statements takes long. All
 * parts share one connection. The caller's transaction stays open meanwhile.
 */
#include "postgres.h"

#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "fmgr.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "utils/builtins.h"

#include "log/text.h"
#include "replay/replay_sources.h"
#include "runtime/shmem.h"
#include "runtime/worker.h"
#include "source/source.h"

PG_FUNCTION_INFO_V1(outbox_takeover_survey);

/* Adds the rows of the part after a position to the result, and returns the position that the part has reached. */
static int64
count_part(ReturnSetInfo *result, HeapTupleHeader job, int64 after)
{
	Oid types[] = {HeapTupleHeaderGetTypeId(job), INT8OID, JSONBOID};
	Datum values[] = {HeapTupleHeaderGetDatum(job), Int64GetDatum(after), (Datum) 0};

	outbox_spi_connect();
	outbox_spi_run("SELECT * FROM outbox.takeover_request($1, 'survey', $2)", 2, types, values);

	const char *error = outbox_source_read(outbox_spi_text(0, 1), outbox_spi_text(0, 2));

	if (error != NULL || outbox_source_rows() == 0)
		ereport(ERROR,
				(errcode(ERRCODE_CONNECTION_EXCEPTION),
				 errmsg("%s", error == NULL ? "the source gave no answer" : TextDatumGetCString(outbox_text_datum(error)))));
	values[2] = outbox_replay_page_answer();
	outbox_spi_run("SELECT * FROM outbox.takeover_counts($1, $3)", lengthof(types), types, values);
	for (uint64 i = 0; i < SPI_processed; i++)
		tuplestore_puttuple(result->setResult, SPI_tuptable->vals[i]);

	int64 reached = outbox_replay_page_reached(values[2], after);

	SPI_finish();
	return reached;
}

/* outbox.takeover_survey(job outbox.replay_job) */
Datum
outbox_takeover_survey(PG_FUNCTION_ARGS)
{
	HeapTupleHeader row = PG_GETARG_HEAPTUPLEHEADER(0);
	OutboxReplayJob job;

	outbox_shmem_require();
	if (!superuser())
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("outbox.takeover_survey() is a part of outbox.replay(), and for superusers only")));
	InitMaterializedSRF(fcinfo, 0);
	outbox_replay_read_job(row, &job);
	PG_TRY();
	{
		for (int64 reached = 0; reached < job.takeover_position;)
			reached = count_part((ReturnSetInfo *) fcinfo->resultinfo, row, reached);
	}
	PG_FINALLY();
	{
		outbox_source_disconnect();
	}
	PG_END_TRY();
	return (Datum) 0;
}
