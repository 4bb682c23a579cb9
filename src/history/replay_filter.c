/*
 * replay_filter.c
 *	  Which events are replayed; and what a replay would send, counted.
 */
#include "history/replay_filter.h"

#include <stdlib.h>
#include <string.h>

#include "wire/encode.h"
#include "wire/subject.h"

static bool
is_wanted(const char *wanted, const char *text)
{
	return wanted == NULL || strcmp(wanted, text) == 0;
}

bool
outbox_replay_filter_matches(const OutboxReplayFilter *filter, const OutboxEnvelope *envelope, const OutboxRow *row)
{
	char		buffer[OUTBOX_SUBJECT_BUFFER];
	const char *subject;

	if (row->position < filter->from_position || row->position > filter->to_position ||
		row->created_at < filter->from_time || row->created_at > filter->to_time ||
		!is_wanted(filter->event_type, row->event_type) || !is_wanted(filter->aggregate_type, row->aggregate_type) ||
		!is_wanted(filter->aggregate_id, row->aggregate_id))
		return false;
	if (filter->subject == NULL)
		return true;
	subject = filter->subject_is_type ? row->event_type : outbox_envelope_subject(envelope, row, buffer);
	return subject != NULL && outbox_pause_matches(filter->subject, subject);
}

/* ---------------------------------------------------------------- counting */

static void
count_row(OutboxReplayCount *count, const OutboxRow *row)
{
	if (count->events == 0)
	{
		count->first_position = row->position;
		count->first_time = count->last_time = row->created_at;
	}
	count->events++;
	count->bytes += row->payload_len;
	count->last_position = row->position;
	if (row->created_at < count->first_time)
		count->first_time = row->created_at;
	if (row->created_at > count->last_time)
		count->last_time = row->created_at;
}

/* Where a type is, or is to be. */
static int
find_type(const OutboxReplaySurvey *survey, const char *event_type)
{
	int			from = 0;
	int			to = survey->type_count;

	while (from < to)
	{
		int			middle = (from + to) / 2;

		if (strcmp(survey->types[middle].event_type, event_type) < 0)
			from = middle + 1;
		else
			to = middle;
	}
	return from;
}

/* From here on, gcc's analyzer takes names for lost: it forgets what is stored at an index that it doesn't know. */
#ifndef __clang__
#pragma GCC diagnostic ignored "-Wanalyzer-malloc-leak"
#endif

static bool
add_type(OutboxReplaySurvey *survey, int at, const char *event_type)
{
	char	   *name = strdup(event_type);
	OutboxReplayCount *types = realloc(survey->types, sizeof(*types) * ((size_t) survey->type_count + 1));

	if (types != NULL)
		survey->types = types;
	if (name == NULL || types == NULL)
	{
		free(name);
		return false;
	}
	memmove(&types[at + 1], &types[at], sizeof(*types) * (size_t) (survey->type_count - at));
	types[at] = (OutboxReplayCount) {.event_type = name};
	survey->type_count++;
	return true;
}

bool
outbox_replay_survey_add(OutboxReplaySurvey *survey, const OutboxRow *row)
{
	int			at = find_type(survey, row->event_type);

	if ((at == survey->type_count || strcmp(survey->types[at].event_type, row->event_type) != 0) &&
		!add_type(survey, at, row->event_type))
		return false;
	count_row(&survey->types[at], row);
	count_row(&survey->all, row);
	return true;
}

void
outbox_replay_survey_free(OutboxReplaySurvey *survey)
{
	for (int i = 0; i < survey->type_count; i++)
		free(survey->types[i].event_type);
	free(survey->types);
	memset(survey, 0, sizeof(*survey));
}
