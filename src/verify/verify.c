/*
 * verify.c
 *	  The worker of outbox.verify(): it makes its own job, compares the streams
 *	  with the log, and replays what is missing if it was asked to.
 *
 * The log is read before the streams. So each event that counts was acknowledged
 * before its stream is looked at, and one that is in flight can't seem to be missing.
 */
#include "postgres.h"

#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "utils/builtins.h"
#include "utils/memutils.h"

#include "replay/replay_send.h"
#include "verify/verify_private.h"
#include "runtime/test_points.h"

PGDLLEXPORT void OutboxVerifyMain(Datum main_arg);

static OutboxVerify *current;

/* Inside SPI. Returns whether the job covers a loss. */
static bool
create_job(VerifyOrder *order)
{
	Oid types[] = {UUIDOID, NAMEOID, TIMESTAMPTZOID, TIMESTAMPTZOID, INT8OID, INT8OID, TEXTOID, BOOLOID};
	Datum values[lengthof(types)] = {UUIDPGetDatum(&order->batch_id), NameGetDatum(&order->caller)};
	char nulls[] = "        ";

	for (int i = 0; i < lengthof(order->bounds); i++)
	{
		values[2 + i] = Int64GetDatum(order->bounds[i]);
		nulls[2 + i] = order->has_bound[i] ? ' ' : 'n';
	}
	values[6] = CStringGetTextDatum(order->stream);
	values[7] = BoolGetDatum(order->repair);
	outbox_spi_execute("SELECT outbox.verify_begin($1, $2, $3, $4, $5, $6, nullif($7, ''), $8)", lengthof(types), types, values, nulls, false, 0);
	outbox_spi_run("SELECT FROM outbox.stream_loss WHERE $1 = ANY (runs)", 1, types, values);
	return SPI_processed > 0;
}

/* Creates the job and claims it. */
static void
begin(OutboxVerify *verify, OutboxDatabase *database, OutboxReplayJob *job)
{
	VerifyOrder *order = verify->order;

	order->begun = true;
	verify->database = database;
	verify->job = job;
	outbox_replay_give_way();
	outbox_replay_begin();
	if (order->repair && !outbox_verify_lock_repairs(MyDatabaseId))
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_IN_USE),
				 errmsg("another repair is running in this database"),
				 errdetail("Both would send the same events."),
				 errhint("Wait for it to end. See outbox.replay_progress.")));
	outbox_replay_lock(&order->batch_id);
	verify->covers_loss = create_job(order);
	outbox_spi_run("SELECT FROM outbox.bridge_saved", 0, NULL, NULL);
	verify->is_sidecar = SPI_processed > 0;
	if (!outbox_replay_begin_run(&order->batch_id, job))
		elog(ERROR, "could not take up the job of a verify");
	outbox_replay_end();
}

/* Compares log and streams, and records the result. Returns false if the job was cancelled. */
static bool
compare(OutboxVerify *verify, const OutboxEnvelope *envelope)
{
	MemoryContextSwitchTo(TopMemoryContext);
	verify->envelope = envelope;
	verify->events = BufFileCreateTemp(true);
	verify->messages = BufFileCreateTemp(true);
	verify->repairs = BufFileCreateTemp(true);
	if (!outbox_verify_read_log(verify))
		return false;
	OUTBOX_TEST_POINT("verify-read-log");
	outbox_verify_identity_begin(verify);
	for (int i = 0; i < verify->stream_count; i++)
	{
		if (verify->streams[i].needed && !outbox_verify_read_stream(verify, &verify->streams[i]))
			return false;
	}
	/* An erasure is on record before it deletes a message. */
	outbox_replay_load_erasures(verify->job, verify->database);
	outbox_verify_compare(verify);
	outbox_verify_record(verify);
	return outbox_replay_tell(verify->job, &(OutboxReplayFigures) {.total = verify->repair_count}) != OUTBOX_REPLAY_CEASE;
}

/* Leaves the caller its answer, and ends the job. The first error counts. */
static void
finish(OutboxVerify *verify, OutboxJobWorker *worker, const char *state, const char *error)
{
	bool done = strcmp(state, "done") == 0;
	OutboxReplayFigures figures;

	outbox_replay_last_figures(worker, error, &figures);
	if (verify->recorded)
		figures.total = verify->repair_count;
	if (strcmp(state, "cancelled") == 0)
		outbox_call_fail(&verify->order->answer, ERRCODE_QUERY_CANCELED, "outbox.verify() was cancelled", "Events that it has repaired stay repaired.", "Call outbox.verify() again.");
	else if (!done)
		outbox_call_fail(&verify->order->answer, ERRCODE_EXTERNAL_ROUTINE_EXCEPTION, psprintf("the repair has stopped: %s", figures.error != NULL ? figures.error : state),
						 psprintf("It has repaired %lld of %lld events.", (long long) figures.done, (long long) verify->repair_count),
						 "Remove the cause, and call outbox.verify() again.");
	if (verify->recorded)
		outbox_verify_record_end(verify, figures.reached, done);
	verify->order->answer.done = done;
	outbox_job_worker_finish(worker, &figures, state);
}

static OutboxReplaySource *
open_repairs(int64 after)
{
	return outbox_verify_repair_open(current, after);
}

static void
work(OutboxJobWorker *worker)
{
	const char *state = "done";

	begin(current, worker->database, &worker->job);
	worker->claimed = true;
	if (!compare(current, outbox_replay_prepare(worker)))
		state = "cancelled";
	else if (current->repair_count > 0)
		state = outbox_replay_send(open_repairs, current->repair_count);
	if (state != NULL)
		finish(current, worker, state, NULL);
}

/* A step of outbox.erase() has no row in outbox.replay_job. The id only names its consumer. */
static void
erase(OutboxJobWorker *worker)
{
	current->order->begun = true;
	current->database = worker->database;
	current->job = &worker->job;
	outbox_encode_uuid(current->order->batch_id.data, worker->job.id);
	outbox_replay_give_way();
	current->envelope = outbox_replay_prepare(worker);
	outbox_verify_erase(current);
	current->order->answer.done = true;
}

static void
stop(OutboxJobWorker *worker, const ErrorData *error)
{
	outbox_call_fail(&current->order->answer, error->sqlerrcode, error->message, error->detail, error->hint);
	if (worker->claimed && !worker->finished)
		finish(current, worker, "stopped", error->message);
}

void
OutboxVerifyMain(Datum main_arg)
{
	static const OutboxJobKind kind = {.has_caller = true, .work = work, .stop = stop};
	static const OutboxJobKind erasing = {.has_caller = true, .work = erase, .stop = stop};
	dsm_handle handle;

	outbox_job_worker_connect(DatumGetObjectId(main_arg));
	memcpy(&handle, MyBgworkerEntry->bgw_extra, sizeof(handle));
	current = MemoryContextAllocZero(TopMemoryContext, sizeof(OutboxVerify));
	current->order = outbox_call_attach(handle);
	outbox_job_worker_run(current->order->step[0] == '\0' ? &kind : &erasing);
}
