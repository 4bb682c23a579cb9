/*
 * replay_turns.c
 *	  Refuses a replay of an archive that takeovers of sidecars make incomplete or wrong.
 *
 * A sidecar archives only its own log, and notes the turns of other sidecars. They
 * may share the archive, but nothing shows that they have archived all their events.
 * So a replay keeps to one turn. It may lie within a noted turn, if the archive has
 * events of that.
 *
 * A sidecar also notes its repeated events. sql/install/replay/repeats.sql has the
 * rule for those.
 */
#include "history/replay_turns.h"

#include <search.h>
#include <stdlib.h>
#include <string.h>

/* An error names so many turns. */
#define LISTED_TURNS 12

typedef struct Note
{
	bool is_turn; /* of other sidecars; otherwise these are repeated events */
	OutboxSpan span;
} Note;

typedef struct Check
{
	const OutboxArchiveTurns *archive;
	const OutboxArchiveWish *wish;
	int64_t behind;
	int64_t from_position; /* the first that the replay may want */
	char *error;
} Check;

/* ------------------------------------------------------------------- notes */

void
outbox_replay_add_notes(OutboxBuffer *notes, const char *text)
{
	if (text == NULL || text[0] == '\0')
		return;
	if (notes->length > 0)
		outbox_buffer_put_text(notes, " ");
	outbox_buffer_put_text(notes, text);
}

/* Each of these three moves the text past what it has read. */
static const char *
read_word(const char **text, char word[ARCHIVE_TIME_SIZE])
{
	size_t length;

	*text += strspn(*text, " ");
	length = strcspn(*text, " ");
	snprintf(word, ARCHIVE_TIME_SIZE, "%.*s", (int) length, *text);
	*text += length;
	return word;
}

static int64_t
read_time(const char **text, int64_t unknown)
{
	char word[ARCHIVE_TIME_SIZE];
	int64_t time;

	return outbox_read_time(read_word(text, word), &time, NULL) ? time : unknown;
}

/* Returns false at the end. Words that begin no note are passed over, like the unknown keys of a manifest. */
static bool
read_note(const char **text, Note *note)
{
	char word[ARCHIVE_TIME_SIZE];

	while (read_word(text, word)[0] != '\0')
	{
		note->is_turn = strcmp(word, "others") == 0;
		if (!note->is_turn && strcmp(word, "repeated") != 0)
			continue;
		note->span.first_position = strtoll(read_word(text, word), NULL, 10);
		note->span.last_position = strtoll(read_word(text, word), NULL, 10);
		note->span.first_time = note->is_turn ? read_time(text, INT64_MIN) : INT64_MIN;
		note->span.last_time = note->is_turn ? read_time(text, INT64_MAX) : INT64_MAX;
		return true;
	}
	return false;
}

/* Closes a source whose last answer was this one. Returns false if that was a failure. */
static bool
end_reading(const Check *check, OutboxReplaySource *source, OutboxSourceResult result)
{
	if (result == OUTBOX_SOURCE_FAILED)
		memcpy(check->error, source->error, OUTBOX_SOURCE_TEXT_SIZE);
	source->close(source);
	return result != OUTBOX_SOURCE_FAILED;
}

static OutboxSourceResult
read_row(const Check *check, OutboxReplaySource *source, OutboxRow *row)
{
	if (check->wish->go_on == NULL || check->wish->go_on(NULL))
		return source->next(source, row);
	(void) outbox_source_fail(source, "stopped");
	return OUTBOX_SOURCE_FAILED;
}

/* ------------------------------------------------------------------- turns */

/* A replay without a start or an end does not miss what lies beyond the archive's own. */
static bool
wants_turn(const Check *check, const Note *note)
{
	const OutboxReplayFilter *filter = check->wish->filter;

	return note->is_turn && outbox_replay_wants(filter, check->behind, &note->span) &&
		(outbox_replay_has_start(filter, check->behind) || check->archive->first_position <= note->span.last_position) &&
		(outbox_replay_has_end(filter) || check->archive->last_position > note->span.last_position);
}

/* Returns the last position of the turn that has this one. */
static int64_t
end_of_turn(const Check *check, int64_t position)
{
	int64_t end = INT64_MAX;
	Note note;

	for (const char *rest = check->archive->notes->data; read_note(&rest, &note);)
	{
		int64_t bound = position < note.span.first_position ? note.span.first_position - 1 : note.span.last_position;

		if (note.is_turn && bound >= position && bound < end)
			end = bound;
	}
	return end;
}

/* Finds the first and last wanted event of each turn. It stops at the first event of the last turn that has room. */
static bool
find_turns(const Check *check, OutboxSpan *turns, int room, int *count)
{
	OutboxReplaySource *source = check->archive->open(check->wish, check->behind, check->error);
	OutboxSourceResult result = OUTBOX_SOURCE_END;
	OutboxRow row;
	int64_t end = 0;

	*count = 0;
	if (source == NULL)
		return false;
	while (*count < room && (result = read_row(check, source, &row)) == OUTBOX_SOURCE_ROW)
	{
		if (*count == 0 || row.position > end)
		{
			end = end_of_turn(check, row.position);
			turns[(*count)++].first_position = row.position;
		}
		turns[*count - 1].last_position = row.position;
	}
	return end_reading(check, source, result);
}

