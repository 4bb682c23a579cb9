/*
 * consumer_apply.c
 *	  The transactions of a consumer.
 *
 * Several messages go into one transaction. They are handled in groups, each in
 * one subtransaction with one statement for the inbox. Usually the whole batch is
 * one group. If the handler fails, the group is undone, the messages before the
 * failed one are handled again, and those after it go back to the queue. The failure
 * and the position are recorded in the same transaction. Acknowledgements follow the commit.
 *
 * When a transaction can't commit, nobody knows whose fault it is: its messages
 * get one each, and deferred constraints are checked before its end. When a
 * consumer has ended without a word, one of the messages that it had may have
 * killed it: those are handled one by one as well, and that an attempt begins is
 * recorded before it does, so that a message that kills the server every time is
 * parked in the end.
 */
#include "consume/consumer_store.h"

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "storage/proc.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/resowner.h"
#include "utils/timeout.h"

#include "consume/consumer_event.h"
#include "log/citus.h"
#include "runtime/clock.h"
#include "runtime/lock_waits.h"
#include "runtime/settings.h"
#include "runtime/test_points.h"

/* A transaction takes no more messages after this time. */
#define BATCH_US INT64CONST(250000)

/* A message that may soon succeed stays in memory, because it and its successors are handled faster there. */
#define FEW_ATTEMPTS 3

/* Messages that share a subtransaction. */
typedef struct MessageGroup
{
	Handled	   *items;
	int			count;
	int64		deadline;		/* after this time the group ends early */
	bool		checked;		/* deferred constraints are checked after each message */
	int			culprit;		/* the message that the handler has, or -1 */
} MessageGroup;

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
 * What isn't the message's own: conflicts with other transactions, a lack of
 * resources, a server that goes down or is read-only, a refused name. It uses up no attempt.
 */
static bool
is_own_failure(int code)
{
	return ERRCODE_TO_CATEGORY(code) != ERRCODE_TRANSACTION_ROLLBACK &&
		ERRCODE_TO_CATEGORY(code) != ERRCODE_INSUFFICIENT_RESOURCES && code != ERRCODE_LOCK_NOT_AVAILABLE &&
		code != ERRCODE_READ_ONLY_SQL_TRANSACTION && code != ERRCODE_ADMIN_SHUTDOWN && code != OUTBOX_ERRCODE_STAND_IN;
}

/* Whether the handler exists and its role may call it: else no message is to blame. */
static bool
handler_is_usable(const Consumer *consumer)
{
	static SPIPlanPtr plan = NULL;
	Oid			types[2] = {OIDOID, TEXTOID};
	Datum		values[2] = {ObjectIdGetDatum(GetUserId()), CStringGetTextDatum(consumer->handler)};

	outbox_consumer_run_own(&plan, "SELECT outbox.handler_is_usable($1, $2)", 2, types, values);
	return DatumGetBool(outbox_spi_value(0, 1));
}

/* The current error, taken over; context: where its text shall live. */
static OutboxConsumerFailure
take_error(MemoryContext context)
{
	OutboxConsumerFailure failure;
	ErrorData  *error;

	if (outbox_lock_waits_timed_out())
		PG_RE_THROW();
	MemoryContextSwitchTo(context);
	error = CopyErrorData();
	FlushErrorState();
	strlcpy(failure.code, unpack_sql_state(error->sqlerrcode), sizeof(failure.code));
	failure.text = pstrdup(error->message == NULL ? "" : error->message);
	if (error->detail != NULL)
		failure.text = psprintf("%s: %s", failure.text, error->detail);
	if (strlen(failure.text) > 1000)
		failure.text[pg_mbcliplen(failure.text, strlen(failure.text), 1000)] = '\0';
	failure.counted = is_own_failure(error->sqlerrcode);
	return failure;
}

/* ----------------------------------------------------------------- a group */

/*
 * Whether the transaction should take no more messages. More subtransactions than
 * PostgreSQL caches would slow all sessions, so half of the cache is left for the next call.
 */
static bool
is_full(int64 deadline)
{
	return MyProc->subxidStatus.count >= PGPROC_MAX_CACHED_SUBXIDS / 2 || outbox_clock_now() > deadline;
}

