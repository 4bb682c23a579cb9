/*
 * consumer_apply.c
 *	  The transactions of a consumer.
 *
 * A try is one transaction: a batch of new messages, or a single message from memory
 * or from outbox.parked_message. Any error, also one at the commit, undoes all of it.
 * consumer_verdict() tells what follows. A failed batch only has messages tried alone.
 * If a message fails alone, fail() records the verdict in another transaction.
 * Acknowledgements follow once the commit is durable.
 */
#include "consume/consumer_store.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "parser/parse_func.h"
#include "pgstat.h"
#include "storage/proc.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/plancache.h"
#include "utils/timeout.h"
#include "utils/varlena.h"

#include "consume/consumer_event.h"
#include "log/citus.h"
#include "log/log.h"
#include "runtime/clock.h"
#include "runtime/lock_waits.h"
#include "runtime/settings.h"
#include "runtime/test_points.h"
#include "wire/units.h"

/* A transaction takes no more messages after this time. */
#define BATCH_US INT64CONST(250000)

static const ErrorData death = {.sqlerrcode = ERRCODE_CRASH_SHUTDOWN, .message = "a process ended while it handled the message"};

/* ------------------------------------------------------------- the handler */

/* As the role whose session this is; its statement_timeout and lock_timeout count. */
static void
call_handler(const Consumer *consumer, Datum message, bool checked)
{
	static SPIPlanPtr plan = NULL;
	Oid			type = consumer->message_type;
	int			settings = NewGUCNestLevel();

	if (plan == NULL)
	{
		plan = SPI_prepare(psprintf("SELECT %s($1)", consumer->handler), 1, &type);
		if (plan == NULL || SPI_keepplan(plan) != 0)
			elog(ERROR, "could not prepare the call of handler \"%s\"", consumer->handler);
	}
	if (StatementTimeout > 0)
		enable_timeout_after(STATEMENT_TIMEOUT, StatementTimeout);
	if (SPI_execute_plan(plan, &message, NULL, false, 0) < 0)
		elog(ERROR, "could not call handler \"%s\"", consumer->handler);
	SPI_freetuptable(SPI_tuptable);
	if (get_timeout_active(STATEMENT_TIMEOUT))
		disable_timeout(STATEMENT_TIMEOUT, true);
	if (checked && SPI_execute("SET CONSTRAINTS ALL IMMEDIATE", false, 0) < 0)
		elog(ERROR, "could not check constraints");
	/* A timeout that has just fired must not hit the next message. */
	CHECK_FOR_INTERRUPTS();
	/* What the handler has set with SET ends with it. */
	AtEOXact_GUC(false, settings);
}

/*
 * Calls the handler for each message that the inbox doesn't know, until the transaction is full. More subtransactions
 * than PostgreSQL caches would slow all sessions, so half of the cache is left for the next call.
 */
static void
run_handler(const Consumer *consumer, ConsumerTry *try)
{
	int64 deadline = outbox_clock_now() + BATCH_US;
	Oid handler = LookupFuncName(textToQualifiedNameList(cstring_to_text(consumer->handler)), 1, &consumer->message_type, true);

	outbox_lock_waits_limit(false);
	pgstat_report_activity(STATE_RUNNING, consumer->handler);
	try->began = OidIsValid(handler) && DatumGetBool(DirectFunctionCall2(has_function_privilege_id, ObjectIdGetDatum(handler), CStringGetTextDatum("EXECUTE")));
	try->in_handler = true;
	do
	{
		if (try->items[try->done].is_new)
			call_handler(consumer, try->items[try->done].value, try->checked);
		try->tally.applied += try->items[try->done].is_new;
		try->tally.duplicates += !try->items[try->done].is_new;
	} while (++try->done < try->count && MyProc->subxidStatus.count < PGPROC_MAX_CACHED_SUBXIDS / 2 && outbox_clock_now() <= deadline);
	try->in_handler = false;
	outbox_lock_waits_limit(true);
}

/* ------------------------------------------------------------ a transaction */

void
outbox_consumer_acknowledge(Consumer *consumer, const ConsumerTally *tally)
{
	bool is_durable = false;

	pg_atomic_fetch_add_u64(&consumer->self->applied, tally->applied);
	pg_atomic_fetch_add_u64(&consumer->self->duplicates, tally->duplicates);
	pg_atomic_fetch_add_u64(&consumer->self->parked, tally->parked);
	for (QueuedMessage *at = consumer->queue.head, *next; at != NULL; at = next)
	{
		next = at->next;
		if (!at->provisional)
			continue;
		/* A transaction that finishes no message needs no flush. */
		if (!is_durable)
			outbox_consumer_await_durable(consumer, XactLastCommitEnd);
		is_durable = true;
		broker_consume_finish(consumer->connection, at->message);
		consumer_queue_done(&consumer->queue, at);
	}
}

