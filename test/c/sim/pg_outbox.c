/*
 * pg_outbox.c
 *	  Stands in for src/log/log_scan.c, src/log/held.c, src/wire/encode.h, src/enqueue/event_id.c and src/log/writer.c,
 *	  which know the layout of real rows and messages, and for src/log/standing.c.
 */
#include "table.h"

#include "postmaster/interrupt.h"
#include "utils/guc.h"

#include "enqueue/event.h"
#include "enqueue/event_id.h"
#include "log/citus.h"
#include "log/clock_record.h"
#include "log/log.h"
#include "log/log_scan.h"
#include "relay/audit.h"
#include "relay/exit_error.h"
#include "relay/loss.h"
#include "wire/encode.h"
#include "message.h"
#include "log/position.h"
#include "log/routes.h"
#include "log/standing.h"
#include "log/version.h"
#include "log/writer.h"
#include "runtime/invalid_settings.h"
#include "runtime/lock_waits.h"
#include "runtime/stream_checks.h"
#include "runtime/worker.h"
#include "runtime/queue_counts.h"

/* ---------- src/log/log_scan.c ---------- */

void
outbox_log_scan_again(OutboxLogScan *scan, const ScanKeyData *keys, int key_count)
{
	SimScan    *inner = sim_begin_scan(&sim_self->pg->view, keys, key_count, LOG_POSITION);

	(void) GetActiveSnapshot();
	sim_maybe_pass();
	inner->direction = scan->direction;
	scan->scan = &inner->base;
	outbox_log_scan_next(scan);
}

void
outbox_log_scan_open(OutboxLogScan *scan, int home, Oid index, const ScanKeyData *keys, int key_count, ScanDirection direction)
{
	scan->home = home;
	scan->direction = direction;
	outbox_log_scan_again(scan, keys, key_count);
}

bool
outbox_log_scan_copy(OutboxLogScan *scan, OutboxRowCopy *copy)
{
	SimTuple   *tuple = palloc(sizeof(SimTuple));

	sim_maybe_pass();
	memcpy((char *) tuple + offsetof(SimTuple, header), copy->data, copy->length);
	tuple->tuple.t_data = &tuple->header;
	*scan = (OutboxLogScan) {.home = copy->home, .tuple = &tuple->tuple};
	return true;
}

void
outbox_log_scan_next(OutboxLogScan *scan)
{
	const Row  *row = sim_next_row((SimScan *) scan->scan);

	scan->tuple = row == NULL ? NULL : &sim_log_tuple(row)->tuple;
}

void
outbox_log_scan_close(OutboxLogScan *scan)
{
}

int64
outbox_log_scan_int64(const OutboxLogScan *scan, HeapTuple tuple, int column, int64 if_null)
{
	const Row  *row = ((SimTuple *) tuple)->row;

	switch (column)
	{
		case LOG_POSITION:
			return row->position;
		case LOG_AGG_KEY:
			return outbox_log_key(row->hash, row->position);
		case LOG_FOLLOWS:
			return row->follows == 0 ? if_null : row->follows;
		case LOG_CREATED_AT:
			return row->created;
		default:
			sim_fail("the simulation has no column %d of the log", column);
	}
}

int64
outbox_log_scan_position(const OutboxLogScan *scan)
{
	return scan->tuple == NULL ? PG_INT64_MAX : outbox_log_scan_int64(scan, scan->tuple, LOG_POSITION, 0);
}

int
outbox_log_scan_priority(const OutboxLogScan *scan)
{
	return ((SimTuple *) scan->tuple)->row->priority;
}

/* ---------- src/log/held.c ---------- */

/* An event as the relay holds it; what the broker gets is its position. */
OutboxEvent *
outbox_log_scan_event(const OutboxLogScan *scan, HeapTuple tuple, const OutboxAddress *address, MemoryContext scratch)
{
	const Row  *row = ((SimTuple *) tuple)->row;
	OutboxEvent *event;
	SimMessage *message;

	if (row->flaw == FLAW_ROW)
		ereport(ERROR,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("position %lld can't be read", (long long) row->position)));
	event = sim_calloc(1, sizeof(OutboxEvent) + sizeof(SimMessage));
	if (event == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_OUT_OF_MEMORY),
				 errmsg("out of memory")));
	message = (SimMessage *) (event + 1);
	message->position = row->position;
	message->size = row->size;
	pg_snprintf(message->type, sizeof(message->type), "t%d", row->type);
	pg_snprintf(message->subject, sizeof(message->subject), "outbox.t%d.%llx.e", row->type, (unsigned long long) row->hash);
	event->event_id = "id";
	event->aggregate_type = message->type;
	event->event_type = "e";
	event->message.subject = message->subject;
	event->message.data = message;
	event->message.data_len = sizeof(SimMessage);
	event->home = scan->home;
	event->claim = -1;
	event->agg_hash = row->hash;
	event->schedule.position = row->position;
	event->due = row->not_before == 0 ? 0 : sim_self->image->clock_at(row->not_before);
	/* Half of them may wait with the stream. */
	event->message.schedule = row->not_before != 0 && row->position % 2 == 0 ? "@at" : NULL;
	event->schedule.not_before = event->message.schedule == NULL ? event->due : 0;
	event->schedule.bytes = row->size;
	sim_check_built(row);
	sim_weigh(event, row->size);
	return event;
}

