/*
 * schedule.c
 *	  Which event may be sent next.
 *
 * Owns every event from outbox_schedule_add() until it is done, and a record
 * of each aggregate that has any known event, in memory or deferred. Must not
 * know where events come from, how they are sent, or what time it is.
 * Everything here runs in one thread and takes no lock.
 *
 * An aggregate's record moves between these states and is freed when nothing
 * of the aggregate is known any more:
 *
 *			  add					 next
 *	  (none) -----> READY <---------------------> IN_FLIGHT
 *					^  |	 return, done with	   |	 |
 *		refill_end	|  |	 a successor held	   |	 | done, only deferred
 *					|  | not_before				   |	 | ones left
 *					|  v						   |	 v
 *				   EMPTY <----- (a wait) <---------+   EMPTY
 *					   wait over	retry, pause, hold
 *
 * The parts: sched_aggregate.c moves a record between the states,
 * sched_refill.c reads again what was deferred, sched_wait.c ends waits,
 * sched_room.c shares the room, sched_table.c finds records, sched_heap.c orders them.
 */
#include "schedule/sched_private.h"

#include <stdlib.h>

Schedule *
outbox_schedule_create(const ScheduleLimits *limits)
{
	Schedule   *schedule = calloc(1, sizeof(Schedule));

	if (schedule == NULL)
		return NULL;
	if (!outbox_sched_table_init(&schedule->table) || !outbox_sched_table_init(&schedule->later))
	{
		free(schedule->table.buckets);
		free(schedule);
		return NULL;
	}
	schedule->last_rank = INT64_MIN;
	outbox_schedule_set_limits(schedule, limits);
	return schedule;
}

/* A shorter max_queue forgets nothing: what is held too much is sent off first. */
void
outbox_schedule_set_limits(Schedule *schedule, const ScheduleLimits *limits)
{
	schedule->limits = *limits;
	if (schedule->limits.max_queue < 1)
		schedule->limits.max_queue = 1;
}

static void
free_all(AggregateTable *table)
{
	for (size_t i = 0; i < (size_t) 1 << table->bits; i++)
	{
		Aggregate  *aggregate = table->buckets[i];

		while (aggregate != NULL)
		{
			Aggregate  *next = aggregate->next_in_bucket;

			while (aggregate->head != NULL)
			{
				SchedEvent *event = aggregate->head;

				aggregate->head = event->next;
				free(event);
			}
			free(aggregate);
			aggregate = next;
		}
	}
	free(table->buckets);
}

void
outbox_schedule_destroy(Schedule *schedule)
{
	if (schedule == NULL)
		return;
	free_all(&schedule->table);
	free_all(&schedule->later);
	free(schedule);
}

/* ---------- events come in ---------- */

bool
outbox_schedule_would_defer(const Schedule *schedule, uint64_t aggregate_key)
{
	const Aggregate *aggregate = outbox_sched_find(schedule, aggregate_key);

	return aggregate != NULL && outbox_sched_must_defer(schedule, aggregate);
}

bool
outbox_schedule_defer(Schedule *schedule, uint64_t aggregate_key, int64_t position, int64_t since, int priority)
{
	Aggregate  *aggregate = outbox_sched_find(schedule, aggregate_key);

	if (aggregate == NULL)
		aggregate = outbox_sched_aggregate_create(schedule, aggregate_key);
	if (aggregate == NULL)
		return false;
	outbox_sched_aggregate_defer(schedule, aggregate, position, since, priority);
	return true;
}

ScheduleAdd
outbox_schedule_add(Schedule *schedule, SchedEvent *event, int64_t now)
{
	Aggregate  *aggregate = outbox_sched_find(schedule, event->aggregate);

	if (aggregate == NULL)
	{
		aggregate = outbox_sched_aggregate_create(schedule, event->aggregate);
		if (aggregate == NULL)
			return SCHEDULE_NO_MEMORY;
		outbox_sched_aggregate_append(schedule, aggregate, event);
		outbox_sched_aggregate_go_on(schedule, aggregate, now);
		return aggregate->state == AGGREGATE_READY ? SCHEDULE_QUEUED : SCHEDULE_DEFERRED;
	}
	if (outbox_sched_must_defer(schedule, aggregate) || event->position < aggregate->tail->position)
	{
		outbox_sched_aggregate_defer(schedule, aggregate, event->position, event->since, event->priority);
		free(event);
		return SCHEDULE_DEFERRED;
	}
	outbox_sched_aggregate_append(schedule, aggregate, event);
	return SCHEDULE_QUEUED;
}