/* Calls the handler for each message that the inbox doesn't know. If the transaction fills up, the group is shortened. */
static void
run_group(const Consumer *consumer, MessageGroup *group)
{
	Handled	   *items = group->items;
	int			done = 0;

	outbox_citus_before_write();
	/* A parked message is in the inbox already. */
	if (items[0].message != NULL)
		outbox_consumer_accept(consumer, items, group->count);
	outbox_lock_waits_limit(false);
	pgstat_report_activity(STATE_RUNNING, consumer->handler);
	do
	{
		group->culprit = done;
		if (items[done].result == APPLIED)
			call_handler(consumer, items[done].value, group->checked);
	} while (++done < group->count && !is_full(group->deadline));
	group->culprit = -1;
	outbox_lock_waits_limit(true);
	if (done < group->count)
		outbox_consumer_unaccept(consumer, items + done, group->count - done);
	group->count = done;
}

/* Runs the group in a subtransaction. False: all of it is undone, and failure says why. */
static bool
try_group(const Consumer *consumer, MessageGroup *group, OutboxConsumerFailure *failure)
{
	MemoryContext context = CurrentMemoryContext;
	ResourceOwner owner = CurrentResourceOwner;
	volatile bool succeeded = false;

	group->culprit = -1;
	BeginInternalSubTransaction(NULL);
	MemoryContextSwitchTo(context);
	PG_TRY();
	{
		run_group(consumer, group);
		ReleaseCurrentSubTransaction();
		succeeded = true;
	}
	PG_CATCH();
	{
		disable_timeout(STATEMENT_TIMEOUT, false);
		*failure = take_error(context);
		RollbackAndReleaseCurrentSubTransaction();
		outbox_lock_waits_limit(true);
	}
	PG_END_TRY();
	MemoryContextSwitchTo(context);
	CurrentResourceOwner = owner;
	if (!succeeded && failure->counted && strncmp(failure->code, "42", 2) == 0)
		failure->counted = handler_is_usable(consumer);
	return succeeded;
}

/* Decides what becomes of a message that has failed, and records it. All earlier messages of its aggregate are done. */
static Outcome
fail(Consumer *consumer, Handled *item, bool counted_before, const OutboxConsumerFailure *failure)
{
	QueuedMessage *queued = item->message;
	int			attempts;

	queued->may_leave = false;
	item->counted = failure->counted && !counted_before;
	attempts = queued->attempts + (item->counted ? 1 : 0);
	if (failure->counted && attempts >= consumer->max_attempts)
		return outbox_consumer_set_aside(consumer, item, attempts, failure);
	outbox_consumer_record_failure(consumer, queued->sequence, item->counted, failure);
	return FAILED;
}

/* Handles the group up to its first failure. Returns how many messages have a result, which is at least one. */
static int
handle(Consumer *consumer, MessageGroup *group, bool counted_before)
{
	OutboxConsumerFailure failure = {0};
	int			failed = -1;

	while (group->count > 0 && !try_group(consumer, group, &failure))
	{
		/* If a statement of our own has failed, the first message is tried alone. */
		failed = group->count == 1 ? 0 : group->culprit;
		group->count = failed < 0 ? 1 : failed;
		/* The failure is recorded only after the messages before it, however long it took. */
		group->deadline = PG_INT64_MAX;
	}
	if (failed != group->count)
		return group->count;
	group->items[failed].result = fail(consumer, &group->items[failed], counted_before, &failure);
	return failed + 1;
}

/* Decides whether a message is for the handler, which APPLIED says. It may be asked more than once. */
static Outcome
screen(const Consumer *consumer, const Handled *item, bool held)
{
	const BrokerReceived *received = item->message->message;

	if (outbox_consumer_header(received, "Nats-Schedule") != NULL && outbox_consumer_header(received, "Nats-Schedule-Target") != NULL)
		return SKIPPED;
	if (consumer->skip_markers && outbox_consumer_header(received, "Nats-Marker-Reason") != NULL)
		return SKIPPED;
	return held ? HELD : APPLIED;
}

/*
 * Takes the next group from the queue and returns its size. A message that is not for the
 * handler is a group of its own. So is one that has failed before, as it is likely to fail again.
 */
static int
gather(Consumer *consumer, Handled *items, int max, int64 now)
{
	int64		next;
	int			count = 0;
	bool		alone = false;
	uint64		first_held = consumer->holds ? 0 : PG_UINT64_MAX;
	QueuedMessage *queued;

	while (!alone && count < max && (queued = consumer_queue_next(&consumer->queue, now, &next)) != NULL)
	{
		/* The messages come in rising order, so one statement usually answers for the whole group. */
		if (queued->sequence >= first_held)
			first_held = outbox_consumer_first_held(consumer, queued, max - count);
		items[count] = (Handled) {.message = queued, .value = outbox_consumer_message(consumer, queued)};
		items[count].result = screen(consumer, &items[count], queued->sequence == first_held || queued->not_before > now);
		alone = items[count].result != APPLIED || queued->attempts > 0 || queued->not_before != 0;
		if (!alone || count == 0)
			consumer_queue_assume_done(items[count++].message);
	}
	return count;
}