bool
outbox_held_load_bridge(void)
{
	return false;
}

OutboxEvent *
outbox_held_broken(int home, int64 position, uint64 agg_hash, const char *why)
{
	OutboxEvent *event = sim_calloc(1, sizeof(OutboxEvent));

	if (event == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_OUT_OF_MEMORY),
				 errmsg("out of memory")));
	event->broken = "broken row";
	event->event_id = "of an unreadable row";
	event->home = home;
	event->claim = -1;
	event->agg_hash = agg_hash;
	event->schedule.position = position;
	event->schedule.bytes = sizeof(OutboxEvent);
	return event;
}

int
outbox_encode_stream_subjects(const char *template, char *out, size_t size)
{
	out[0] = '\0';
	return 0;
}

/* ---------- src/log/routes.c ---------- */

/* A run keeps its routes. */
OutboxRouteList
outbox_routes_load(MemoryContext context)
{
	static OutboxRoute routes[SIM_STREAMS - 1] = {{"t1", 2, "T1_0", "t1.0", "{}"}, {"t1", 2, "T1_1", "t1.1", "{}"}};

	return (OutboxRouteList) {routes, plan.routed};
}

bool
outbox_routes_have_changed(const OutboxRouteList *list)
{
	return false;
}

const OutboxRoute *
outbox_routes_of_row(const OutboxRouteList *list, const OutboxLogScan *scan, HeapTuple tuple)
{
	const Row  *row = ((SimTuple *) tuple)->row;

	return row->type == 0 ? NULL : &list->routes[(row->hash >> 8) % list->count];
}

/* ---------- src/enqueue/event_id.c ---------- */

void
outbox_event_id_make(const OutboxCatalog *catalog, TimestampTz created_at, int64 position, pg_uuid_t *id)
{
	memset(id, 0, sizeof(*id));
}

bool
outbox_event_id_may_be_reused(const OutboxCatalog *catalog)
{
	return false;
}

/* ---------- src/log/writer.c ---------- */

void
outbox_writer_open(OutboxWriter *writer, Oid relid)
{
	sim_maybe_pass();
	writer->relation = sim_relation(relid);
	(void) sim_pg_xact();
}

Datum
outbox_writer_compress(const OutboxWriter *writer, int column, Datum value)
{
	return value;
}

static void
insert_event(OutboxWriter *writer, const Datum *values, const bool *nulls)
{
	const Row  *given = (const Row *) DatumGetPointer(values[LOG_PAYLOAD - 1]);
	Row			row = *given;

	row.position = DatumGetInt64(values[LOG_POSITION - 1]);
	row.hash = outbox_log_hash(DatumGetInt64(values[LOG_AGG_KEY - 1]));
	row.follows = nulls[LOG_FOLLOWS - 1] ? 0 : DatumGetInt64(values[LOG_FOLLOWS - 1]);
	row.created = DatumGetTimestampTz(values[LOG_CREATED_AT - 1]);
	row.xact = sim_pg_xact();
	writer->written(writer->written_arg, &sim_log_tuple(sim_log_add(&row))->tuple);
	sim_trace("inserts position %lld, aggregate %llx, flaw %lld", row.position, row.hash & 0xFFFF, row.flaw);
}

static void
insert_ledger_row(const Datum *values, const bool *nulls)
{
	const void *bits = DatumGetPointer(values[LEDGER_BITS - 1]);
	Thing		row = {
		.xmin = sim_pg_xact(),
		.position = DatumGetInt64(values[LEDGER_BUCKET - 1]),
		.lo = DatumGetInt16(values[LEDGER_LO - 1]),
		.hi = DatumGetInt16(values[LEDGER_HI - 1]),
		.bits = nulls[LEDGER_BITS - 1] ? NULL : sim_keep(VARDATA_ANY(bits), VARSIZE_ANY_EXHDR(bits)),
	};

	(void) sim_table_add(&sim_ledger, row);
	sim_check_ledger(&row);
}