bool
outbox_schedule_wait(Schedule *schedule, uint64_t aggregate_key, int64_t position, int64_t since,
					 int priority, int64_t retry_at, int32_t failures)
{
	Aggregate  *aggregate = outbox_sched_find(schedule, aggregate_key);
	int64_t		first;			/* lowest position known so far */

	if (aggregate == NULL)
		aggregate = outbox_sched_aggregate_create(schedule, aggregate_key);
	if (aggregate == NULL)
		return false;

	first = aggregate->deferred_from;
	if (aggregate->head != NULL && aggregate->head->position < first)
		first = aggregate->head->position;
	outbox_sched_aggregate_defer(schedule, aggregate, position, since, priority);

	/* Only a head waits. Behind another event, or one in flight, this one's turn comes when it is read again. */
	if (position < first && aggregate->state == AGGREGATE_EMPTY)
		outbox_sched_aggregate_start_wait(schedule, aggregate, retry_at == INT64_MAX ? AGGREGATE_STOPPED : AGGREGATE_WAITING,
										  retry_at, failures, CAUSE_EVENT);
	return true;
}

/* ---------- events go out ---------- */

/* The best ready head, unless a better one is still to be read. Then worse ones are forgotten until there is room for it. */
static Aggregate *
best_ready(Schedule *schedule, int64_t unread)
{
	const Heap *ready = &schedule->heaps[AGGREGATE_READY];

	if (ready->root == NULL || ready->root->heap_key <= outbox_sched_min(unread, outbox_schedule_unloaded(schedule)))
		return ready->root;
	while (ready->root != NULL && !outbox_schedule_has_room(schedule))
		outbox_schedule_reread(schedule, ready->root->key);
	return NULL;
}

SchedEvent *
outbox_schedule_next(Schedule *schedule, int64_t unread)
{
	Aggregate *aggregate = best_ready(schedule, unread);
	Aggregate *retried = schedule->heaps[AGGREGATE_RETRIED].root;

	/* Retries get every other turn. By their age they would go first again and again. */
	schedule->gave_retry = retried != NULL && (aggregate == NULL || !schedule->gave_retry);
	if (schedule->gave_retry)
		aggregate = retried;
	else if (aggregate != NULL)
		schedule->last_rank = aggregate->heap_key;
	else
		return NULL;
	outbox_sched_aggregate_move(schedule, aggregate, AGGREGATE_IN_FLIGHT, 0);
	aggregate->sent = 1;
	schedule->in_flight++;
	return aggregate->head;
}

int64_t
outbox_schedule_front(const Schedule *schedule)
{
	const Aggregate *first = schedule->heaps[AGGREGATE_READY].root;

	return first != NULL ? first->heap_key : schedule->last_rank;
}

int
outbox_schedule_held(const Schedule *schedule, const SchedEvent *event)
{
	return outbox_sched_table_find(&schedule->table, event->aggregate)->held;
}

SchedEvent *
outbox_schedule_behind(const SchedEvent *event)
{
	return event->next;
}

/* Finds the aggregate of an event in flight. */
static Aggregate *
aggregate_in_flight(const Schedule *schedule, const SchedEvent *event)
{
	Aggregate  *aggregate = outbox_sched_table_find(&schedule->table, event->aggregate);

	SchedAssert(aggregate != NULL);
	SchedAssert(aggregate->state == AGGREGATE_IN_FLIGHT && aggregate->head == event);
	return aggregate;
}

void
outbox_schedule_take_run(Schedule *schedule, SchedEvent *first, int count)
{
	Aggregate  *aggregate = aggregate_in_flight(schedule, first);

	SchedAssert(aggregate->sent == 1 && count >= 1 && count <= aggregate->held);
	aggregate->sent = (uint16_t) count;
	schedule->in_flight += count - 1;
	outbox_sched_refill_check(schedule, aggregate);
}

void
outbox_schedule_return(Schedule *schedule, SchedEvent *event)
{
	Aggregate  *aggregate = aggregate_in_flight(schedule, event);

	schedule->in_flight -= aggregate->sent;
	if (aggregate->deferred_from < aggregate->tail->position)
	{
		/* One came in meanwhile that goes before some of these, or before all. */
		outbox_sched_aggregate_move(schedule, aggregate, AGGREGATE_LOOSE, 0);
		outbox_sched_aggregate_forget(schedule, aggregate);
		outbox_sched_aggregate_want_head(schedule, aggregate);
	}
	else
		outbox_sched_aggregate_get_ready(schedule, aggregate);
}

