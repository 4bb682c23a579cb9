/*
 * cli_common.h
 *	  What the commands outbox-replay and outbox-top share.
 */
#ifndef OUTBOX_CLI_COMMON_H
#define OUTBOX_CLI_COMMON_H

#include <stdbool.h>
#include <stdint.h>

/* The command's name, for its complaints; each main() sets it first. */
extern const char *cli_program;

/* Ends a complaint that getopt has printed; returns false. */
extern bool cli_suggest_help(void);

/* Says on stderr what is wrong with the arguments; returns false. */
extern bool cli_complain(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* The number that an option has as its value; false: it has complained. */
extern bool cli_read_number(const char *name, const char *text, int64_t min, int64_t max, int64_t *value);

/* Reads a duration from 100 ms to an hour. A number without a unit is in seconds. */
extern bool cli_read_duration(const char *name, const char *text, int64_t *ms);

/* Of a clock that nobody sets. */
extern int64_t cli_now_us(void);

#endif							/* OUTBOX_CLI_COMMON_H */
