/*
 * stream_consumers.c
 *	  outbox.stream_consumers(): the session that waits, and the worker that asks NATS.
 *
 * The NATS client starts threads, which a client's session must not have. So a worker
 * runs the scan, and leaves its records in dynamic shared memory.
 */
#include "postgres.h"

#include <unistd.h>

#include "funcapi.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"

#include "broker/signals.h"
#include "log/text.h"
#include "runtime/call.h"
#include "runtime/compat.h"
#include "runtime/invalid_settings.h"
#include "runtime/nats_client.h"
#include "runtime/worker.h"
#include "scan/broker_scan.h"

#define FUNCTION "outbox.stream_consumers()"

/* This holds about ten thousand consumers with usual names and filters. */
#define RECORDS_SIZE (1 << 20)

/* The memory that the session and its worker share. The session reads it after the worker has ended. */
typedef struct ConsumersOrder
{
	char stream[BROKER_TEXT_SIZE];
	OutboxAnswer answer;
	BrokerScanResult result;
	size_t length;
	char records[RECORDS_SIZE];
} ConsumersOrder;

PG_FUNCTION_INFO_V1(outbox_ask_for_consumers);
PGDLLEXPORT void OutboxStreamConsumersMain(Datum main_arg);

/* -------------------------------------------------------------- the worker */

/* on_proc_exit. The scan has created nothing in NATS, so the process need not wait for its thread. */
static void
skip_exit_handlers(int code, Datum arg)
{
	outbox_worker_skip_exit_handlers(code);
}

static BrokerScan *
start_scan(const char *stream)
{
	BrokerConfig config = outbox_nats_config("outbox consumer list");
	BrokerScan *scan;
	sigset_t saved;

	config.stream = stream;
	config.stream_subjects = "";
	on_proc_exit(skip_exit_handlers, (Datum) 0);
	outbox_signals_block(&saved);
	scan = broker_scan_consumers(&config);
	outbox_signals_restore(&saved);
	outbox_nats_require_started(scan != NULL);
	return scan;
}

/* Reads until the scan has ended or the order is full. */
static void
receive_records(ConsumersOrder *order, int fd)
{
	while (order->length < RECORDS_SIZE)
	{
		ssize_t got;

		outbox_worker_check(0);
		(void) WaitLatchOrSocket(MyLatch, WL_LATCH_SET | WL_SOCKET_READABLE | WL_EXIT_ON_PM_DEATH, fd, -1, PG_WAIT_EXTENSION);
		ResetLatch(MyLatch);
		got = read(fd, order->records + order->length, RECORDS_SIZE - order->length);
		if (got == 0)
			return;
		if (got > 0)
			order->length += got;
		else if (errno != EAGAIN && errno != EINTR)
			elog(ERROR, "could not receive the consumers of a stream: %m");
	}
}

/* It connects to the database only for that database's settings, and takes no lock there. */
void
OutboxStreamConsumersMain(Datum main_arg)
{
	ConsumersOrder *order;
	const BrokerScan *scan;
	dsm_handle handle;

	pqsignal(SIGTERM, die);
	outbox_worker_connect(DatumGetObjectId(main_arg), InvalidOid);
	memcpy(&handle, MyBgworkerEntry->bgw_extra, sizeof(handle));
	order = outbox_call_attach(handle);
	scan = start_scan(order->stream);
	receive_records(order, broker_scan_fd(scan));
	order->result = *broker_scan_result(scan);
	order->answer.done = true;
	proc_exit(0);
}

/* ------------------------------------------------------------- the session */

/* The worker counts as a replay, so it follows the same rules when workers are scarce. */
static void
run_worker(dsm_segment *segment)
{
	const ConsumersOrder *order = dsm_segment_address(segment);
	dsm_handle handle = dsm_segment_handle(segment);
	BackgroundWorker worker;

	outbox_worker_prepare(&worker, "OutboxStreamConsumersMain", "outbox replay");
	worker.bgw_main_arg = ObjectIdGetDatum(MyDatabaseId);
	memcpy(worker.bgw_extra, &handle, sizeof(handle));
	outbox_call_wait(FUNCTION, outbox_call_start(&worker), OUTBOX_WORKER_REPLAY, &order->answer);
	outbox_call_require_done(FUNCTION, &order->answer);
}