/* Does the work in a transaction. Returns NULL, or the error that has undone it. */
static ErrorData *
transact(Consumer *consumer, ConsumerTry *try, void (*work)(Consumer *, ConsumerTry *))
{
	MemoryContext context = CurrentMemoryContext;
	ErrorData *volatile error = NULL;

	try->tally = (ConsumerTally) {0};
	PG_TRY();
	{
		outbox_consumer_begin(consumer, true);
		consumer->is_trying = true;
		outbox_lock_waits_allow_cancel(true);
		work(consumer, try);
		outbox_consumer_commit();
		outbox_lock_waits_allow_cancel(false);
	}
	PG_CATCH();
	{
		outbox_lock_waits_allow_cancel(false);
		if (outbox_lock_waits_timed_out())
			PG_RE_THROW();
		disable_timeout(STATEMENT_TIMEOUT, false);
		MemoryContextSwitchTo(context);
		error = CopyErrorData();
		FlushErrorState();
		AbortOutOfAnyTransaction();
		consumer_queue_forget_assumptions(&consumer->queue);
	}
	PG_END_TRY();
	MemoryContextSwitchTo(context);
	consumer->is_trying = false;
	if (error == NULL && !try->acknowledges_later)
		outbox_consumer_acknowledge(consumer, &try->tally);
	return error;
}

/*
 * The same for work that calls the handler. PL/pgSQL keeps its plan for a record's field after a migration has changed
 * that field's type. That is not the message's fault, so a type mismatch counts only if it recurs with new plans.
 */
static ErrorData *
try_handler(Consumer *consumer, ConsumerTry *try, void (*work)(Consumer *, ConsumerTry *))
{
	ConsumerTry untried = *try;
	ErrorData *error = transact(consumer, try, work);

	if (error == NULL || error->sqlerrcode != ERRCODE_DATATYPE_MISMATCH)
		return error;
	ResetPlanCache();
	*try = untried;
	return transact(consumer, try, work);
}

/* The same for work without the handler. If that cannot be done, the process ends. */
void
outbox_consumer_record(Consumer *consumer, ConsumerTry *try, void (*work)(Consumer *, ConsumerTry *))
{
	ErrorData *error;

	while ((error = transact(consumer, try, work)) != NULL)
	{
		/* A cancel was meant for the handler, and a conflict passes. */
		if (error->sqlerrcode == ERRCODE_QUERY_CANCELED || ERRCODE_TO_CATEGORY(error->sqlerrcode) == ERRCODE_TRANSACTION_ROLLBACK)
			continue;
		outbox_consumer_say(consumer, psprintf("could not commit: SQLSTATE %s", unpack_sql_state(error->sqlerrcode)));
		ReThrowError(error);
	}
}

/* ---------------------------------------------------------------- a failure */

/* Whether the error tells of the state of this server, or of one that the handler uses, and not of the message. */
static bool
is_temporary(int code)
{
	switch (ERRCODE_TO_CATEGORY(code))
	{
		case ERRCODE_CONNECTION_EXCEPTION:
		case ERRCODE_TRANSACTION_ROLLBACK:
		case ERRCODE_INSUFFICIENT_RESOURCES:
			return true;
		case ERRCODE_OPERATOR_INTERVENTION:
			/* A message can be the reason why its handler exceeds statement_timeout. */
			return code != ERRCODE_QUERY_CANCELED;
		default:
			return code == ERRCODE_LOCK_NOT_AVAILABLE || code == ERRCODE_IO_ERROR || code == ERRCODE_FDW_UNABLE_TO_ESTABLISH_CONNECTION;
	}
}

/* The cause of a failed try that ran alone. */
static ConsumerCause
cause_of(const ErrorData *error, const ConsumerTry *try)
{
	int code = error->sqlerrcode;

	if (error == &death)
		return CAUSE_DEATH;
	if (!try->began || code == ERRCODE_READ_ONLY_SQL_TRANSACTION || code == ERRCODE_DISK_FULL || code == OUTBOX_ERRCODE_STAND_IN)
		return CAUSE_SUBSCRIPTION;
	if (is_temporary(code))
		return CAUSE_CONFLICT;
	return CAUSE_MESSAGE;
}