void
outbox_writer_insert(OutboxWriter *writer, const Datum *values, const bool *nulls, int count)
{
	sim_maybe_pass();
	if (writer->relation->rd_id < OID_LEDGER)
		insert_event(writer, values, nulls);
	else
		insert_ledger_row(values, nulls);
}

/* Rows are written at once. */
void
outbox_writer_flush(OutboxWriter *writer)
{
}

void
outbox_writer_close(OutboxWriter *writer)
{
}

/* ---------- src/relay/audit.c, src/relay/loss.c, src/log/position.c ---------- */

/* The protocol must hold without the audit: check.c fails a run whose watermark passes an event. */
bool
outbox_audit(OutboxRelay *relay, int64 now)
{
	relay->audit_at = PG_INT64_MAX;
	return false;
}

void
outbox_audit_plan(OutboxRelay *relay)
{
}

/* The simulated stream loses nothing. */
void
outbox_loss_load(OutboxRelay *relay, bool with_ledger)
{
}

void
outbox_loss_record(OutboxRelay *relay, bool with_sequences)
{
}

void
outbox_loss_save_marks(OutboxRelay *relay)
{
}

bool
broker_awaits_check(const Broker *broker)
{
	return false;
}

void
outbox_stream_checks_report(OutboxDatabase *database, int place, const char *const *unchecked, int count)
{
}

void
outbox_stream_checks_forget(OutboxDatabase *database, int place)
{
}

/* Nobody asks the simulation why a relay has ended. */
void
outbox_exit_error_keep(void)
{
}

void
outbox_exit_error_report(Oid dboid, bool has_failed)
{
}

bool
outbox_lock_waits_timed_out(void)
{
	return false;
}

/* The simulated database has no Citus. */
void
outbox_citus_before_write(void)
{
}

/* Nobody sets the sequence back. */
int64
outbox_position_survey(OutboxDatabase *database)
{
	return 0;
}

int64
outbox_position_check_origin(OutboxDatabase *database, Oid sequence, int64 above)
{
	return 0;
}

void
outbox_position_find_gap(OutboxDatabase *database)
{
}

int64
outbox_position_draw(OutboxDatabase *database, Oid sequence)
{
	int64 position = sim_sequence_next();

	if (position <= (int64) pg_atomic_read_u64(&database->max_assigned))
		sim_fail("a position is drawn that is not above max_assigned");
	pg_atomic_write_u64(&database->max_assigned, position);
	return position;
}

int64
outbox_position_draw_unshared(Oid sequence)
{
	sim_fail("a position is drawn without shared memory");
}

/* ---------- src/log/standing.c ---------- */

/* No copies are made, and nothing is updated. */
OutboxStanding
outbox_standing(char *reason)
{
	return OUTBOX_STANDING_GOOD;
}

const char *
outbox_standing_hint(OutboxStanding standing)
{
	return "";
}

void
outbox_standing_require(void)
{
}

bool
outbox_standing_is_armed(void)
{
	return true;
}

bool
outbox_standing_in_doubt(void)
{
	return false;
}

void
outbox_standing_renew(void)
{
}

/* ---------- src/log/version.c ---------- */

void
outbox_version_require(void)
{
}

/* ---------- src/runtime/invalid_settings.c ---------- */

/* The simulation has no configuration files. */
bool
outbox_config_forbids(OutboxWork work, char *reason)
{
	return false;
}

Size
outbox_config_shmem_size(void)
{
	return 0;
}

void
outbox_config_shmem_init(void *memory)
{
}

/* ---------- src/runtime/worker.c ---------- */

void
outbox_clock_record(OutboxDatabase *database)
{
}

void
outbox_worker_connect(Oid dboid, Oid role)
{
	BackgroundWorkerInitializeConnectionByOid(dboid, role, 0);
	SetConfigOption("synchronous_commit", "off", PGC_SUSET, PGC_S_OVERRIDE);
}

bool
outbox_worker_reload_is_due(void)
{
	return ConfigReloadPending;
}

void
outbox_worker_check(int code)
{
	CHECK_FOR_INTERRUPTS();
}

void
outbox_worker_skip_exit_handlers(int code)
{
}

/* No queue is simulated. */
void
outbox_queue_counts_at_end(XactEvent event)
{
}
