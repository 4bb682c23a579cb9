/*
 * sched_refill.c
 *	  Which aggregates' events are to be read again, and taking them in.
 *
 * Retries come first, since they have a share of their own. Then come the aggregates without a head, by rank.
 * Last are those whose queue runs low, so that their next head is not waited for.
 */
#include "schedule/sched_private.h"

#include <stdlib.h>

/* A read that has failed is tried again after this time. */
#define READ_AGAIN_US 10000

/* The aggregate without a head that is to be read now, or NULL. */
static Aggregate *
next_head(const Schedule *schedule, int64_t front, int64_t unread)
{
	Aggregate *best = schedule->heaps[AGGREGATE_EMPTY].root;

	if (outbox_sched_next_retry(schedule) <= schedule->now)
		return schedule->heaps[AGGREGATE_WAITING].root;
	if (best == NULL || best->heap_key > outbox_sched_min(unread, outbox_schedule_unloaded(schedule)))
		return NULL;
	return best->heap_key < front || schedule->heaps[AGGREGATE_READY].count < (int64_t) OUTBOX_READ_AHEAD * schedule->limits.window ? best : NULL;
}

static bool
may_top_up(const Schedule *schedule, int64_t front, int64_t unread)
{
	return schedule->low_count > 0 && unread >= front && outbox_schedule_has_spare_room(schedule);
}

bool
outbox_schedule_refill_is_due(const Schedule *schedule, int64_t unread)
{
	int64_t front = outbox_schedule_front(schedule);

	return outbox_schedule_has_room(schedule) && (next_head(schedule, front, unread) != NULL || may_top_up(schedule, front, unread));
}

bool
outbox_schedule_next_refill(Schedule *schedule, int64_t front, int64_t unread, ScheduleRefill *refill)
{
	Aggregate  *aggregate;

	/* The caller failed in the middle of the last one. */
	if (schedule->refilling != NULL)
		outbox_schedule_refill_end(schedule, false, 0, 0, schedule->now);

	if (!outbox_schedule_has_room(schedule))
		return false;
	aggregate = next_head(schedule, front, unread);
	if (aggregate == NULL && may_top_up(schedule, front, unread))
		aggregate = outbox_sched_pop_low(schedule);
	if (aggregate == NULL)
		return false;

	schedule->refilling = aggregate;
	schedule->refill_found = 0;
	schedule->refill_moved = false;
	schedule->refill_cut = false;
	schedule->refill_retries = aggregate->state == AGGREGATE_WAITING;
	if (aggregate->held == 0)
		outbox_sched_aggregate_move(schedule, aggregate, AGGREGATE_LOOSE, 0);
	refill->aggregate = aggregate->key;
	refill->from_position = aggregate->deferred_from;
	refill->max_events = aggregate->failures > 0 ? 1 : outbox_sched_queue_length(schedule) - aggregate->held;
	refill->is_single = aggregate->is_single;
	return true;
}

/* The refill has got to this event. */
static void
come_by(Schedule *schedule, int64_t position, bool counted)
{
	schedule->refill_found += counted;
	schedule->refill_moved = true;
	schedule->refill_position = position;
}

ScheduleAdd
outbox_schedule_refill_add(Schedule *schedule, SchedEvent *event)
{
	Aggregate  *aggregate = schedule->refilling;

	SchedAssert(aggregate != NULL && aggregate->key == event->aggregate);
	SchedAssert(event->position >= aggregate->deferred_from);
	SchedAssert(aggregate->tail == NULL || event->position > aggregate->tail->position);

	if (schedule->refill_cut || aggregate->held >= schedule->limits.max_queue)
	{
		schedule->refill_cut = true;
		free(event);
		return SCHEDULE_DEFERRED;
	}
	/*
	 * What is behind a scheduled event has been due only as long as that one. A forgotten head keeps its rank
	 * although the clock was set back, or it could be forgotten again without end.
	 */
	if (event->since < aggregate->deferred_since || event->position == aggregate->deferred_from)
		event->since = aggregate->deferred_since;
	outbox_sched_aggregate_append(schedule, aggregate, event);
	come_by(schedule, event->position, true);
	return SCHEDULE_QUEUED;
}

void
outbox_schedule_refill_skip(Schedule *schedule, int64_t position, bool known)
{
	if (!schedule->refill_cut)
		come_by(schedule, position, known);
}

/* Corrects what is known of the deferred events after a refill came by some of them. */
static void
settle_deferred(Schedule *schedule, Aggregate *aggregate, bool exhausted, int64_t since, int priority)
{
	int64_t		found = schedule->refill_found;

	if (exhausted)
	{
		found = aggregate->deferred;
		aggregate->deferred_from = INT64_MAX;
		aggregate->deferred_since = INT64_MAX;
	}
	else
	{
		/* The read may have seen events that were never counted; more follow in any case. */
		if (found >= aggregate->deferred)
			found = aggregate->deferred - 1;
		aggregate->deferred_from = schedule->refill_position + 1;
		aggregate->deferred_since = outbox_sched_max(aggregate->deferred_since, since);
		aggregate->priority = (int8_t) priority;
	}
	aggregate->deferred -= found;
	aggregate->failures = 0;
	aggregate->is_single = false;
	schedule->deferred -= found;
}

void
outbox_schedule_refill_end(Schedule *schedule, bool exhausted, int64_t since, int priority, int64_t now)
{
	Aggregate  *aggregate = schedule->refilling;
	SchedEvent *head = aggregate->head;

	schedule->refilling = NULL;

	/* A read that has failed must not hold up the other heads, nor be tried again at once. */
	if (!exhausted && !schedule->refill_moved)
	{
		if (aggregate->state == AGGREGATE_LOOSE)
			outbox_sched_aggregate_start_wait(schedule, aggregate, AGGREGATE_WAITING, now + READ_AGAIN_US, aggregate->failures, CAUSE_EVENT);
		return;
	}

	/* The head that failed, unless somebody settled it meanwhile: then the next counts from 0. */
	if (aggregate->state == AGGREGATE_LOOSE && head != NULL && head->position == aggregate->deferred_from)
	{
		head->failures = (int32_t) outbox_sched_max(head->failures, aggregate->failures);
		head->retried = schedule->refill_retries;
		schedule->retried += head->retried;
		schedule->retried_bytes += head->retried ? head->bytes : 0;
	}
	settle_deferred(schedule, aggregate, exhausted && !schedule->refill_cut, since, priority);
	if (aggregate->state == AGGREGATE_LOOSE)
		outbox_sched_aggregate_go_on(schedule, aggregate, now);
	else
		outbox_sched_refill_check(schedule, aggregate);
}