/* Raises an error unless the order has the records of all consumers. */
static void
require_whole_list(const ConsumersOrder *order)
{
	const char *stream = outbox_text_from_utf8(order->stream);
	bool is_denied = order->result.end == BROKER_SCAN_DENIED;

	if (order->length == RECORDS_SIZE)
		ereport(ERROR,
				(errcode(ERRCODE_PROGRAM_LIMIT_EXCEEDED),
				 errmsg("stream \"%s\" has too many consumers to list", stream),
				 errdetail("Their names, filters and figures exceed %d bytes.", RECORDS_SIZE),
				 errhint("Use \"nats consumer report\".")));
	if (order->result.end == BROKER_SCAN_NO_STREAM)
		ereport(ERROR,
				(errcode(ERRCODE_UNDEFINED_OBJECT),
				 errmsg("stream \"%s\" does not exist", stream),
				 errdetail("Names of streams are case-sensitive, and each partition of a route is a stream of its own."),
				 errhint("outbox.stream_status lists the streams of this database.")));
	if (order->result.end != BROKER_SCAN_READ)
		ereport(ERROR,
				(errcode(is_denied ? ERRCODE_INSUFFICIENT_PRIVILEGE : ERRCODE_EXTERNAL_ROUTINE_EXCEPTION),
				 errmsg("could not list the consumers of stream \"%s\"", stream),
				 errdetail("The NATS client reports: %s.", outbox_text_from_utf8(order->result.text)),
				 is_denied ? errhint("Permit that subject to the NATS user. See docs/connecting.md, \"Permissions\".") :
							 errhint("Check outbox.nats_url, and that NATS is running.")));
}

/* Returns the text at *at, and moves behind it. */
static Datum
take_text(const char **at)
{
	const char *string = *at;

	*at += strlen(string) + 1;
	return CStringGetTextDatum(outbox_text_from_utf8(string));
}

/* Makes a row of the record at this place, and returns the place of the next one. */
static const char *
put_record(ReturnSetInfo *result, const char *at)
{
	OutboxConsumerBacklog backlog;
	Datum values[8];
	bool nulls[lengthof(values)] = {false};

	memcpy(&backlog, at, sizeof(backlog));
	at += sizeof(backlog);
	for (int i = 0; i < 3; i++)
		values[i] = take_text(&at);
	values[3] = Int64GetDatum(backlog.undelivered);
	values[4] = Int64GetDatum(backlog.unacknowledged);
	values[5] = Int64GetDatum(backlog.redelivered);
	values[6] = Int64GetDatum(backlog.ack_floor);
	values[7] = Int64GetDatum(backlog.active_us);
	Assert(result->setDesc->natts == lengthof(values));
	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
	return at;
}

/* outbox.ask_for_consumers(stream text), whose caller has checked the name. */
Datum
outbox_ask_for_consumers(PG_FUNCTION_ARGS)
{
	dsm_segment *segment;
	ConsumersOrder *order;
	const char *at;

	outbox_call_require(FUNCTION);
	outbox_config_require(OUTBOX_WORK_CONSUME);
	InitMaterializedSRF(fcinfo, 0);
	segment = dsm_create(sizeof(ConsumersOrder), 0);
	order = dsm_segment_address(segment);
	memset(order, 0, offsetof(ConsumersOrder, records));
	strlcpy(order->stream, outbox_text_to_utf8(text_to_cstring(PG_GETARG_TEXT_PP(0))), sizeof(order->stream));
	run_worker(segment);
	require_whole_list(order);
	at = order->records;
	while (at < order->records + order->length)
		at = put_record((ReturnSetInfo *) fcinfo->resultinfo, at);
	Assert(at == order->records + order->length);
	dsm_detach(segment);
	return (Datum) 0;
}