static bool
refuse_turns(const Check *check, const OutboxSpan *turns, int count)
{
	char *error = check->error;

	strcpy(error, "other sidecars may have published some of the requested events; replay each turn by itself, from the archive "
				  "of each sidecar and in the order of the positions; this archive has ");
	strcat(error, count == 0 ? "none of the requested events" : "turns from position ");
	for (int i = 0; i < count; i++)
	{
		size_t used = strlen(error);

		if (i < LISTED_TURNS)
			snprintf(error + used, OUTBOX_SOURCE_TEXT_SIZE - used, "%s%lld to %lld", i > 0 ? ", " : "", (long long) turns[i].first_position,
					 (long long) turns[i].last_position);
		else
			snprintf(error + used, OUTBOX_SOURCE_TEXT_SIZE - used, ", and more from %lld on", (long long) turns[i].first_position);
	}
	return false;
}

static bool
keeps_to_one_turn(const Check *check)
{
	OutboxSpan turns[LISTED_TURNS + 1];
	bool is_wanted = false;
	bool is_crossed = false;
	Note note;
	int count;

	for (const char *rest = check->archive->notes->data; read_note(&rest, &note);)
	{
		if (!wants_turn(check, &note))
			continue;
		is_wanted = true;
		is_crossed |= check->from_position < note.span.first_position || check->wish->filter->to_position > note.span.last_position;
	}
	if (!is_wanted || (!is_crossed && check->behind > 0))
		return true;
	if (!find_turns(check, turns, is_crossed ? LISTED_TURNS + 1 : 1, &count))
		return false;
	return (!is_crossed && count > 0) || refuse_turns(check, turns, count);
}

/* --------------------------------------------------------- repeated events */

/* The keys of the tree are the hashes of aggregates themselves, so nothing is allocated for them. */
static int
compare_keys(const void *a, const void *b)
{
	return ((uintptr_t) a > (uintptr_t) b) - ((uintptr_t) a < (uintptr_t) b);
}

static void
keep_key(void *key)
{
	(void) key;
}

/* Adds the aggregate of an event that the replay sends to a tree. Fails if it leaves out a later event of one. */
static bool
judge_repeated(const Check *check, OutboxReplaySource *source, const OutboxRow *row, void **sent)
{
	const void *key = (const void *) (uintptr_t) outbox_source_aggregate(row);

	if (outbox_replay_filter_matches(check->wish->filter, check->wish->envelope, row))
		return tsearch(key, sent, compare_keys) != NULL || outbox_source_fail(source, "out of memory");
	return tfind(key, sent, compare_keys) == NULL ||
		outbox_source_fail(source,
						   "the replay could give an event a higher ce-sequence than later ones in the stream, because it leaves out "
						   "position %lld, which an earlier sidecar may have published too; replay without an event type, a subject or an end time, "
						   "and up to the end of the turn",
						   (long long) row->position);
}

static bool
read_repeated(const Check *check, int64_t first, int64_t last, void **sent)
{
	OutboxReplayFilter whole = *check->wish->filter;
	OutboxArchiveWish wish = *check->wish;
	OutboxReplaySource *source;
	OutboxSourceResult result;
	OutboxRow row;

	whole.event_type = whole.subject = NULL;
	whole.to_time = INT64_MAX;
	whole.from_position = first;
	whole.to_position = last;
	wish.filter = &whole;
	source = check->archive->open(&wish, 0, check->error);
	if (source == NULL)
		return false;
	do
	{
		result = read_row(check, source, &row);
		if (result == OUTBOX_SOURCE_ROW && !judge_repeated(check, source, &row, sent))
			result = OUTBOX_SOURCE_FAILED;
	} while (result == OUTBOX_SOURCE_ROW);
	return end_reading(check, source, result);
}

/* Finds the next noted span of repeated events after a position. Notes may overlap, and come in any order. */
static bool
next_repeated(const Check *check, int64_t after, OutboxSpan *next)
{
	bool is_found = false;
	Note note;

	for (const char *rest = check->archive->notes->data; read_note(&rest, &note);)
	{
		if (note.is_turn || note.span.last_position <= after || (is_found && note.span.first_position >= next->first_position))
			continue;
		*next = note.span;
		is_found = true;
	}
	if (is_found && next->first_position <= after)
		next->first_position = after + 1;
	return is_found;
}

static bool
keeps_repeated_together(const Check *check)
{
	const OutboxReplayFilter *filter = check->wish->filter;
	const OutboxArchiveTurns *archive = check->archive;
	int64_t first = check->from_position > archive->first_position ? check->from_position : archive->first_position;
	int64_t end = end_of_turn(check, filter->to_position);
	void *sent = NULL;
	bool good = true;
	OutboxSpan span = {.last_position = first - 1};

	if (filter->event_type == NULL && filter->subject == NULL && !outbox_replay_has_end(filter))
		return true;
	if (end > archive->last_position)
		end = archive->last_position;
	while (good && next_repeated(check, span.last_position, &span) && span.first_position <= end)
		good = read_repeated(check, span.first_position, span.last_position < end ? span.last_position : end, &sent);
	tdestroy(sent, keep_key);
	return good;
}

bool
outbox_replay_check_turns(const OutboxArchiveTurns *archive, const OutboxArchiveWish *wish, int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	int64_t after = behind > wish->filter->from_position - 1 ? behind : wish->filter->from_position - 1;
	Check check = {archive, wish, behind, after + (after < INT64_MAX), error};

	outbox_replay_add_notes(archive->notes, wish->takeovers);
	outbox_buffer_put(archive->notes, "", 1);
	if (!archive->notes->no_memory)
		return keeps_to_one_turn(&check) && keeps_repeated_together(&check);
	strcpy(error, "out of memory");
	return false;
}
