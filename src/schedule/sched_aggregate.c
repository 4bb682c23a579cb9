/*
 * sched_aggregate.c
 *	  One aggregate's record: its queue of events, what it deferred, and its
 *	  way between the states.
 *
 * Only creating a record takes memory, so every later transition succeeds.
 * The states and their order are drawn in schedule.c.
 */
#include "schedule/sched_private.h"

#include <stdlib.h>

/* ---------- records and their events ---------- */

Aggregate *
outbox_sched_aggregate_create(Schedule *schedule, uint64_t key)
{
	Aggregate *aggregate = calloc(1, sizeof(Aggregate));

	if (aggregate == NULL)
		return NULL;
	aggregate->key = key;
	aggregate->state = AGGREGATE_LOOSE;
	aggregate->deferred_from = INT64_MAX;
	aggregate->deferred_since = INT64_MAX;
	outbox_sched_table_insert(&schedule->table, aggregate);
	return aggregate;
}

void
outbox_sched_aggregate_append(Schedule *schedule, Aggregate *aggregate, SchedEvent *event)
{
	event->next = NULL;
	if (aggregate->tail != NULL)
		aggregate->tail->next = event;
	else
		aggregate->head = event;
	aggregate->tail = event;
	aggregate->held++;
	schedule->held++;
	schedule->event_bytes += event->bytes;
}

/* Frees an event that was unlinked from its queue. */
void
outbox_sched_aggregate_release(Schedule *schedule, Aggregate *aggregate, SchedEvent *event)
{
	aggregate->held--;
	schedule->held--;
	schedule->event_bytes -= event->bytes;
	schedule->retried -= event->retried;
	schedule->retried_bytes -= event->retried ? event->bytes : 0;
	free(event);
}

/* One more event is known by position only. */
static void
count_deferred(Schedule *schedule, Aggregate *aggregate, int64_t position, int64_t since, int priority)
{
	aggregate->deferred++;
	schedule->deferred++;
	schedule->scheduled += aggregate->state == AGGREGATE_SCHEDULED;
	if (position < aggregate->deferred_from)
	{
		aggregate->deferred_from = position;
		aggregate->deferred_since = since;
		aggregate->priority = (int8_t) priority;
		aggregate->failures = 0; /* they were another event's */
	}
	aggregate->is_single = false;
}

/* Frees the events of a queue, except those in flight, and counts them as deferred. */
void
outbox_sched_aggregate_forget(Schedule *schedule, Aggregate *aggregate)
{
	SchedEvent *event = aggregate->head;

	if (aggregate->state == AGGREGATE_IN_FLIGHT)
	{
		for (int i = 1; i < aggregate->sent; i++)
			event = event->next;
		aggregate->tail = event;
		event = event->next;
		aggregate->tail->next = NULL;
	}
	else
		aggregate->head = aggregate->tail = NULL;

	while (event != NULL)
	{
		SchedEvent *next = event->next;

		count_deferred(schedule, aggregate, event->position, event->since, event->priority);
		aggregate->is_single = aggregate->deferred == 1;
		outbox_sched_aggregate_release(schedule, aggregate, event);
		event = next;
	}
}

/* ---------- transitions ---------- */

/* Every change of state goes through here. An aggregate's first event must not change while it is in a heap. */
void
outbox_sched_aggregate_move(Schedule *schedule, Aggregate *aggregate, AggregateState state, int64_t key)
{
	bool is_later = state == AGGREGATE_SCHEDULED;

	if (aggregate->state < AGGREGATE_HEAPS)
		outbox_sched_heap_remove(&schedule->heaps[aggregate->state], aggregate);
	if (is_later != (aggregate->state == AGGREGATE_SCHEDULED))
	{
		schedule->scheduled += is_later ? aggregate->deferred : -aggregate->deferred;
		outbox_sched_table_remove(is_later ? &schedule->table : &schedule->later, aggregate);
		outbox_sched_table_insert(is_later ? &schedule->later : &schedule->table, aggregate);
	}
	aggregate->state = state;
	aggregate->heap_key = key;
	if (state < AGGREGATE_HEAPS)
		outbox_sched_heap_push(&schedule->heaps[state], aggregate);
}

