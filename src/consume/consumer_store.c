/*
 * consumer_store.c
 *	  A consumer's transactions and its own statements.
 *
 * The process is a session of the handler's role. Statements of our own run as
 * the superuser, call functions by their full names and see no search_path but
 * pg_catalog.
 */
#include "consume/consumer_store.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_type.h"
#include "executor/executor.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "replication/syncrep.h"
#include "storage/ipc.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/timestamp.h"

#include "consume/consumer_event.h"
#include "runtime/clock.h"
#include "runtime/lock_waits.h"
#include "runtime/worker.h"

/* A queue's worker stores up to this many messages in one transaction. Its row's batch_size is not used. */
#define FILL_SIZE 500

/* ------------------------------------------------------------ transactions */

/* That of the consumer whose transaction is open. */
static pg_atomic_uint64 *alive_at;

static void
leave_unless(bool is_here, const char *reason)
{
	if (is_here)
		return;
	ereport(LOG,
			(errmsg("outbox consumer exits: %s", reason)));
	proc_exit(0);
}

void
outbox_consumer_begin(const Consumer *consumer, bool locks)
{
	static SPIPlanPtr plan = NULL;
	Oid			types[2] = {INT4OID, INT4OID};
	Datum		values[2] = {Int32GetDatum(consumer->id), Int32GetDatum(consumer->revision)};

	alive_at = &consumer->self->alive_at;
	pg_atomic_write_u64(alive_at, 0);
	outbox_lock_waits_limit(true);
	leave_unless(outbox_transaction_begin_spi(consumer->sequence), "the extension was removed");
	if (!locks)
		return;
	outbox_consumer_run_own(&plan, "SELECT FROM outbox.subscription s WHERE s.id = $1 AND s.revision = $2 AND NOT s.paused FOR SHARE", 2, types, values);
	leave_unless(SPI_processed > 0, "its subscription was changed or removed");
}

static void
commit(void)
{
	outbox_transaction_commit(true);
	pg_atomic_write_u64(alive_at, outbox_clock_now());
	pgstat_report_activity(STATE_IDLE, NULL);
}

void
outbox_consumer_commit(void)
{
	SPI_finish();
	/* Deferred triggers are the handler's work. */
	outbox_lock_waits_limit(false);
	commit();
}

void
outbox_consumer_skip_flush(void)
{
	(void) set_config_option("synchronous_commit", "off", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_LOCAL, true, 0, false);
}

/*
 * A commit proves nothing, because a cancel or a shutdown just ends its wait for the standby. Here the worker ignores
 * a cancel, so only the end of the process cuts the wait short.
 */
void
outbox_consumer_await_durable(const Consumer *consumer, XLogRecPtr lsn)
{
	Assert(!IsTransactionState());
	/* The rows of a sidecar are only a cache. Its source answers once it has waited for its own standbys. */
	if (consumer->kind == OUTBOX_FILLS_SOURCE)
		return;
	pg_atomic_write_u64(alive_at, 0);
	XLogFlush(lsn);
	HOLD_INTERRUPTS();
	SyncRepWaitForLSN(lsn, false);
	RESUME_INTERRUPTS();
	outbox_worker_check(0);
	pg_atomic_write_u64(alive_at, outbox_clock_now());
}

/* The usual limit would end the worker. This one cancels only the commit. */
void
outbox_consumer_commit_notification(void)
{
	SPI_finish();
	outbox_lock_waits_limit(false);
	outbox_consumer_skip_flush();
	(void) set_config_option("lock_timeout", "1s", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_LOCAL, true, 0, false);
	outbox_lock_waits_allow_cancel(true);
	PG_TRY();
	{
		commit();
	}
	PG_FINALLY();
	{
		outbox_lock_waits_allow_cancel(false);
	}
	PG_END_TRY();
}

/* --------------------------------------------- statements of our own */

