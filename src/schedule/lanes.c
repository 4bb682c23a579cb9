/*
 * lanes.c
 *	  The rows of one stream that a relay has passed over, see lanes.h.
 */
#include "schedule/lanes.h"

#include <stdlib.h>

/* An entry of Lanes.priorities is 0, the code of one priority, or this. */
#define SEVERAL UINT8_MAX

static uint8_t
code_of(int priority)
{
	return (uint8_t) (priority - OUTBOX_MIN_PRIORITY + 1);
}

/* The hashes of one relay may share their lowest bits, which are its slots. */
static uint8_t *
entry_of(const Lanes *lanes, uint64_t aggregate)
{
	return &lanes->priorities[(aggregate >> 6) % lanes->size];
}

Lane *
outbox_lanes_find(Lanes *lanes, int priority)
{
	for (int i = 0; i < lanes->count; i++)
	{
		if (lanes->lanes[i].priority == priority)
			return &lanes->lanes[i];
	}
	return NULL;
}

void
outbox_lanes_add(Lanes *lanes, int priority, int64_t position, int64_t since, uint64_t aggregate, size_t max_bytes)
{
	Lane *lane = outbox_lanes_find(lanes, priority);

	if (lanes->count == 0)
	{
		lanes->size = max_bytes + 1;
		lanes->priorities = calloc(lanes->size, 1);
	}
	if (lane == NULL)
		lanes->lanes[lanes->count++] = (Lane) {priority, position, since};
	else if (position < lane->from)
		*lane = (Lane) {priority, position, since < lane->since ? since : lane->since};
	if (lanes->priorities != NULL)
	{
		uint8_t *entry = entry_of(lanes, aggregate);

		*entry = *entry == 0 || *entry == code_of(priority) ? code_of(priority) : SEVERAL;
	}
}

void
outbox_lanes_remove(Lanes *lanes, Lane *lane)
{
	*lane = lanes->lanes[--lanes->count];
	if (lanes->count == 0)
		outbox_lanes_clear(lanes);
}

void
outbox_lanes_clear(Lanes *lanes)
{
	free(lanes->priorities);
	lanes->priorities = NULL;
	lanes->count = 0;
}

const Lane *
outbox_lanes_best(const Lanes *lanes)
{
	const Lane *best = NULL;

	for (const Lane *lane = lanes->lanes; lane < lanes->lanes + lanes->count; lane++)
	{
		if (best == NULL || outbox_schedule_rank(lane->since, lane->priority) < outbox_schedule_rank(best->since, best->priority))
			best = lane;
	}
	return best;
}

Lane
outbox_lanes_first(const Lanes *lanes)
{
	Lane first = {0, INT64_MAX, INT64_MAX};

	for (const Lane *lane = lanes->lanes; lane < lanes->lanes + lanes->count; lane++)
	{
		first.from = lane->from < first.from ? lane->from : first.from;
		first.since = lane->since < first.since ? lane->since : first.since;
	}
	return first;
}

bool
outbox_lanes_may_cross(const Lanes *lanes, int priority, uint64_t aggregate)
{
	if (lanes->count == 0 || (lanes->count == 1 && lanes->lanes[0].priority == priority))
		return false;
	return lanes->priorities == NULL || (*entry_of(lanes, aggregate) != 0 && *entry_of(lanes, aggregate) != code_of(priority));
}
