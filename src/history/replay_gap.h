/*
 * replay_gap.h
 *	  Finds what would make a replay of an archive incomplete: a range that is
 *	  missing, and different events under one position.
 *
 * This is plain C, shared by the server and the command outbox-replay.
 */
#ifndef OUTBOX_REPLAY_GAP_H
#define OUTBOX_REPLAY_GAP_H

#include "history/replay_filter.h"
#include "history/replay_source.h"

/* These are the bounds of a range's events. Times are those of created_at, in microseconds since 1970. */
typedef struct OutboxSpan
{
	int64_t		range;
	int64_t		events;
	int64_t		first_position;
	int64_t		last_position;
	int64_t		first_time;
	int64_t		last_time;
	bool		elsewhere;		/* the server has not archived it under the name of this directory or URL */
} OutboxSpan;

/* A manifest describes its file, and since version 1.1.0 the end of the previous range that has events. */
typedef struct OutboxFileSpan
{
	OutboxSpan	own;
	bool		has_previous;
	OutboxSpan	previous;
} OutboxFileSpan;

/* The server knows which ranges it has removed. The command knows of none. */
typedef struct OutboxKnownRanges
{
	const OutboxSpan *spans;
	int			count;
} OutboxKnownRanges;

/* A replay without a start begins with the oldest event that is still kept, so it doesn't miss older ones. */
static inline bool
outbox_replay_has_start(const OutboxReplayFilter *filter, int64_t behind)
{
	return behind > 0 || filter->from_position > 0 || filter->from_time > INT64_MIN;
}

/* Likewise, a replay without an end stops at the newest event of its archive. */
static inline bool
outbox_replay_has_end(const OutboxReplayFilter *filter)
{
	return filter->to_position < INT64_MAX || filter->to_time < INT64_MAX;
}

/* Tells whether the replay may want events of a span. */
extern bool outbox_replay_wants(const OutboxReplayFilter *filter, int64_t behind, const OutboxSpan *span);

/* Returns true, with a text, if the files lack a range that the replay may want. The files get sorted. */
extern bool outbox_replay_find_gap(OutboxFileSpan *files, int count, const OutboxKnownRanges *known, const OutboxReplayFilter *filter,
								   int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE]);

/* This is the event that a source has handed out last. It begins as zeros. */
typedef struct OutboxHanded
{
	int64_t		position;
	OutboxUuid	event_id;
	int64_t		created_at;
} OutboxHanded;

typedef enum OutboxNovelty
{
	OUTBOX_EVENT_NEW,
	OUTBOX_EVENT_AGAIN,			/* it was archived twice */
	OUTBOX_EVENT_FORK			/* it is another event of the same position, which the error describes */
} OutboxNovelty;

/* Compares the next event that the replay wants with the last one, and remembers it. */
extern OutboxNovelty outbox_replay_hand(OutboxHanded *last, const OutboxRow *row, char error[OUTBOX_SOURCE_TEXT_SIZE]);

#endif							/* OUTBOX_REPLAY_GAP_H */