/* ----------------------------------------------------------------- a batch */

static int64
retry_delay(int failures)
{
	return Min((int64) outbox_retry_base_delay << Min(Max(failures - 1, 0), 20), (int64) outbox_retry_max_delay) * 1000;
}

/* After the commit: what memory makes of a message. */
static void
settle(Consumer *consumer, const Handled *item, int64 now)
{
	QueuedMessage *queued = item->message;
	pg_atomic_uint64 *const counters[] = {
		&consumer->self->applied, &consumer->self->duplicates, &consumer->self->failures, &consumer->self->parked};

	if (item->result <= PARKED)
		pg_atomic_fetch_add_u64(counters[item->result], 1);
	if (item->result == FAILED)
	{
		queued->attempts += item->counted ? 1 : 0;
		queued->not_before = now + retry_delay(Max(queued->attempts, 1));
		/* Moving is of no use if all later messages would follow, or if the failure is not the message's own. */
		queued->may_leave = queued->key != CONSUMER_QUEUE_ANY_AGGREGATE && queued->attempts > 0 &&
			(queued->attempts >= FEW_ATTEMPTS || queued->not_before > now + BATCH_US);
		return;
	}
	broker_consume_finish(consumer->connection, queued->message);
	consumer_queue_done(&consumer->queue, queued);
}

/* Handles up to max messages in one transaction; returns their number. */
static int
apply(Consumer *consumer, Handled *items, int max, bool counted_before, int64 now)
{
	/* Groups shrink when they end early, so that a slow or failing handler wastes little work. */
	static int	group_size = INT_MAX;
	static const OutboxConsumerFailure no_failure = {"", "", false};
	int			count = 0;
	int			taken;
	bool		full = false;

	outbox_consumer_leave_if_gone(outbox_consumer_begin(consumer) && outbox_consumer_lock(consumer));
	while (!full && (taken = gather(consumer, items + count, Min(group_size, max - count), now)) > 0)
	{
		MessageGroup group = {.items = items + count, .count = taken, .deadline = now + BATCH_US, .checked = max == 1};
		bool		held = group.items[0].result == HELD;
		int			done = group.items[0].result == APPLIED ? handle(consumer, &group, counted_before) : 1;

		if (held)
			group.items[0].result = outbox_consumer_set_aside(consumer, group.items, group.items[0].message->may_leave ? group.items[0].message->attempts : 0, &no_failure);
		for (int i = 0; i < taken; i++)
			group.items[i].message->provisional = i < done && group.items[i].result != FAILED;
		count += done;
		if (items[count - 1].result == FAILED)
			items[count - 1].message->not_before = now + 1;	/* not in this transaction again */
		full = is_full(now + BATCH_US);
		if (done < taken)
			group_size = done;
		else if (!full && group_size < max)
			group_size *= 2;
	}
	outbox_consumer_record_position(consumer);
	OUTBOX_TEST_POINT("consumer-applied");
	outbox_consumer_commit();
	return count;
}

/* The transaction has failed as a whole. */
static void
note_failed_transaction(Consumer *consumer, int max, QueuedMessage *first, const OutboxConsumerFailure *failure, int64 now)
{
	ereport(LOG,
			(errmsg("outbox consumer \"%s\" could not commit: %s", consumer->name, failure->text)));
	consumer_queue_forget_assumptions(&consumer->queue);
	if (max > 1)
	{
		consumer->singly = max;
		return;
	}
	/* If the failure can't be recorded either, the process ends, and this text remains. */
	outbox_consumer_say(consumer, psprintf("could not commit: SQLSTATE %s", failure->code));
	outbox_consumer_leave_if_gone(outbox_consumer_begin(consumer));
	outbox_consumer_record_failure(consumer, first->sequence, failure->counted, failure);
	outbox_consumer_commit();
	outbox_consumer_say(consumer, "");
	first->may_leave = false;
	first->attempts += failure->counted ? 1 : 0;
	first->not_before = now + retry_delay(Max(first->attempts, 1));
}

