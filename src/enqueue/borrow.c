/*
 * borrow.c
 *	  Locks aggregates for code that may turn out to make no event.
 *
 * Nothing is enqueued yet, so none of the limits of enqueueing applies.
 */
#include "postgres.h"

#include "access/twophase.h"

#include "enqueue/event.h"
#include "log/database.h"
#include "log/log.h"
#include "runtime/aggregate_lock.h"

static void
tell_aggregate(void *arg)
{
	const char *const *names = arg;

	errcontext("while waiting for a transaction that holds events of aggregate \"%s\" of type \"%s\"", names[1], names[0]);
}

static void
borrow(OutboxBorrowed *borrowed, const char *aggregate_type, const char *aggregate_id, uint64 key)
{
	const char *names[2] = {aggregate_type, aggregate_id};
	ErrorContextCallback callback = {error_context_stack, tell_aggregate, names};

	error_context_stack = &callback;
	if (outbox_aggregate_lock_borrow(key))
		borrowed->keys[borrowed->count++] = key;
	error_context_stack = callback.previous;
}

/* Locks two aggregates of one type, which may be the same. The caller owes outbox_give_back(), except after an error. */
OutboxBorrowed
outbox_borrow(const char *aggregate_type, const char *one_id, const char *other_id)
{
	OutboxBorrowed borrowed = {0};
	uint64 one = outbox_append_hash(aggregate_type, one_id);
	uint64 other = one_id == other_id ? one : outbox_append_hash(aggregate_type, other_id);

	/* After a restart, this restores the locks of prepared transactions. */
	if (max_prepared_xacts > 0)
		(void) outbox_database_attach(outbox_database_catalog(false));
	/* The order is that of an enqueue, so that the two don't deadlock. */
	borrow(&borrowed, aggregate_type, one < other ? one_id : other_id, Min(one, other));
	if (one != other)
		borrow(&borrowed, aggregate_type, one < other ? other_id : one_id, Max(one, other));
	return borrowed;
}

/* With keep, the aggregates stay locked until the transaction ends. */
void
outbox_give_back(const OutboxBorrowed *borrowed, bool keep)
{
	for (int i = borrowed->count - 1; i >= 0; i--)
		outbox_aggregate_lock_give_back(borrowed->keys[i], keep);
}
