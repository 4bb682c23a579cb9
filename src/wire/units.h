/*
 * units.h
 *	  Durations and sizes as people write them.
 */
#ifndef OUTBOX_UNITS_H
#define OUTBOX_UNITS_H

#include <stdbool.h>
#include <stdint.h>

/* Reads "7d", "1h30m" or "2 days". Each number needs a unit. */
extern bool outbox_read_duration(const char *text, int64_t *ns);

/* Reads "10GB", "1.5 MiB" or a number of bytes. As in PostgreSQL, a kB has 1024 bytes. */
extern bool outbox_read_size(const char *text, int64_t *bytes);

#endif /* OUTBOX_UNITS_H */
