/*
 * replay_tally.c
 *	  Holds the rows of a ClickHouse table, and the pages that a replay reads, against the ranges that were removed.
 *
 * A row does not name its range, and the positions of ranges overlap where an event was
 * carried over. So the rows of all wanted ranges are counted together, and compared with
 * the number of events that the records place between those positions.
 *
 * Each query may go to another replica. So the query that counts a block of positions
 * also counts its wanted rows, and the pages must bring as many.
 */
#include "history/replay_tally.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

/* A gap is placed to within so many positions. */
#define BLOCK_POSITIONS "1000"

#define ROW_BEGIN "{\"position\":"

/* So many events have positions from first to last. */
typedef struct Block
{
	int64_t first;
	int64_t last;
	int64_t events;
} Block;

static int64_t
least(int64_t a, int64_t b)
{
	return a < b ? a : b;
}

static int64_t
greatest(int64_t a, int64_t b)
{
	return a > b ? a : b;
}

/* ------------------------------------------------------------- the records */

/* A replay without an end does not miss later ranges that went to another place. */
static bool
is_wanted(const OutboxTally *tally, const OutboxSpan *span)
{
	const OutboxReplayFilter *filter = tally->wish->filter;

	return span->events > 0 && outbox_replay_wants(filter, tally->behind, span) &&
		!(span->elsewhere && span->last_position > tally->newest && !outbox_replay_has_end(filter));
}

/* Returns the position below which rows may have expired. They do so by time, and so in any order within a range. */
static int64_t
end_of_expiry(const OutboxTally *tally)
{
	for (int i = 0; i < tally->wish->known.count; i++)
	{
		const OutboxSpan *span = &tally->wish->known.spans[i];

		if (span->events > 0 && span->last_position >= tally->oldest)
			return span->first_position < tally->oldest ? span->last_position + 1 : tally->oldest;
	}
	return tally->oldest;
}

/* Returns the positions of the wanted ranges. Those that may have expired count only if the replay's start asks for them. */
static Block
wanted_positions(const OutboxTally *tally)
{
	const OutboxReplayFilter *filter = tally->wish->filter;
	int64_t unexpired = end_of_expiry(tally);
	Block all = {.first = INT64_MAX};

	for (int i = 0; i < tally->wish->known.count; i++)
	{
		const OutboxSpan *span = &tally->wish->known.spans[i];
		int64_t lowest = unexpired;

		if (!is_wanted(tally, span))
			continue;
		if (outbox_replay_has_start(filter, tally->behind) && filter->from_time <= span->first_time)
			lowest = least(lowest, tally->read_up_to + 1);
		all.first = least(all.first, greatest(span->first_position, lowest));
		all.last = greatest(all.last, span->last_position);
	}
	return all;
}

/* Returns how many events of a range can be below a position, where those of other ranges leave room. */
static int64_t
most_below(const OutboxKnownRanges *known, const OutboxSpan *span, int64_t position)
{
	int64_t room = position - span->first_position;

	for (int i = 0; i < known->count && room > 0; i++)
	{
		const OutboxSpan *other = &known->spans[i];
		int64_t outside = greatest(span->first_position - other->first_position, 0) + greatest(other->last_position - position + 1, 0);

		if (other != span)
			room -= greatest(other->events - outside, 0);
	}
	return least(greatest(room, 0), span->events);
}

/* Adds the events that an unwanted range has among these positions, unless it lacks rows itself, as it may. */
static bool
add_unwanted(const OutboxTally *tally, const OutboxSpan *span, Block *all)
{
	const char *row = outbox_clickhouse_select(tally->server,
											   "uniqExact(position), uniqExactIf(position, position < %" PRId64 " OR position > %" PRId64 ")"
											   " FROM %s WHERE (%s) AND position >= %" PRId64 " AND position <= %" PRId64,
											   all->first, all->last, tally->server->table, tally->whose, span->first_position, span->last_position);
	char *outside;

	if (row != NULL && strtoll(row, &outside, 10) >= span->events)
		all->events += greatest(span->events - strtoll(outside, NULL, 10), 0);
	return row != NULL;
}