void
outbox_schedule_done(Schedule *schedule, SchedEvent *event, int64_t now)
{
	Aggregate  *aggregate = aggregate_in_flight(schedule, event);

	schedule->in_flight--;
	aggregate->head = event->next;
	if (aggregate->head == NULL)
		aggregate->tail = NULL;
	else
		aggregate->head->since = outbox_sched_max(aggregate->head->since, event->since);
	outbox_sched_aggregate_release(schedule, aggregate, event);

	if (--aggregate->sent > 0)
	{
		/* The rest of a run. */
		outbox_sched_refill_check(schedule, aggregate);
		return;
	}
	outbox_sched_aggregate_move(schedule, aggregate, AGGREGATE_LOOSE, 0);
	outbox_sched_aggregate_go_on(schedule, aggregate, now);
}

/* Takes what is in flight back, and its aggregate waits, unless something came in before it meanwhile. */
static void
put_off(Schedule *schedule, SchedEvent *event, AggregateState state, int64_t until, int32_t failures, int cause)
{
	Aggregate  *aggregate = aggregate_in_flight(schedule, event);
	bool		still_head = event->position < aggregate->deferred_from;

	schedule->in_flight -= aggregate->sent;
	outbox_sched_aggregate_move(schedule, aggregate, AGGREGATE_LOOSE, 0);
	outbox_sched_aggregate_forget(schedule, aggregate);

	/* What came in before it while it was in flight needn't wait with it. */
	if (still_head)
		outbox_sched_aggregate_start_wait(schedule, aggregate, state, until, failures, cause);
	else
		outbox_sched_aggregate_want_head(schedule, aggregate);
}

void
outbox_schedule_retry(Schedule *schedule, SchedEvent *event, int64_t retry_at, int32_t failures)
{
	put_off(schedule, event, AGGREGATE_WAITING, retry_at, failures, CAUSE_BROKER);
}

void
outbox_schedule_postpone(Schedule *schedule, SchedEvent *event, int64_t retry_at, int32_t failures)
{
	put_off(schedule, event, AGGREGATE_WAITING, retry_at, failures, CAUSE_EVENT);
}

void
outbox_schedule_hold(Schedule *schedule, SchedEvent *event)
{
	put_off(schedule, event, AGGREGATE_STOPPED, 0, 0, CAUSE_EVENT);
}

void
outbox_schedule_delay(Schedule *schedule, SchedEvent *event, int64_t until)
{
	put_off(schedule, event, AGGREGATE_SCHEDULED, until, event->failures, CAUSE_EVENT);
}

void
outbox_schedule_pause(Schedule *schedule, SchedEvent *event, int pause)
{
	put_off(schedule, event, AGGREGATE_STOPPED, 0, event->failures, pause);
}

void
outbox_schedule_reread(Schedule *schedule, uint64_t aggregate_key)
{
	Aggregate  *aggregate = outbox_sched_find(schedule, aggregate_key);

	if (aggregate == NULL)
		return;
	/* If a scheduled head was discarded, its successor is due only from now on. */
	if (aggregate->state == AGGREGATE_SCHEDULED)
		aggregate->deferred_since = schedule->now;
	if (aggregate->state != AGGREGATE_IN_FLIGHT)
		outbox_sched_aggregate_move(schedule, aggregate, AGGREGATE_LOOSE, 0);
	outbox_sched_aggregate_forget(schedule, aggregate);
	if (aggregate->state == AGGREGATE_LOOSE)
		outbox_sched_aggregate_want_head(schedule, aggregate);
	else
		outbox_sched_refill_check(schedule, aggregate);
}

/* ---------- for reports ---------- */

void
outbox_schedule_get_counts(const Schedule *schedule, ScheduleCounts *counts)
{
	counts->held = schedule->held;
	counts->in_flight = schedule->in_flight;
	counts->deferred = schedule->deferred;
	counts->aggregates = outbox_sched_count(schedule);
	counts->waiting = outbox_sched_waiting(schedule);
	counts->unloaded = counts->waiting + schedule->heaps[AGGREGATE_EMPTY].count;
	counts->scheduled = schedule->scheduled;
	counts->bytes = outbox_sched_all_bytes(schedule);
}

/* ---------- back-off ---------- */

int64_t
outbox_schedule_backoff(int32_t failures, int64_t base, int64_t max, double jitter)
{
	int			doublings = failures > 1 ? failures - 1 : 0;
	int64_t		delay;

	if (base < 1)
		base = 1;
	if (max < 1)
		max = 1;
	if (!(jitter > 0))			/* also a NaN */
		jitter = 0;
	else if (jitter > 1)
		jitter = 1;

	/* Compared by shifting max down: shifting base up might overflow. */
	if (doublings >= 63 || base > (max >> doublings))
		delay = max;
	else
		delay = base << doublings;
	delay -= (int64_t) ((double) delay * 0.25 * jitter);
	return delay < 1 ? 1 : delay;
}
