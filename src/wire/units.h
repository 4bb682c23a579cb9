/*
 * units.h
 *	  Durations, sizes and times as people write them.
 */
#ifndef OUTBOX_UNITS_H
#define OUTBOX_UNITS_H

#include <stdbool.h>
#include <stdint.h>

/* Reads "7d", "1h30m" or "2 days". Each number needs a unit. */
extern bool outbox_read_duration(const char *text, int64_t *ns);

/* Reads "10GB", "1.5 MiB" or a number of bytes. As in PostgreSQL, a kB has 1024 bytes. */
extern bool outbox_read_size(const char *text, int64_t *bytes);

/*
 * Reads RFC 3339, "2024-10-27 00:30" or "2024-10-27". A time without a zone is in UTC.
 * The nanoseconds beyond the last microsecond go to rest_ns, which may be NULL.
 */
extern bool outbox_read_time(const char *text, int64_t *unix_us, int *rest_ns);

#endif /* OUTBOX_UNITS_H */
