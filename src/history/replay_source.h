/*
 * replay_source.h
 *	  Where a replay's events come from, one after the other by position.
 *
 * Plain C: what reads files or asks other servers is shared by the replayer in
 * the server and the command outbox-replay. A source in the server may raise an
 * error instead of returning one.
 */
#ifndef OUTBOX_REPLAY_SOURCE_H
#define OUTBOX_REPLAY_SOURCE_H

#include <stdarg.h>
#include <stdio.h>

#include "wire/envelope.h"

#define OUTBOX_SOURCE_TEXT_SIZE 1200
#define OUTBOX_SOURCE_NOTE_SIZE 256

typedef enum OutboxSourceResult
{
	OUTBOX_SOURCE_ROW,
	OUTBOX_SOURCE_END,
	OUTBOX_SOURCE_LATER,		/* none so far: there is something else to do, too; then to be asked again */
	OUTBOX_SOURCE_FAILED /* error says why */
} OutboxSourceResult;

/* Sources begin with this. */
typedef struct OutboxReplaySource
{
	/* The next event; what the row points to is valid until the next call. */
	OutboxSourceResult (*next)(struct OutboxReplaySource *source, OutboxRow *row);
	/* For now nothing more is asked for: what is held meanwhile is given back. NULL: that is nothing. */
	void (*rest)(struct OutboxReplaySource *source);
	void (*close)(struct OutboxReplaySource *source);
	/*
	 * With this function, the run reports an event that is refused, and goes on. It then reads a batch only when the
	 * one before is answered. The function is called with signals blocked, and must not fail.
	 */
	void (*refused)(struct OutboxReplaySource *source, int64_t position, const char *text);
	char		error[OUTBOX_SOURCE_TEXT_SIZE];
	char note[OUTBOX_SOURCE_NOTE_SIZE]; /* why it may lack events although it does not fail, or "" */
	int64_t		first_position; /* in ClickHouse, if nothing is known of the ranges before it */
	int64_t		last_position;	/* of all that an archive has of the database, wanted or not */
	int64_t		last_time;
	int64_t first_published; /* of the last row, in a repair: when its stream first showed it; 0: not known */
} OutboxReplaySource;

/* Sets the error, and returns false. */
static inline bool __attribute__((format(printf, 2, 3)))
outbox_source_fail(OutboxReplaySource *source, const char *format, ...)
{
	va_list		arguments;

	va_start(arguments, format);
	vsnprintf(source->error, sizeof(source->error), format, arguments);
	va_end(arguments);
	return false;
}

/* 64 bits of an aggregate, for the order of its events. */
static inline uint64_t
outbox_source_aggregate(const OutboxRow *row)
{
	uint64_t	hash = UINT64_C(14695981039346656037);

	for (const char *c = row->aggregate_type; *c != '\0'; c++)
		hash = (hash ^ (unsigned char) *c) * UINT64_C(1099511628211);
	hash *= UINT64_C(1099511628211);
	for (const char *c = row->aggregate_id; *c != '\0'; c++)
		hash = (hash ^ (unsigned char) *c) * UINT64_C(1099511628211);
	return hash;
}

#endif /* OUTBOX_REPLAY_SOURCE_H */