/* An aggregate without events waits. until is not used for one that is stopped. */
void
outbox_sched_aggregate_start_wait(Schedule *schedule, Aggregate *aggregate, AggregateState state, int64_t until,
								  int32_t failures, int cause)
{
	int64_t key = state == AGGREGATE_STOPPED ? aggregate->deferred_since : until;

	SchedAssert(aggregate->held == 0 && aggregate->deferred > 0);
	if (state == AGGREGATE_SCHEDULED && (until == INT64_MAX || __builtin_add_overflow(until, schedule->distance, &key)))
		key = INT64_MAX;
	aggregate->failures = failures;
	aggregate->cause = (uint8_t) cause;
	outbox_sched_aggregate_move(schedule, aggregate, state, key);
}

/* An aggregate without events is to be read again when its rank has its turn. */
void
outbox_sched_aggregate_want_head(Schedule *schedule, Aggregate *aggregate)
{
	SchedAssert(aggregate->held == 0 && aggregate->deferred > 0);
	outbox_sched_aggregate_move(schedule, aggregate, AGGREGATE_EMPTY, outbox_schedule_rank(aggregate->deferred_since, aggregate->priority));
}

void
outbox_sched_aggregate_get_ready(Schedule *schedule, Aggregate *aggregate)
{
	const SchedEvent *head = aggregate->head;

	outbox_sched_aggregate_move(schedule, aggregate, head->retried ? AGGREGATE_RETRIED : AGGREGATE_READY,
								outbox_schedule_rank(head->since, head->priority));
}

/* The first event of a queue has no predecessor any more: it gets ready, or has to wait. */
static void
start_head(Schedule *schedule, Aggregate *aggregate, int64_t now)
{
	SchedEvent *head = aggregate->head;

	if (head->not_before != 0 && head->not_before <= now)
		head->since = outbox_sched_max(head->since, head->not_before);
	if (head->blocks || head->not_before > now)
	{
		SchedEvent waiting = *head;

		outbox_sched_aggregate_forget(schedule, aggregate);
		outbox_sched_aggregate_start_wait(schedule, aggregate, waiting.blocks ? AGGREGATE_STOPPED : AGGREGATE_SCHEDULED,
										  waiting.not_before, waiting.failures, CAUSE_EVENT);
		return;
	}
	outbox_sched_aggregate_get_ready(schedule, aggregate);
	outbox_sched_refill_check(schedule, aggregate);
}

/* Finds the next state of a loose aggregate. One of which nothing is known any more is freed. */
void
outbox_sched_aggregate_go_on(Schedule *schedule, Aggregate *aggregate, int64_t now)
{
	SchedAssert(aggregate->state == AGGREGATE_LOOSE);
	if (aggregate->head != NULL)
		start_head(schedule, aggregate, now);
	else if (aggregate->deferred > 0)
		outbox_sched_aggregate_want_head(schedule, aggregate);
	else
	{
		outbox_sched_table_remove(&schedule->table, aggregate);
		free(aggregate);
	}
}

/*
 * Defers one more event. Normally it is the aggregate's last. A redriven one
 * comes before others: those are forgotten, and a wait of theirs ends, so that
 * all can be read again in order.
 */
void
outbox_sched_aggregate_defer(Schedule *schedule, Aggregate *aggregate, int64_t position, int64_t since, int priority)
{
	if (aggregate->held > 0 ? position < aggregate->tail->position : position < aggregate->deferred_from)
	{
		if (aggregate->state != AGGREGATE_IN_FLIGHT)
			outbox_sched_aggregate_move(schedule, aggregate, AGGREGATE_LOOSE, 0);
		outbox_sched_aggregate_forget(schedule, aggregate);
	}
	count_deferred(schedule, aggregate, position, since, priority);
	if (aggregate->state == AGGREGATE_LOOSE)
		outbox_sched_aggregate_want_head(schedule, aggregate);
	else
		outbox_sched_refill_check(schedule, aggregate);
}
