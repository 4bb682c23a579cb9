/*
 * sched_room.c
 *	  How the aggregates share the room, and which queues run low.
 */
#include "schedule/sched_private.h"

/* Fewer events are not worth a search of the index. */
#define MIN_REFILL 8

/* How long a refill makes a queue. The aggregates share the room, or a few of them would leave none for the other heads. */
int
outbox_sched_queue_length(const Schedule *schedule)
{
	int64_t active = outbox_sched_count(schedule) - outbox_sched_waiting(schedule);
	int64_t share = INT64_C(2) * OUTBOX_READ_AHEAD * schedule->limits.window / outbox_sched_max(active, 1);

	return (int) outbox_sched_min(outbox_sched_max(share, MIN_REFILL), schedule->limits.max_queue);
}

/*
 * Of a run in flight one event counts: what follows it should be held when its
 * ack comes, but not be read in driblets while the run fills the queue.
 */
static bool
runs_low(const Schedule *schedule, const Aggregate *aggregate)
{
	int sent = aggregate->state == AGGREGATE_IN_FLIGHT ? aggregate->sent : 1;
	int length;

	/* If the head fails again, all that was read behind it is forgotten again. */
	if (aggregate->deferred == 0 || aggregate->held == 0 || aggregate->head->failures > 0)
		return false;

	/* A read from an earlier position would bring the events in flight once more. */
	if (aggregate->deferred_from <= aggregate->tail->position)
		return false;
	length = outbox_sched_queue_length(schedule);
	return aggregate->held - (sent - 1) <= length / 4 && aggregate->held <= length - outbox_sched_max(length / 4, 1);
}

/* Called after each change that may have made a queue run low. */
void
outbox_sched_refill_check(Schedule *schedule, Aggregate *aggregate)
{
	if (aggregate->is_low || schedule->low_count == LOW_QUEUES || !runs_low(schedule, aggregate))
		return;
	aggregate->is_low = true;
	schedule->low[(schedule->low_first + schedule->low_count++) % LOW_QUEUES] = aggregate->key;
}

/* The next aggregate whose queue is low, or NULL. */
Aggregate *
outbox_sched_pop_low(Schedule *schedule)
{
	while (schedule->low_count > 0)
	{
		Aggregate *aggregate = outbox_sched_find(schedule, schedule->low[schedule->low_first++ % LOW_QUEUES]);

		schedule->low_count--;
		if (aggregate == NULL)
			continue;
		aggregate->is_low = false;
		if (runs_low(schedule, aggregate))
			return aggregate;
	}
	return NULL;
}

bool
outbox_schedule_has_room(const Schedule *schedule)
{
	return schedule->held == 0 || outbox_sched_all_bytes(schedule) < schedule->limits.max_bytes;
}

bool
outbox_schedule_has_spare_room(const Schedule *schedule)
{
	return outbox_sched_all_bytes(schedule) < schedule->limits.max_bytes / 2;
}