static void
record_verdict(Consumer *consumer, ConsumerTry *try)
{
	/* Unless the message moves, a crash that loses this record only repeats a try. */
	if (try->verdict.place == try->history.place && !consumer->follows_death)
		outbox_consumer_skip_flush();
	if (try->verdict.place == PLACE_MEMORY)
		outbox_consumer_record_failure(consumer, try);
	else
		outbox_consumer_settle(consumer, try, try->first == NULL ? try->id : outbox_consumer_set_aside(consumer, try, try->first));
	if (try->first != NULL)
		outbox_consumer_record_position(consumer);
}

static ConsumerHistory
history_of(const QueuedMessage *queued)
{
	return (ConsumerHistory) {PLACE_MEMORY, queued->attempts, queued->delay, 0, queued->key == CONSUMER_QUEUE_ANY_AGGREGATE};
}

static void
keep_in_memory(QueuedMessage *queued, ConsumerVerdict verdict)
{
	queued->attempts = verdict.attempts;
	queued->delay = verdict.delay;
	queued->not_before = verdict.delay == 0 ? 0 : outbox_clock_now() + verdict.delay;
	queued->may_move = verdict.may_move;
	queued->alone = true;
}

static ConsumerVerdict
judge(Consumer *consumer, ConsumerCause cause, const ConsumerHistory *history)
{
	consumer->policy.base_delay = outbox_retry_base_delay * INT64CONST(1000);
	consumer->policy.max_delay = outbox_retry_max_delay * INT64CONST(1000);
	return consumer_verdict(cause, history, &consumer->policy);
}

/* Without its delay, a failing message would lose an attempt at each restart of the worker. */
void
outbox_consumer_restore_failure(Consumer *consumer, QueuedMessage *queued, ConsumerAwaited awaited)
{
	ConsumerHistory before = history_of(queued);

	Assert(awaited.attempts > 0);
	before.attempts = awaited.attempts - 1;
	keep_in_memory(queued, judge(consumer, CAUSE_MESSAGE, &before));
	queued->not_before = Max(awaited.failed_at + queued->delay, 0);
}

/* Every message that has failed alone comes here. All earlier messages of its aggregate are done. */
static void
fail(Consumer *consumer, ConsumerTry *try, const ErrorData *error)
{
	try->verdict = judge(consumer, cause_of(error, try), &try->history);
	try->code = error->sqlerrcode;
	try->text = pstrdup(error->message == NULL ? "" : error->message);
	if (error->detail != NULL)
		try->text = psprintf("%s: %s", try->text, error->detail);
	try->text[pg_mbcliplen(try->text, (int) strlen(try->text), 1000)] = '\0';
	outbox_consumer_record(consumer, try, record_verdict);
	pg_atomic_fetch_add_u64(&consumer->self->failures, Max(try->verdict.attempts - try->history.attempts, 1));
	if (try->first != NULL && try->verdict.place == PLACE_MEMORY)
		keep_in_memory(try->first, try->verdict);
}

/* ------------------------------------------------------- messages in memory */

/* Whether a repair has brought back an event from before the subscription's beginning. */
static bool
was_excluded(const Consumer *consumer, const BrokerReceived *received)
{
	const char *first = consumer->from_time == DT_NOBEGIN ? NULL : outbox_consumer_header(received, "x-replay-first-published");
	const char *batch;
	const char *id;
	int64_t unix_us;
	int rest_ns;

	if (first == NULL)
		return false;
	/* A handler may have passed a repair's headers on to a new event, but it cannot set the message's id. */
	batch = outbox_consumer_header(received, "x-replay-batch-id");
	id = outbox_consumer_header(received, "Nats-Msg-Id");
	return batch != NULL && id != NULL && strncmp(id, batch, strlen(batch)) == 0 &&
		outbox_read_time(first, &unix_us, &rest_ns) && unix_us < outbox_unix_us(consumer->from_time);
}

/* Neither a schedule that the stream delivers in its time nor a marker is an event. */
bool
outbox_consumer_skips(const Consumer *consumer, const BrokerReceived *received)
{
	return (outbox_consumer_header(received, "Nats-Schedule") != NULL && outbox_consumer_header(received, "Nats-Schedule-Target") != NULL) ||
		(consumer->skip_markers && outbox_consumer_header(received, "Nats-Marker-Reason") != NULL) || was_excluded(consumer, received);
}

