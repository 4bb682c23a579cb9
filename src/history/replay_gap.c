/*
 * replay_gap.c
 *	  Finds what would make a replay of an archive incomplete.
 *
 * Positions can't show a gap, because those of rolled-back transactions are never
 * used. Ranges are numbered without gaps, but one whose events were all carried
 * over has no file. So a manifest names the previous range that has events. For
 * manifests of 1.0.0, which don't, numbers and positions are looked at together.
 */
#include "history/replay_gap.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "wire/encode.h"

bool
outbox_replay_wants(const OutboxReplayFilter *filter, int64_t behind, const OutboxSpan *span)
{
	return span->last_position > behind && span->last_position >= filter->from_position && span->first_position <= filter->to_position &&
		span->last_time >= filter->from_time && span->first_time <= filter->to_time;
}

/* ------------------------------------------------------------------- gaps */

static int
compare_ranges(const void *a, const void *b)
{
	const OutboxSpan *left = &((const OutboxFileSpan *) a)->own;
	const OutboxSpan *right = &((const OutboxFileSpan *) b)->own;

	if (left->range != right->range)
		return left->range < right->range ? -1 : 1;
	/* Both sides of a fork have a range of this number. */
	return left->last_position < right->last_position ? -1 : left->last_position > right->last_position;
}

static bool
is_known_empty(const OutboxKnownRanges *known, int64_t range)
{
	for (int i = 0; i < known->count; i++)
	{
		if (known->spans[i].range == range)
			return known->spans[i].events == 0;
	}
	return false;
}

/* A later file that begins where a gap begins has the events that were carried over from there. */
static bool
is_carried_over(const OutboxFileSpan *later, int count, const OutboxSpan *gap)
{
	for (int i = 0; i < count; i++)
	{
		if (later[i].own.first_position == gap->first_position)
			return true;
	}
	return false;
}

/* Finds what is missing before the first of some files. The span "before" covers all files of earlier ranges. */
static bool
gap_before(const OutboxFileSpan *files, int count, const OutboxSpan *before, const OutboxKnownRanges *known, OutboxSpan *gap)
{
	const OutboxFileSpan *file = &files[0];

	if (file->has_previous)
		*gap = file->previous;
	else
		*gap = (OutboxSpan) {.range = file->own.range - 1, .last_position = file->own.first_position - 1, .last_time = file->own.first_time - 1};
	gap->first_position = before->last_position + 1;
	gap->first_time = before->last_time + 1;
	while (gap->range > before->range && is_known_empty(known, gap->range))
		gap->range--;
	if (gap->range <= before->range)
		return false;
	if (!file->has_previous)
		return gap->first_position <= gap->last_position && !is_carried_over(files, count, gap);
	/* The missing range has only events that were carried over into it, which may be of any age. */
	if (gap->first_position > gap->last_position)
	{
		gap->first_position = 1;
		gap->first_time = INT64_MIN;
	}
	return true;
}

static bool
describe_gap(const OutboxSpan *gap, int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	snprintf(error, OUTBOX_SOURCE_TEXT_SIZE,
			 "the archive has no file of range %lld, so events at positions %lld to %lld are missing: a file was deleted, or the range "
			 "went without an archive, or it is still in the database; put the file back, or replay the positions before and after separately",
			 (long long) gap->range, (long long) (gap->first_position > behind ? gap->first_position : behind + 1), (long long) gap->last_position);
	return true;
}

bool
outbox_replay_find_gap(OutboxFileSpan *files, int count, const OutboxKnownRanges *known, const OutboxReplayFilter *filter, int64_t behind,
					   char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	bool		has_start = outbox_replay_has_start(filter, behind);
	OutboxSpan	before = {.last_time = INT64_MIN};
	OutboxSpan	gap;

	if (count == 0)
		return false;
	qsort(files, (size_t) count, sizeof(OutboxFileSpan), compare_ranges);
	for (int i = 0; i < known->count; i++)
	{
		OutboxFileSpan key = {.own = known->spans[i]};

		if (key.own.elsewhere && !(outbox_replay_has_end(filter) && key.own.range > files[count - 1].own.range))
			continue;
		if (key.own.events > 0 && (has_start || key.own.range > files[0].own.range) && outbox_replay_wants(filter, behind, &key.own) &&
			bsearch(&key, files, (size_t) count, sizeof(OutboxFileSpan), compare_ranges) == NULL)
			return describe_gap(&key.own, behind, error);
	}
	for (int i = 0; i < count; i++)
	{
		const OutboxSpan *own = &files[i].own;

		if ((i > 0 || has_start) && gap_before(&files[i], count - i, &before, known, &gap) && outbox_replay_wants(filter, behind, &gap))
			return describe_gap(&gap, behind, error);
		before.range = own->range;
		before.last_position = own->last_position > before.last_position ? own->last_position : before.last_position;
		before.last_time = own->last_time > before.last_time ? own->last_time : before.last_time;
	}
	return false;
}

/* ------------------------------------------------------------------- forks */

OutboxNovelty
outbox_replay_hand(OutboxHanded *last, const OutboxRow *row, char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	char		ids[2][37];
	char		times[2][64];

	if (row->position != last->position)
	{
		*last = (OutboxHanded) {row->position, row->event_id, row->created_at};
		return OUTBOX_EVENT_NEW;
	}
	if (memcmp(row->event_id.data, last->event_id.data, sizeof(last->event_id.data)) == 0 && row->created_at == last->created_at)
		return OUTBOX_EVENT_AGAIN;
	outbox_encode_uuid(last->event_id.data, ids[0]);
	outbox_encode_uuid(row->event_id.data, ids[1]);
	outbox_encode_time(last->created_at, times[0]);
	outbox_encode_time(row->created_at, times[1]);
	snprintf(error, OUTBOX_SOURCE_TEXT_SIZE,
			 "the archive has a fork, left by a copy or another database of the same name; replay each side by itself, for example by its time: "
			 "position %lld is both event %s of %s and event %s of %s",
			 (long long) row->position, ids[0], times[0], ids[1], times[1]);
	return OUTBOX_EVENT_FORK;
}