static bool
has_events_within(const OutboxSpan *span, const Block *block)
{
	return span->events > 0 && span->last_position >= block->first && span->first_position <= block->last;
}

/* Sets how many events the table must at least have at these positions. */
static bool
count_recorded(const OutboxTally *tally, Block *all)
{
	const OutboxKnownRanges *known = &tally->wish->known;

	for (int i = 0; i < known->count; i++)
	{
		const OutboxSpan *span = &known->spans[i];

		if (!has_events_within(span, all))
			continue;
		if (is_wanted(tally, span))
			all->events += span->events - most_below(known, span, all->first);
		else if (!span->elsewhere && span->first_position >= tally->oldest && !add_unwanted(tally, span, all))
			return false;
	}
	return true;
}

/*
 * Writes a note if the records give only a lower bound, because they do not say on which side of a position
 * a range has its events. It is about the whole replay, also if that was resumed.
 */
static void
note_overlap(const OutboxTally *tally, char note[OUTBOX_SOURCE_NOTE_SIZE])
{
	OutboxTally whole = {.wish = tally->wish, .oldest = tally->oldest, .newest = tally->newest};
	Block all;

	whole.read_up_to = greatest(0, tally->wish->filter->from_position - 1);
	all = wanted_positions(&whole);
	for (int i = 0; i < tally->wish->known.count && all.first <= all.last; i++)
	{
		const OutboxSpan *span = &tally->wish->known.spans[i];

		if (has_events_within(span, &all) && (span->first_position < all.first || !is_wanted(&whole, span)))
			snprintf(note, OUTBOX_SOURCE_NOTE_SIZE,
					 "rows that ClickHouse has lost at positions %" PRId64 " to %" PRId64
					 " could go unnoticed, because their ranges overlap one that has expired or was left out",
					 all.first, all.last);
	}
}

/* ---------------------------------------------------------------- the table */

static bool
fetch_blocks(const OutboxTally *tally, int64_t first, int64_t last)
{
	char *query;
	bool good;

	if (asprintf(&query,
				 "SELECT min(position) AS lowest, max(position), uniqExact(position),"
				 " uniqExactIf(position, state = 'published' AND position > %" PRId64 " AND position <= %" PRId64 " AND %s)"
				 " FROM %s WHERE (%s) AND position >= %" PRId64 " AND position <= %" PRId64
				 " GROUP BY intDiv(position - 1, " BLOCK_POSITIONS ") ORDER BY lowest LIMIT 5000 FORMAT TabSeparated",
				 tally->read_up_to, tally->wish->filter->to_position, tally->wanted, tally->server->table, tally->whose, first, last) < 0)
		return outbox_clickhouse_fail(tally->server, "out of memory");
	good = outbox_clickhouse_post(tally->server, query, strlen(query));
	free(query);
	return good;
}

/* Extends what is counted up to a position, and keeps the blocks that have wanted rows. */
static bool
count_stored(OutboxTally *tally, Block *counted, int64_t last)
{
	while (counted->last < last)
	{
		char *rest;

		if (!fetch_blocks(tally, counted->last + 1, last))
			return false;
		rest = tally->server->answer.data;
		if (rest[0] == '\0')
			counted->last = last;
		while (rest[0] != '\0')
		{
			const char *line = strsep(&rest, "\n");
			Block block;
			int64_t stored;

			if (rest == NULL || sscanf(line, "%" SCNd64 "%" SCNd64 "%" SCNd64 "%" SCNd64, &block.first, &block.last, &stored, &block.events) != 4 ||
				block.last <= counted->last)
				return outbox_clickhouse_fail(tally->server, "the server answers a query with: %s", line);
			counted->last = block.last;
			counted->events += stored;
			if (block.events > 0)
				outbox_buffer_put(&tally->blocks, (const char *) &block, sizeof(block));
		}
	}
	return !tally->blocks.no_memory || outbox_clickhouse_fail(tally->server, "out of memory");
}

