/*
 * lanes.h
 *	  The rows of one stream that a relay has passed over, remembered as one position for each priority.
 *
 * Within a priority, the order of the log is that of the ranks. So the best row that was passed over is the first of
 * some lane, and the memory does not depend on the number of rows. Pure logic like schedule.h.
 */
#ifndef OUTBOX_LANES_H
#define OUTBOX_LANES_H

#include "schedule/schedule.h"

typedef struct Lane
{
	int priority;
	int64_t from; /* all unseen rows of this priority from here on were passed over */
	int64_t since; /* none of them has been due for longer */
} Lane;

/* All zero means that nothing was passed over. */
typedef struct Lanes
{
	int count;
	Lane lanes[OUTBOX_MAX_PRIORITY - OUTBOX_MIN_PRIORITY + 1];
	uint8_t *priorities; /* by hash of the aggregate, which lane has its rows; NULL if that is not known */
	size_t size;
} Lanes;

/* NULL if no row of this priority was passed over. */
extern Lane *outbox_lanes_find(Lanes *lanes, int priority);

/* Notes a row that is passed over. The first one may allocate up to max_bytes. */
extern void outbox_lanes_add(Lanes *lanes, int priority, int64_t position, int64_t since, uint64_t aggregate, size_t max_bytes);

/* The lane has no more rows. This moves the other lanes. */
extern void outbox_lanes_remove(Lanes *lanes, Lane *lane);
extern void outbox_lanes_clear(Lanes *lanes);

/* The lane whose first row has the best rank; NULL if there is none. */
extern const Lane *outbox_lanes_best(const Lanes *lanes);

/* The lowest position and the earliest time of all lanes; INT64_MAX if there is none. */
extern Lane outbox_lanes_first(const Lanes *lanes);

/* Whether the lane of another priority may have a row of this aggregate. False is certain. */
extern bool outbox_lanes_may_cross(const Lanes *lanes, int priority, uint64_t aggregate);

#endif /* OUTBOX_LANES_H */
