/*
 * replay_filter.h
 *	  Which events are replayed; and what a replay would send, counted.
 *
 * Plain C, for sources that no database filters. Texts are UTF-8.
 */
#ifndef OUTBOX_REPLAY_FILTER_H
#define OUTBOX_REPLAY_FILTER_H

#include "wire/envelope.h"
#include "wire/units.h"

/* All that is given must match; ranges include both ends. */
typedef struct OutboxReplayFilter
{
	const char *subject;		/* a pattern; these four NULL: any */
	const char *event_type;
	const char *aggregate_type;
	const char *aggregate_id;
	int64_t		from_time;		/* of created_at, microseconds since 1970; INT64_MIN, INT64_MAX: no limit */
	int64_t		to_time;
	int64_t		from_position;	/* 0: no limit */
	int64_t		to_position;
	bool		subject_is_type;	/* the pattern is compared with the event type instead of the subject */
} OutboxReplayFilter;

extern bool outbox_replay_filter_matches(const OutboxReplayFilter *filter, const OutboxEnvelope *envelope, const OutboxRow *row);

/* Events of a type, or of all. */
typedef struct OutboxReplayCount
{
	char	   *event_type;		/* NULL: all */
	int64_t		events;
	int64_t		bytes;
	int64_t		first_position;
	int64_t		last_position;
	int64_t		first_time;
	int64_t		last_time;
} OutboxReplayCount;

typedef struct OutboxReplaySurvey
{
	OutboxReplayCount all;
	OutboxReplayCount *types;	/* sorted by name, malloc'd */
	int			type_count;
} OutboxReplaySurvey;

/* False: out of memory. Begin with all zero. */
extern bool outbox_replay_survey_add(OutboxReplaySurvey *survey, const OutboxRow *row);
extern void outbox_replay_survey_free(OutboxReplaySurvey *survey);

#endif							/* OUTBOX_REPLAY_FILTER_H */