bool
outbox_tally_count(OutboxTally *tally, char note[OUTBOX_SOURCE_NOTE_SIZE])
{
	Block recorded;
	Block counted;

	tally->read_up_to = greatest(tally->behind, tally->wish->filter->from_position - 1);
	note_overlap(tally, note);
	recorded = wanted_positions(tally);
	if (recorded.first > recorded.last)
		return true;
	if (!count_recorded(tally, &recorded))
		return false;
	counted = (Block) {.last = recorded.first - 1};
	/* An exact count takes ClickHouse's memory, so a query covers one range at most. */
	for (int i = 0; i < tally->wish->known.count; i++)
	{
		if (!count_stored(tally, &counted, least(tally->wish->known.spans[i].last_position, recorded.last)))
			return false;
	}
	/* Nothing can be missing where each position has a row. */
	if (tally->behind == 0 && counted.events == recorded.last - recorded.first + 1)
		note[0] = '\0';
	return counted.events >= recorded.events ||
		outbox_clickhouse_fail(tally->server, "it has only %" PRId64 " of the %" PRId64 " events at positions %" PRId64 " to %" PRId64,
							   counted.events, recorded.events, recorded.first, recorded.last);
}

/* ---------------------------------------------------------------- the pages */

/* Returns NULL after the last one. */
static const Block *
current_block(const OutboxTally *tally)
{
	return tally->next_block < tally->blocks.length / sizeof(Block) ? (const Block *) tally->blocks.data + tally->next_block : NULL;
}

static bool
fail_for_gap(const OutboxTally *tally, const Block *block)
{
	return outbox_clickhouse_fail(tally->server,
								  "it has sent only %" PRId64 " of the %" PRId64 " events that it had at positions %" PRId64 " to %" PRId64
								  ", perhaps from a replica that lags",
								  tally->read, block->events, block->first, block->last);
}

/* Notes that the pages have reached a position. Fails if they have left out rows of a block before it. */
static bool
reach(OutboxTally *tally, int64_t position)
{
	const Block *block;

	while ((block = current_block(tally)) != NULL && block->last < position)
	{
		if (tally->read < block->events)
			return fail_for_gap(tally, block);
		tally->next_block++;
		tally->read = 0;
	}
	if (block != NULL && position >= block->first && position > tally->read_up_to)
		tally->read++;
	tally->read_up_to = position;
	return true;
}

/* If a page ends within a block, the rest of its rows must be still to come. Otherwise a resumed replay would begin after a gap. */
static bool
check_rest_of_block(const OutboxTally *tally)
{
	const Block *block = current_block(tally);
	OutboxClickhouse *server = tally->server;
	OutboxBuffer page = server->answer;
	const char *rest;
	bool good;

	if (block == NULL || tally->read == 0 || tally->read >= block->events)
		return true;
	server->answer = (OutboxBuffer) {0};
	rest = outbox_clickhouse_select(server,
									"uniqExact(position) FROM %s WHERE (%s) AND state = 'published'"
									" AND position > %" PRId64 " AND position <= %" PRId64 " AND %s",
									server->table, tally->whose, tally->read_up_to, least(block->last, tally->wish->filter->to_position), tally->wanted);
	good = rest != NULL && (tally->read + strtoll(rest, NULL, 10) >= block->events || fail_for_gap(tally, block));
	free(server->answer.data);
	server->answer = page;
	return good;
}

bool
outbox_tally_page(OutboxTally *tally)
{
	const OutboxBuffer *page = &tally->server->answer;

	if (page->length == 0)
		return reach(tally, INT64_MAX);
	for (size_t at = 0; at < page->length;)
	{
		const char *line = page->data + at;

		/* The reader of the rows fails at this line. */
		if (strncmp(line, ROW_BEGIN, strlen(ROW_BEGIN)) != 0)
			break;
		if (!reach(tally, strtoll(line + strcspn(line, "0123456789"), NULL, 10)))
			return false;
		at += (size_t) (strchrnul(line, '\n') - line) + 1;
	}
	return check_rest_of_block(tally);
}
