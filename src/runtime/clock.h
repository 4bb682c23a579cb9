/*
 * clock.h
 *	  The relay's clock: microseconds since some start, never set back.
 */
#ifndef OUTBOX_CLOCK_H
#define OUTBOX_CLOCK_H

#include "postgres.h"

#include "utils/timestamp.h"

/* Before every time of this clock, and far enough from the end of the numbers to compute with. */
#define OUTBOX_LONG_AGO (PG_INT64_MIN / 4)

extern int64 outbox_clock_since(TimestampTz when);
extern int64 outbox_clock_now(void);
extern int64 outbox_clock_at(TimestampTz when);
extern TimestampTz outbox_clock_timestamp(int64 time);
extern int64 outbox_clock_deadline(Interval *interval, const char *name);
extern bool outbox_clock_was_set(void);

#endif /* OUTBOX_CLOCK_H */
