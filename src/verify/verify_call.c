/*
 * verify_call.c
 *	  The session's side of outbox.verify() and outbox.erase(): it starts a worker and waits.
 *
 * A job's row would stay invisible until the caller commits, so the order goes
 * through dynamic shared memory, and so does an error on its way back.
 */
#include "postgres.h"

#include "miscadmin.h"
#include "storage/dsm.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"

#include "verify/verify_private.h"
#include "log/database.h"
#include "log/text.h"
#include "runtime/invalid_settings.h"
#include "runtime/replayers.h"
#include "runtime/worker.h"

PG_FUNCTION_INFO_V1(outbox_verify_in_worker);
PG_FUNCTION_INFO_V1(outbox_erase_in_worker);

static VerifyOrder *
create_order(const char *function, const char *step, dsm_segment **segment)
{
	VerifyOrder *order;

	outbox_call_require(function);
	outbox_database_require_committed(function);
	outbox_config_require(OUTBOX_WORK_PUBLISH);
	*segment = dsm_create(sizeof(VerifyOrder) + strlen(step) + 1, 0);
	order = dsm_segment_address(*segment);
	memset(order, 0, sizeof(*order));
	memcpy(order->step, step, strlen(step) + 1);
	order->batch_id = *DatumGetUUIDP(OidFunctionCall0(F_GEN_RANDOM_UUID));
	namestrcpy(&order->caller, GetUserNameFromId(GetSessionUserId(), false));
	return order;
}

static void
write_order(VerifyOrder *order, FunctionCallInfo fcinfo)
{
	for (int i = 0; i < lengthof(order->bounds); i++)
	{
		order->has_bound[i] = !PG_ARGISNULL(i);
		order->bounds[i] = order->has_bound[i] ? PG_GETARG_INT64(i) : 0;
	}
	if (!PG_ARGISNULL(4))
		text_to_cstring_buffer(PG_GETARG_TEXT_PP(4), order->stream, sizeof(order->stream));
	order->repair = !PG_ARGISNULL(5) && PG_GETARG_BOOL(5);
}

/* Raises an error unless the worker has carried out the order. */
static void
run_worker(const char *function, dsm_segment *segment)
{
	const VerifyOrder *order = dsm_segment_address(segment);
	dsm_handle handle = dsm_segment_handle(segment);
	BackgroundWorker worker;

	outbox_worker_prepare(&worker, "OutboxVerifyMain", "outbox replay");
	worker.bgw_main_arg = ObjectIdGetDatum(MyDatabaseId);
	memcpy(worker.bgw_extra, &handle, sizeof(handle));
	outbox_call_wait(function, outbox_call_start(&worker), OUTBOX_WORKER_REPLAY, &order->answer);
	if (!order->begun && order->answer.sqlstate == 0)
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_RESOURCES),
				 errmsg("the worker of %s could not begin", function),
				 errdetail("At most %d replays and verifies run at once in a database. The server log shows any other cause.", OUTBOX_MAX_REPLAYERS),
				 errhint("Wait for a job of outbox.replays to end, or cancel one.")));
	outbox_call_require_done(function, &order->answer);
}

/* outbox.verify_in_worker(from_time, to_time, from_position, to_position, stream, repair) RETURNS uuid */
Datum
outbox_verify_in_worker(PG_FUNCTION_ARGS)
{
	pg_uuid_t *batch_id = palloc(sizeof(pg_uuid_t));
	dsm_segment *segment;
	VerifyOrder *order = create_order("outbox.verify()", "", &segment);

	write_order(order, fcinfo);
	if (order->repair)
		PreventCommandIfReadOnly("a repair by outbox.verify()");
	run_worker("outbox.verify()", segment);
	*batch_id = order->batch_id;
	dsm_detach(segment);
	PG_RETURN_UUID_P(batch_id);
}

/* outbox.erase_in_worker(step text, stream text) RETURNS text */
Datum
outbox_erase_in_worker(PG_FUNCTION_ARGS)
{
	dsm_segment *segment;
	/* The space keeps an empty step from starting a verify. */
	VerifyOrder *order = create_order("outbox.erase()", psprintf(" %s", text_to_cstring(PG_GETARG_TEXT_PP(0))), &segment);
	Datum result;

	text_to_cstring_buffer(PG_GETARG_TEXT_PP(1), order->stream, sizeof(order->stream));
	run_worker("outbox.erase()", segment);
	result = outbox_text_datum(order->erasure);
	dsm_detach(segment);
	PG_RETURN_DATUM(result);
}
