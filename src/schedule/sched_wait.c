/*
 * sched_wait.c
 *	  When waits end, and how long the due events have waited.
 *
 * Millions of aggregates may wait, so nothing that is called in each round may look at all of them.
 */
#include "schedule/sched_private.h"

/* So many aggregates are woken, and so many buckets are searched for the oldest event, in one call. */
#define STEP 16384

/* The time of the first scheduled aggregate; INT64_MAX if there is none. */
static int64_t
next_scheduled(const Schedule *schedule)
{
	const Aggregate *first = schedule->heaps[AGGREGATE_SCHEDULED].root;

	return first == NULL || first->heap_key == INT64_MAX ? INT64_MAX : first->heap_key - schedule->distance;
}

void
outbox_schedule_tick(Schedule *schedule, int64_t now, int64_t distance)
{
	schedule->now = now;
	schedule->distance = distance;
	for (int i = 0; i < STEP && next_scheduled(schedule) <= now; i++)
	{
		Aggregate *aggregate = schedule->heaps[AGGREGATE_SCHEDULED].root;

		aggregate->deferred_since = next_scheduled(schedule);
		outbox_sched_aggregate_want_head(schedule, aggregate);
	}
}

int64_t
outbox_schedule_unloaded(const Schedule *schedule)
{
	const Aggregate *first = schedule->heaps[AGGREGATE_EMPTY].root;
	int64_t rank = first == NULL ? INT64_MAX : first->heap_key;

	/* Any priority may be among those that are still to be woken. */
	if (next_scheduled(schedule) <= schedule->now)
		return outbox_sched_min(rank, outbox_schedule_rank(next_scheduled(schedule), OUTBOX_MAX_PRIORITY));
	return rank;
}

/* Retries get a quarter of the room, so that however many fail, the other events keep moving. */
int64_t
outbox_sched_next_retry(const Schedule *schedule)
{
	const Aggregate *first = schedule->heaps[AGGREGATE_WAITING].root;

	if (first == NULL || !outbox_schedule_has_room(schedule) || schedule->retried >= schedule->limits.window ||
		schedule->retried_bytes > schedule->limits.max_bytes / 4)
		return INT64_MAX;
	return first->heap_key;
}

int64_t
outbox_schedule_next_timer(const Schedule *schedule)
{
	return outbox_sched_min(next_scheduled(schedule), outbox_sched_next_retry(schedule));
}

/* Ends the waits in one heap that have one of these causes, as bits. */
static void
end_waits(Schedule *schedule, AggregateState state, uint64_t causes)
{
	Aggregate *aggregate = outbox_sched_heap_take_all(&schedule->heaps[state]);

	for (Aggregate *next; aggregate != NULL; aggregate = next)
	{
		bool ends = (causes >> aggregate->cause & 1) != 0;

		/* This time is past, and it puts the retries into the order of their ranks. */
		int64_t past = outbox_schedule_rank(aggregate->deferred_since, aggregate->priority - OUTBOX_MIN_PRIORITY);

		next = aggregate->sibling;
		aggregate->state = AGGREGATE_LOOSE;
		if (ends && state == AGGREGATE_STOPPED)
			outbox_sched_aggregate_want_head(schedule, aggregate);
		else
			outbox_sched_aggregate_move(schedule, aggregate, state, ends ? past : aggregate->heap_key);
	}
}

int64_t
outbox_schedule_retry_now(Schedule *schedule)
{
	end_waits(schedule, AGGREGATE_WAITING, UINT64_C(1) << CAUSE_BROKER);
	return schedule->heaps[AGGREGATE_WAITING].count;
}

void
outbox_schedule_resume(Schedule *schedule, uint64_t pauses)
{
	end_waits(schedule, AGGREGATE_STOPPED, pauses & ~(UINT64_C(1) << CAUSE_EVENT));
}

static void
note_age(Schedule *schedule, const Aggregate *aggregate, int64_t *oldest)
{
	int64_t since;

	if (aggregate == NULL)
		return;
	since = aggregate->head != NULL ? aggregate->head->since : aggregate->deferred_since;
	if (since < *oldest)
	{
		*oldest = since;
		schedule->oldest_key = aggregate->key;
	}
}

int64_t
outbox_schedule_oldest(Schedule *schedule)
{
	size_t buckets = (size_t) 1 << schedule->table.bits;
	int64_t oldest = INT64_MAX;

	note_age(schedule, outbox_sched_table_find(&schedule->table, schedule->oldest_key), &oldest);
	for (int state = 0; state < AGGREGATE_SCHEDULED; state++)
		note_age(schedule, schedule->heaps[state].root, &oldest);
	for (size_t i = 0; i < buckets && i < STEP; i++)
	{
		const Aggregate *aggregate = schedule->table.buckets[schedule->searched++ & (buckets - 1)];

		for (; aggregate != NULL; aggregate = aggregate->next_in_bucket)
			note_age(schedule, aggregate, &oldest);
	}
	return oldest;
}
