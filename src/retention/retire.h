/*
 * retire.h
 *	  The steps of retention: rotation, sealing, retirement of a range.
 */
#ifndef OUTBOX_RETIRE_H
#define OUTBOX_RETIRE_H

#include "postgres.h"

#include "retention/step.h"

/* A child in use, as outbox.ring has it. */
typedef struct OutboxRangeRow
{
	int			child;
	int64		generation;
	TimestampTz opened_at;
	bool		closed;
	bool		sealed;
} OutboxRangeRow;

/* Reads outbox.ring, in order of generation, into shared memory as well. Returns the number of rows. */
extern int outbox_retire_ranges(const OutboxRetention *retention, OutboxRangeRow *rows);

/*
 * Opens another child for new events if the current one was opened before
 * opened_before, a steady time; forced: if that helps to remove something.
 */
extern void outbox_retire_rotate(const OutboxRetention *retention, TimestampTz opened_before, bool forced);

/* Nobody can write into a closed child any more, and its last position is known. False: not yet. */
extern bool outbox_retire_seal(const OutboxRetention *retention, int child);

/* Removes a sealed child's events, or returns false. If they are too young, sets wait_us to at least how long. */
extern bool outbox_retire(const OutboxRetention *retention, int child, int64 *wait_us);

/* Removes what outbox.delivery still says of events that have gone. */
extern void outbox_retire_sweep(const OutboxRetention *retention);

#endif							/* OUTBOX_RETIRE_H */