/* Before an attempt on which the process may end. False: it had enough of them, and is set aside. */
static bool
announce_attempt(Consumer *consumer, QueuedMessage *queued, int64 now)
{
	static const char text[] = "a process ended while it handled the message";
	OutboxConsumerFailure failure = {"57P02", (char *) text, true};
	Handled		item = {.message = queued};

	outbox_consumer_leave_if_gone(outbox_consumer_begin(consumer) && outbox_consumer_lock(consumer));
	if (queued->attempts < consumer->max_attempts)
	{
		outbox_consumer_record_failure(consumer, queued->sequence, true, &failure);
		ForceSyncCommit();
		outbox_consumer_commit();
		queued->attempts++;
		return true;
	}
	item.value = outbox_consumer_message(consumer, queued);
	item.result = outbox_consumer_set_aside(consumer, &item, queued->attempts, &failure);
	consumer_queue_assume_done(queued);
	outbox_consumer_record_position(consumer);
	outbox_consumer_commit();
	settle(consumer, &item, now);
	return false;
}

bool
outbox_consumer_apply(Consumer *consumer, volatile int64 now, int64 *next)
{
	QueuedMessage *first;
	MemoryContext context = CurrentMemoryContext;
	bool		careful;
	int			max;
	Handled	   *items;
	volatile int count = -1;
	OutboxConsumerFailure failure = {0};

	/* This also precedes a process's first message, and finds out whether aggregates are held. */
	if (now >= consumer->retry_at)
	{
		(void) outbox_consumer_retry_parked(consumer);
		now = outbox_clock_now();
	}
	/* If nothing can be handled or received, waiting messages move to the table. */
	if (!consumer->has_room || consumer_queue_next(&consumer->queue, now, next) == NULL)
		consumer->queue.crowded = consumer->full && consumer->has_room;
	first = consumer_queue_next(&consumer->queue, now, next);
	*next = Min(*next, consumer->retry_at);
	if (first == NULL)
		return false;
	careful = first->sequence <= consumer->careful_up_to;
	max = careful || consumer->singly > 0 ? 1 : consumer->batch_size;
	if (careful && first->not_before <= now && !announce_attempt(consumer, first, now))
		return true;
	items = MemoryContextAlloc(context, max * sizeof(Handled));
	PG_TRY();
	{
		count = apply(consumer, items, max, careful, now);
	}
	PG_CATCH();
	{
		failure = take_error(context);
		AbortCurrentTransaction();
	}
	PG_END_TRY();
	MemoryContextSwitchTo(context);
	if (count < 0)
	{
		/* A cancel was meant for the handler. Nothing would catch its error here, so it would end the process. */
		HOLD_CANCEL_INTERRUPTS();
		note_failed_transaction(consumer, max, first, &failure, now);
		QueryCancelPending = false;
		RESUME_CANCEL_INTERRUPTS();
	}
	for (int i = 0; i < count; i++)
		settle(consumer, &items[i], outbox_clock_now());
	if (max == 1 && consumer->singly > 0)
		consumer->singly--;
	return true;
}

/* --------------------------------------------------------- parked messages */

/* Handles a message of outbox.parked_message in a transaction of its own. Returns whether that succeeded. */
static bool
retry(const Consumer *consumer, int64 id)
{
	Handled		item = {.result = APPLIED};
	MessageGroup group = {.items = &item, .count = 1, .checked = true};
	OutboxConsumerFailure failure = {.text = ""};
	bool		succeeded = false;

	outbox_consumer_leave_if_gone(outbox_consumer_begin(consumer) && outbox_consumer_lock(consumer));
	if (outbox_consumer_read_retry(id, &item.value))
	{
		int64		parked;

		succeeded = try_group(consumer, &group, &failure);
		parked = outbox_consumer_record_retry(id, &failure);
		pg_atomic_fetch_add_u64(&consumer->self->parked, parked);
		pg_atomic_fetch_add_u64(succeeded ? &consumer->self->applied : &consumer->self->failures, parked == 0 ? 1 : 0);
	}
	outbox_consumer_commit();
	return succeeded;
}

/* Retries go on for as long as a batch may take, so that a busy aggregate catches up with its new messages. */
bool
outbox_consumer_retry_parked(Consumer *consumer)
{
	MemoryContext context = CurrentMemoryContext;
	int64		deadline = outbox_clock_now() + BATCH_US;
	int64		id;

	while (outbox_consumer_next_retry(consumer, &id) && retry(consumer, id) && outbox_clock_now() < deadline)
		CHECK_FOR_INTERRUPTS();
	MemoryContextSwitchTo(context);
	return consumer->retry_at <= outbox_clock_now();
}