/* Takes the next messages from the queue, and sets aside those that must follow another one into the table. */
static void
gather(Consumer *consumer, ConsumerTry *try)
{
	uint64 first_held = consumer->holds ? 0 : PG_UINT64_MAX;
	QueuedMessage *queued = try->first;
	int64 next;

	for (int left = queued->alone ? 1 : consumer->batch_limit; left > 0; left--)
	{
		/* The messages come in rising order, so one statement usually answers for the whole batch. */
		if (queued->sequence >= first_held)
			first_held = outbox_consumer_first_held(consumer, queued, left);
		/* If the batch ended early, this one would hold back messages that precede it. */
		if (queued->sequence == first_held && queued->key == CONSUMER_QUEUE_ANY_AGGREGATE && try->count > 0)
			return;
		consumer_queue_assume_done(queued);
		if (!outbox_consumer_skips(consumer, queued->message))
		{
			/* A message that may have ended a process is tried from the table, which counts such ends. */
			if (queued->sequence == first_held || outbox_consumer_suspects(consumer, queued->sequence))
				(void) outbox_consumer_set_aside(consumer, try, queued);
			else
				try->items[try->count++] = (Handled) {queued, outbox_consumer_message(consumer, queued)};
		}
		queued = consumer_queue_next(&consumer->queue, 0, &next);
		if (queued == NULL || queued->alone)
			return;
	}
}

static void
handle_batch(Consumer *consumer, ConsumerTry *try)
{
	outbox_citus_before_write();
	gather(consumer, try);
	if (try->count > 0)
	{
		outbox_consumer_accept(consumer, try->items, try->count);
		run_handler(consumer, try);
	}
	if (try->done < try->count)
		outbox_consumer_unaccept(consumer, try->items + try->done, try->count - try->done);
	for (int i = try->done; i < try->count; i++)
		try->items[i].message->provisional = false;
	outbox_consumer_record_position(consumer);
	OUTBOX_TEST_POINT("consumer-applied");
}

void
outbox_consumer_apply(Consumer *consumer, QueuedMessage *first)
{
	ConsumerTry try = {.first = first, .checked = first->alone || consumer->batch_size == 1, .items = palloc(consumer->batch_limit * sizeof(Handled))};
	ErrorData *error = try_handler(consumer, &try, handle_batch);

	/* Batches shrink when they end early, so that a slow or failing handler wastes little work. */
	if (try.done < try.count && try.count > 1)
		consumer->batch_limit = Max(try.done, 1);
	else if (error == NULL)
		consumer->batch_limit = Min(2 * consumer->batch_limit, consumer->batch_size);
	if (error == NULL)
		return;
	try.first = try.count > 0 ? try.items[0].message : first;
	try.history = history_of(try.first);
	if (try.checked || try.count == 0 || (try.in_handler && try.done == 0))
		fail(consumer, &try, error);
	else
	{
		/* Outside the handler, any message may be the cause. */
		for (int i = 0; i < try.count; i++)
		{
			try.history = history_of(try.items[i].message);
			if (!try.in_handler || i == try.done)
				keep_in_memory(try.items[i].message, consumer_verdict(CAUSE_UNKNOWN, &try.history, &consumer->policy));
		}
	}
}

/* ---------------------------------------------------- messages in the table */

static void
move_waiting(Consumer *consumer, ConsumerTry *try)
{
	for (QueuedMessage *at = try->first; at != NULL; at = at->next)
	{
		if (at->may_move)
			(void) outbox_consumer_set_aside(consumer, try, at);
	}
	outbox_consumer_record_position(consumer);
}

void
outbox_consumer_make_room(Consumer *consumer)
{
	ConsumerTry try = {.first = consumer->queue.head};

	while (try.first != NULL && !try.first->may_move)
		try.first = try.first->next;
	if (try.first != NULL)
		outbox_consumer_record(consumer, &try, move_waiting);
}

static void
handle_stored(Consumer *consumer, ConsumerTry *try)
{
	outbox_citus_before_write();
	if (!outbox_consumer_read_retry(try->id, &try->items[0].value))
		return;
	run_handler(consumer, try);
	outbox_consumer_settle(consumer, try, try->id);
}

/* Retries go on for as long as a batch may take, so that a busy aggregate catches up with its new messages. */
void
outbox_consumer_retry_parked(Consumer *consumer)
{
	int64 deadline = outbox_clock_now() + BATCH_US;
	const ErrorData *error = NULL;

	while (error == NULL && outbox_clock_now() < deadline)
	{
		Handled item = {.is_new = true};
		ConsumerTry try = {.items = &item, .count = 1, .checked = true};

		if (!outbox_consumer_next_retry(consumer, &try))
			return;
		error = consumer_verdict(CAUSE_DEATH, &try.history, &consumer->policy).place == PLACE_PARKED ? &death : try_handler(consumer, &try, handle_stored);
		LockReleaseSession(DEFAULT_LOCKMETHOD);
		if (error != NULL)
			fail(consumer, &try, error);
	}
}