/* The plan is made at the first use and kept in *plan. The rows are in SPI_tuptable. */
void
outbox_consumer_run_own(SPIPlanPtr *plan, const char *query, int count, Oid *types, Datum *values)
{
	OutboxSavedRole saved;

	outbox_role_switch(BOOTSTRAP_SUPERUSERID, &saved);
	(void) set_config_option("search_path", "pg_catalog, pg_temp", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	(void) set_config_option("row_security", "off", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	if (*plan == NULL)
	{
		*plan = SPI_prepare(query, count, types);
		if (*plan == NULL || SPI_keepplan(*plan) != 0)
			elog(ERROR, "could not prepare \"%s\"", query);
	}
	if (SPI_execute_plan(*plan, values, NULL, false, 0) < 0)
		elog(ERROR, "could not run \"%s\"", query);
	outbox_role_restore(&saved);
}

void
outbox_consumer_run_alone(const Consumer *consumer, bool locks, SPIPlanPtr *plan, const char *query)
{
	MemoryContext context = CurrentMemoryContext;
	Oid type = INT4OID;
	Datum value = Int32GetDatum(consumer->id);

	outbox_consumer_begin(consumer, locks);
	outbox_consumer_run_own(plan, query, 1, &type, &value);
	outbox_consumer_commit();
	MemoryContextSwitchTo(context);
}

/* A copy in TopMemoryContext. */
static char *
text_column(int number)
{
	return MemoryContextStrdup(TopMemoryContext, outbox_spi_text(0, number));
}

/* Returns whether the inbox has the message under an id of release 1.0.0. Such entries are only read, so they expire. */
static bool
was_accepted_formerly(const Consumer *consumer, const BrokerReceived *received, const pg_uuid_t *event_id)
{
	static SPIPlanPtr plan = NULL;
	pg_uuid_t	ids[CONSUMER_FORMER_IDS];
	int			count = outbox_consumer_former_ids(consumer, received, ids);
	Oid			types[2] = {TEXTOID, UUIDOID};

	for (int i = 0; i < count; i++)
	{
		Datum		values[2] = {CStringGetTextDatum(consumer->inbox_name), UUIDPGetDatum(&ids[i])};

		if (memcmp(&ids[i], event_id, UUID_LEN) == 0)
			continue;
		outbox_consumer_run_own(&plan, "SELECT FROM outbox.inbox i WHERE i.consumer = $1 AND i.event_id = $2", 2, types, values);
		if (SPI_processed > 0)
			return true;
	}
	return false;
}

static Datum
event_id_of(const Handled *item)
{
	bool		isnull;

	return GetAttributeByNum(DatumGetHeapTupleHeader(item->value), 1, &isnull);
}

/* Runs a statement on the inbox's name and the event ids of the messages that are new. */
static void
run_on_inbox(SPIPlanPtr *plan, const char *query, const Consumer *consumer, const Handled *items, int count)
{
	ArrayBuildState *ids = initArrayResult(UUIDOID, CurrentMemoryContext, false);
	Oid			types[2] = {TEXTOID, UUIDARRAYOID};
	Datum		values[2] = {CStringGetTextDatum(consumer->inbox_name)};

	for (int i = 0; i < count; i++)
	{
		if (items[i].is_new)
			(void) accumArrayResult(ids, event_id_of(&items[i]), false, UUIDOID, CurrentMemoryContext);
	}
	values[1] = makeArrayResult(ids, CurrentMemoryContext);
	outbox_consumer_run_own(plan, query, 2, types, values);
}

void
outbox_consumer_accept(const Consumer *consumer, Handled *items, int count)
{
	static SPIPlanPtr plan = NULL;

	for (int i = 0; i < count; i++)
		items[i].is_new = !was_accepted_formerly(consumer, items[i].message->message, DatumGetUUIDP(event_id_of(&items[i])));
	run_on_inbox(&plan, "SELECT unnest(outbox.inbox_accept_many($1, $2))", consumer, items, count);
	for (int i = 0, row = 0; i < count; i++)
		items[i].is_new = items[i].is_new && DatumGetBool(outbox_spi_value(row++, 1));
}

void
outbox_consumer_unaccept(const Consumer *consumer, const Handled *items, int count)
{
	static SPIPlanPtr plan = NULL;

	run_on_inbox(&plan, "DELETE FROM outbox.inbox i WHERE i.consumer = $1 AND i.event_id = ANY ($2)", consumer, items, count);
}

/* Returns the sequences that were received and will not be done when the transaction commits. */
static Datum
open_sequences(const Consumer *consumer)
{
	const ConsumerAccount *account = &consumer->account;
	Datum	   *items = palloc(sizeof(Datum) * (consumer->queue.waiting + account->awaited_count + 1));
	int			count = 0;

	for (const QueuedMessage *at = consumer->queue.head; at != NULL; at = at->next)
	{
		if (!at->provisional)
			items[count++] = Int64GetDatum((int64) at->sequence);
	}
	for (int i = account->awaited_next; i < account->awaited_count; i++)
		items[count++] = Int64GetDatum((int64) account->awaited[i].sequence);
	return PointerGetDatum(construct_array(items, count, INT8OID, sizeof(int64), FLOAT8PASSBYVAL, TYPALIGN_DOUBLE));
}

void
outbox_consumer_record_position(const Consumer *consumer)
{
	static SPIPlanPtr plan = NULL;
	Oid			types[8] = {INT4OID, INT8OID, INT8OID, INT8OID, INT8OID, INT8ARRAYOID, INT8OID, INT8OID};
	Datum		values[8] = {Int32GetDatum(consumer->id), Int64GetDatum(consumer->stream_created_ns),
					   Int64GetDatum((int64) consumer_queue_assumed_floor(&consumer->queue)),
					   Int64GetDatum((int64) consumer->account.reached), Int64GetDatum((int64) consumer->account.delivery),
					   open_sequences(consumer), Int64GetDatum((int64) consumer->account.mark.sequence),
					   Int64GetDatum(consumer->account.mark.stored_ns)};

	outbox_consumer_run_own(&plan, "SELECT outbox.consumer_account($1, $2, $3, $4, $5, $6, $7, $8)", 8, types, values);
}

void
outbox_consumer_record_failure(const Consumer *consumer, const ConsumerTry *try)
{
	static SPIPlanPtr plan = NULL;
	Oid			types[5] = {INT4OID, INT8OID, BOOLOID, TEXTOID, TEXTOID};
	Datum		values[5] = {Int32GetDatum(consumer->id), Int64GetDatum((int64) try->first->sequence), BoolGetDatum(try->verdict.attempts > try->history.attempts),
					   CStringGetTextDatum(unpack_sql_state(try->code)), CStringGetTextDatum(try->text)};

	outbox_consumer_run_own(&plan, "SELECT outbox.consumer_failure($1, $2, $3, $4, $5)", 5, types, values);
}

/* ------------------------------------------------------------------- loading */

static void
load_account(Consumer *consumer)
{
	static SPIPlanPtr plan = NULL;
	ConsumerAccount *account = &consumer->account;
	Oid			type = INT4OID;
	Datum		value = Int32GetDatum(consumer->id);

	outbox_consumer_run_own(&plan, "SELECT o.sequence, least(greatest(f.attempts, 0), 2147483646),"
								   " (extract(epoch FROM now() - least(greatest(f.failed_at, to_timestamp(0)), now())) * 1000000)::bigint"
								   " FROM outbox.subscription_position p, unnest(p.open) o(sequence)"
								   " LEFT JOIN outbox.subscription_failure f ON f.subscription = $1 AND f.stream_sequence = o.sequence WHERE p.subscription = $1 ORDER BY 1",
							1, &type, &value);
	if (account->awaited != NULL)
		pfree(account->awaited);
	*account = (ConsumerAccount) {.awaited_count = (int) SPI_processed};
	account->awaited = MemoryContextAlloc(TopMemoryContext, (account->awaited_count + 1) * sizeof(ConsumerAwaited));
	for (int i = 0; i < account->awaited_count; i++)
		account->awaited[i] = (ConsumerAwaited) {
			.sequence = (uint64) DatumGetInt64(outbox_spi_value(i, 1)),
			.attempts = DatumGetInt32(outbox_spi_value(i, 2)),
			.failed_at = outbox_clock_now() - DatumGetInt64(outbox_spi_value(i, 3)),
		};
}

static void
read_subscription(Consumer *consumer)
{
	consumer->stream = text_column(1);
	consumer->durable = text_column(2);
	consumer->subject = text_column(3);
	consumer->subject = MemoryContextStrdup(TopMemoryContext, pg_server_to_any(consumer->subject, (int) strlen(consumer->subject), PG_UTF8));
	consumer->handler = text_column(4);
	consumer->name = text_column(5);
	consumer->inbox_name = text_column(12);
	consumer->queue_id = DatumGetInt32(outbox_spi_value(0, 15));
	consumer->skip_markers = DatumGetBool(outbox_spi_value(0, 13));
	consumer->ordered = DatumGetBool(outbox_spi_value(0, 6));
	consumer->policy.blocks = DatumGetBool(outbox_spi_value(0, 14));
	consumer->policy.max_attempts = DatumGetInt32(outbox_spi_value(0, 7));
	consumer->ack_wait_ms = DatumGetInt32(outbox_spi_value(0, 8));
	consumer->batch_size = consumer->kind == OUTBOX_CALLS_HANDLER ? DatumGetInt32(outbox_spi_value(0, 9)) : FILL_SIZE;
	consumer->batch_limit = consumer->batch_size;
	consumer->message_type = DatumGetObjectId(outbox_spi_value(0, 10));
}

ConsumerStage
outbox_consumer_stage(const char *name)
{
	if (name == NULL)
		return CONSUMER_STAGE_NONE;
	if (strcmp(name, "held") == 0)
		return CONSUMER_STAGE_HELD;
	return strcmp(name, "history") == 0 ? CONSUMER_STAGE_HISTORY : CONSUMER_STAGE_REBUILT;
}

/* Tells the client where to begin. A rewound subscription has no position, but it still has its mark of the stream. */
static void
load_position(const Consumer *consumer, BrokerConsumeConfig *config)
{
	static SPIPlanPtr plan = NULL;
	Oid type = INT4OID;
	Datum value = Int32GetDatum(consumer->id);

	outbox_consumer_run_own(&plan, "SELECT p.stream_created_ns, p.stream_sequence, p.reached, p.delivery, p.mark_sequence, p.mark_stored_ns,"
								   " p.rewound = 'whole', p.rewound_from FROM outbox.subscription_position p WHERE p.subscription = $1",
							1, &type, &value);
	if (SPI_processed == 0)
		return;
	config->stream_created_ns = DatumGetInt64(outbox_spi_value(0, 1));
	config->position = (uint64) DatumGetInt64(outbox_spi_value(0, 2));
	config->reached = (uint64) DatumGetInt64(outbox_spi_value(0, 3));
	config->delivery = (uint64) DatumGetInt64(outbox_spi_value(0, 4));
	config->mark.sequence = (uint64) DatumGetInt64(outbox_spi_value(0, 5));
	config->mark.stored_ns = DatumGetInt64(outbox_spi_value(0, 6));
	config->rewinds = !outbox_spi_is_null(0, 7);
	config->has_position = !config->rewinds;
	config->expects_all = DatumGetBool(outbox_spi_value(0, 7));
	config->rewound_from = outbox_spi_is_null(0, 8) ? UINT64_MAX : (uint64) DatumGetInt64(outbox_spi_value(0, 8));
}

void
outbox_consumer_load(Consumer *consumer, BrokerConsumeConfig *config)
{
	static SPIPlanPtr row_plan = NULL;
	Oid			types[2] = {INT4OID, INT4OID};
	Datum		values[2] = {Int32GetDatum(consumer->id), Int32GetDatum(consumer->revision)};

	/* A queue waits for the standbys, since any role may handle its messages. A handler's role may do without them, but not without the disk. */
	if (synchronous_commit == SYNCHRONOUS_COMMIT_OFF)
		SetConfigOption("synchronous_commit", consumer->kind == OUTBOX_FILLS_QUEUE ? "on" : "local", PGC_USERSET, PGC_S_SESSION);
	outbox_consumer_begin(consumer, false);
	outbox_consumer_run_own(&row_plan, "SELECT s.stream, s.durable, s.subject, coalesce(s.handler, ''), s.stream || '/' || s.durable, s.ordered, s.max_attempts,"
									   " (pg_catalog.extract('epoch', s.ack_wait) * 1000)::integer, s.batch_size, 'outbox.message'::pg_catalog.regtype::oid,"
									   " s.from_time, outbox.inbox_of(s), s.skip_markers, s.poison_policy = 'block',"
									   " coalesce(outbox.queue_of(ARRAY[s.id]), 0), outbox.rebuild_stage(s)"
									   " FROM outbox.subscription s WHERE s.id = $1 AND s.revision = $2 AND NOT s.paused",
							2, types, values);
	leave_unless(SPI_processed > 0, "its subscription has changed");
	config->start_new = !outbox_spi_is_null(0, 11);
	consumer->from_time = config->start_new ? DatumGetTimestampTz(outbox_spi_value(0, 11)) : DT_NOBEGIN;
	consumer->stage = outbox_consumer_stage(outbox_spi_text(0, 16));
	if (consumer->name == NULL)
		read_subscription(consumer);
	load_position(consumer, config);
	load_account(consumer);
	if (consumer->account.awaited_count > 0)
		config->awaited = consumer->account.awaited[consumer->account.awaited_count - 1].sequence;
	consumer->account.mark = config->mark;
	consumer->account.reached = Max(config->reached, config->position);
	outbox_consumer_commit();
	/* The connection acknowledges all up to this position. The process that committed it may not have waited for the standbys. */
	outbox_consumer_await_durable(consumer, GetFlushRecPtr(NULL));
	config->durable = consumer->durable;
	config->filter = consumer->subject;
	config->ack_wait_ms = consumer->ack_wait_ms;
}

/* Shows an error, "" for none. */
void
outbox_consumer_say(Consumer *self, const char *error)
{
	LWLockAcquire(&self->database->status_lock, LW_EXCLUSIVE);
	strlcpy(self->self->last_error, error, pg_mbcliplen(error, (int) strlen(error), sizeof(self->self->last_error) - 1) + 1);
	LWLockRelease(&self->database->status_lock);
}
