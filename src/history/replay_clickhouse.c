/*
 * replay_clickhouse.c
 *	  Events of a replay from the table that outbox.archive_url fills.
 *
 * A page of rows is one query over HTTP, so that no answer is left waiting while
 * events are sent slowly. Rows come by position; one that is there twice, because
 * ClickHouse hasn't merged it yet, is passed over. Only an empty page is the end,
 * because a limit of the server may shorten a page without an error. Must not know PostgreSQL.
 */
#include "history/replay_archive.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "history/clickhouse.h"
#include "history/replay_line.h"
#include "history/replay_tally.h"
#include "history/replay_turns.h"
#include "wire/encode.h"

#define PAGE "5000"

/* Times are texts that compare as times do, between these years. */
#define YEAR_5_US (-INT64_C(62000000000000000))
#define YEAR_10000_US INT64_C(253402300800000000)

typedef struct ClickhouseSource
{
	OutboxReplaySource base;
	OutboxArchiveWish wish;
	OutboxClickhouse server;
	OutboxBuffer whose;			/* the condition for the database's rows, under each name that it has had */
	OutboxBuffer later;			/* for the rows that are doubtful unless they are its own; may be empty */
	OutboxBuffer wanted;		/* the conditions of the filter */
	int64_t		last;			/* position handed out, or passed over */
	char		last_id[37];	/* the next page begins after this event of that position */
	OutboxHanded handed;
	size_t		at;				/* in the page */
	OutboxLine	line;
	OutboxTally tally;
} ClickhouseSource;

static bool
complain(ClickhouseSource *source)
{
	return outbox_source_fail(&source->base, "could not read from ClickHouse: %s", source->server.error);
}

/* --------------------------------------------------------- archived ranges */

/* Gets an aggregate of the database's rows between two positions. */
static bool
fetch_number(ClickhouseSource *source, const char *aggregate, long long first, long long last, int64_t *number)
{
	const char *row;

	if (source->whose.no_memory || source->later.no_memory || source->wanted.no_memory)
		return outbox_source_fail(&source->base, "out of memory");
	row = outbox_clickhouse_select(&source->server, "%s FROM %s WHERE (%s) AND position >= %lld AND position <= %lld", aggregate,
								   source->server.table, source->whose.data, first, last);
	if (row == NULL)
		return complain(source);
	if (!outbox_read_time(row, number, NULL))
		*number = strtoll(row, NULL, 10);
	return true;
}

/* Adds to a condition the rows of an ancestor, after a position and up to a time. */
static void
put_rows(OutboxBuffer *condition, const OutboxAncestor *ancestor, long long after, int64_t until)
{
	char		text[120];

	if (until <= YEAR_5_US)
		return;
	snprintf(text, sizeof(text), " OR position > %lld AND toUInt32(archived_at) >= %lld AND database = ", after,
			 (long long) (ancestor->named_at > 0 ? ancestor->named_at / 1000000 : 0));
	outbox_clickhouse_put_value(condition, text, ancestor->database);
	outbox_encode_time(until < YEAR_10000_US ? until : YEAR_10000_US - 1, text);
	outbox_clickhouse_put_value(condition, " AND created_at <= ", text);
}

static void
add_ancestor(ClickhouseSource *source, const OutboxAncestor *ancestor, long long after)
{
	put_rows(&source->whose, ancestor, after, ancestor->inherited_until);
	put_rows(&source->later, ancestor, after, ancestor->doubtful_until);
}

/* Begins the conditions. With a lineage, a row that has only the database's name is doubtful. */
static void
add_lineage(ClickhouseSource *source, const OutboxLineage *lineage)
{
	/* No database has an empty name, so this only gives the alternatives something to follow. */
	outbox_clickhouse_put_value(&source->whose, "database = ", "");
	outbox_clickhouse_put_value(lineage != NULL ? &source->later : &source->whose, " OR database = ", source->wish.database);
	for (int i = 0; lineage != NULL && i < lineage->count; i++)
	{
		if (lineage->ancestors[i].database != NULL)
			add_ancestor(source, &lineage->ancestors[i], 0);
	}
}

/*
 * Adds the name under which a range was archived, from a position on, if the lineage may lack it. The range's oldest event
 * finds the name. A copy may have archived that event too, but not the end of the range, or not the ranges before it.
 */
static bool
add_name(ClickhouseSource *source, const OutboxSpan *span, long long from)
{
	static const OutboxAncestor unknown = {.inherited_until = INT64_MIN, .doubtful_until = INT64_MAX};
	const OutboxAncestor *unnamed = source->wish.lineage != NULL ? outbox_lineage_unnamed(source->wish.lineage) : &unknown;
	const char *name;
	char		text[120];

	if (unnamed == NULL)
		return true;
	outbox_encode_time(span->first_time, text);
	name = outbox_clickhouse_select(&source->server,
									"any(database) FROM (SELECT database FROM %s WHERE position <= %lld GROUP BY database"
									" HAVING countIf(position >= %lld AND created_at = '%s') > 0"
									" ORDER BY max(position) DESC, min(position), min(archived_at) LIMIT 1)",
									source->server.table, (long long) span->last_position, (long long) span->first_position, text);
	if (name == NULL || name[0] == '\0' || strcmp(name, source->wish.database) == 0)
		return name != NULL || complain(source);
	snprintf(text, sizeof(text), " OR position >= %lld AND position <= %lld AND database = ", from, (long long) span->last_position);
	outbox_clickhouse_put_value(&source->whose, text, name);
	add_ancestor(source, &(OutboxAncestor) {NULL, name, unnamed->inherited_until, unnamed->doubtful_until, 0}, span->last_position);
	return true;
}

/* Fails if the replay wants rows that the database may or may not inherit. */
static bool
check_doubtful(ClickhouseSource *source)
{
	const char *row;

	if (source->later.length == 0)
		return true;
	row = outbox_clickhouse_select(&source->server,
								   "min(position), any(database) FROM %s WHERE (0%s) AND NOT (%s) AND position > %lld AND position <= %lld AND %s",
								   source->server.table, source->later.data, source->whose.data, (long long) source->last,
								   (long long) source->wish.filter->to_position, source->wanted.data);
	if (row == NULL)
		return complain(source);
	return row[0] == '0' || outbox_source_fail(&source->base, OUTBOX_DOUBTFUL_EVENTS, row + strspn(row, "0123456789\t"), strtoll(row, NULL, 10));
}

/* Finds the database's first position, also from before it was renamed or restored. */
static bool
find_oldest(ClickhouseSource *source, int64_t *oldest)
{
	bool		good = fetch_number(source, "min(position)", 0, INT64_MAX, oldest);
	int64_t		before = -1;

	for (int i = source->wish.known.count - 1; good && i >= 0 && *oldest != before; i--)
	{
		const OutboxSpan *span = &source->wish.known.spans[i];

		if (span->events == 0 || (*oldest > 0 && span->first_position >= *oldest))
			continue;
		before = *oldest;
		good = add_name(source, span, 0) && fetch_number(source, "min(position)", 0, INT64_MAX, oldest);
	}
	return good;
}

/* Fails if the table lacks events that the server has removed. Without a start, the oldest rows may have expired. */
static bool
check_known_ranges(ClickhouseSource *source, int64_t behind)
{
	const OutboxReplayFilter *filter = source->wish.filter;
	OutboxReplaySource *base = &source->base;
	int64_t		oldest = 0;

	if (!find_oldest(source, &oldest) || !fetch_number(source, "max(position)", 0, INT64_MAX, &base->last_position))
		return false;
	base->first_position = source->wish.known.count == 0 ? oldest : 0;
	for (int i = 0; i < source->wish.known.count; i++)
	{
		const OutboxSpan *span = &source->wish.known.spans[i];
		int64_t		found = 0;

		if (span->events == 0 || !outbox_replay_wants(filter, behind, span) ||
			(span->first_position < oldest && !outbox_replay_has_start(filter, behind)))
			continue;
		if (!fetch_number(source, "uniqExact(position)", span->first_position, span->last_position, &found))
			return false;
		/* The database may have had another name in between. */
		if (found < span->events &&
			!(add_name(source, span, span->first_position) && fetch_number(source, "uniqExact(position)", span->first_position, span->last_position, &found)))
			return false;
		if (found < span->events && !(span->elsewhere && span->last_position > base->last_position && !outbox_replay_has_end(filter)))
			return outbox_source_fail(base, "ClickHouse has only %lld of the %lld events of range %lld, at positions %lld to %lld", (long long) found,
									  (long long) span->events, (long long) span->range, (long long) span->first_position, (long long) span->last_position);
	}
	return check_doubtful(source) && fetch_number(source, "max(position)", 0, INT64_MAX, &base->last_position) &&
		fetch_number(source, "max(created_at)", base->last_position, base->last_position, &base->last_time);
}

/* ------------------------------------------------------------------- events */

static void
put_filter(OutboxBuffer *query, const OutboxReplayFilter *filter)
{
	char		from[64] = "";
	char		to[64] = "z";

	if (filter->from_time > YEAR_5_US)
		outbox_encode_time(filter->from_time, from);
	if (filter->to_time < YEAR_10000_US)
		outbox_encode_time(filter->to_time, to);
	outbox_clickhouse_put_value(query, "created_at >= ", from);
	outbox_clickhouse_put_value(query, " AND created_at <= ", to);
	outbox_clickhouse_put_value(query, " AND event_type = ", filter->event_type);
	outbox_clickhouse_put_value(query, " AND aggregate_type = ", filter->aggregate_type);
	outbox_clickhouse_put_value(query, " AND aggregate_id = ", filter->aggregate_id);
}

/* Counts what the pages must bring. The conditions must not change after this. */
static bool
begin_tally(ClickhouseSource *source, int64_t behind)
{
	source->tally = (OutboxTally) {
		.server = &source->server,
		.wish = &source->wish,
		.whose = source->whose.data,
		.wanted = source->wanted.data,
		.behind = behind,
		.newest = source->base.last_position,
	};
	return fetch_number(source, "min(position)", 0, INT64_MAX, &source->tally.oldest) &&
		(outbox_tally_count(&source->tally, source->base.note) || complain(source));
}

static bool
fetch_page(ClickhouseSource *source)
{
	char	   *query;
	bool		good;

	if (asprintf(&query,
				 "SELECT position, event_id, aggregate_type, aggregate_id, event_type, subject, payload_kind,"
				 " if(payload_kind = 'x', '', payload) AS payload_plain, if(payload_kind = 'x', hex(payload), '') AS payload_hex,"
				 " headers, occurred_at, created_at, not_before, content_type, dataschema, aggregate_version, state%s"
				 " FROM %s WHERE (%s) AND state = 'published' AND position >= %lld AND (position > %lld OR toString(event_id) > '%s')"
				 " AND position <= %lld AND %s ORDER BY position, toString(event_id) LIMIT " PAGE " FORMAT JSONEachRow",
				 source->wish.with_streams ? ", stream" : "", source->server.table, source->whose.data, (long long) source->last,
				 (long long) source->last, source->last_id, (long long) source->wish.filter->to_position, source->wanted.data) < 0)
		return outbox_source_fail(&source->base, "out of memory");
	source->at = 0;
	good = outbox_clickhouse_post(&source->server, query, strlen(query));
	free(query);
	return (good && outbox_tally_page(&source->tally)) || complain(source);
}

/* Takes the next line of the page apart. */
static bool
read_line(ClickhouseSource *source, OutboxRow *row)
{
	char	   *line = source->server.answer.data + source->at;
	size_t		length = (size_t) (strchrnul(line, '\n') - line);
	const char *wrong = line;

	source->at += length + 1;
	if (strncmp(line, "{\"position\"", strlen("{\"position\"")) == 0)
		wrong = outbox_replay_line_read(&source->line, line, length, row);
	if (wrong == NULL && row->position < source->last)
		wrong = "it is out of order";
	if (wrong != NULL)
		return outbox_clickhouse_fail(&source->server, "a row can't be used: %s", wrong) || complain(source);
	source->last = row->position;
	outbox_encode_uuid(row->event_id.data, source->last_id);
	return true;
}

static OutboxSourceResult
next(OutboxReplaySource *base, OutboxRow *row)
{
	ClickhouseSource *source = (ClickhouseSource *) base;
	OutboxNovelty novelty = OUTBOX_EVENT_AGAIN;

	while (novelty == OUTBOX_EVENT_AGAIN)
	{
		if (source->at >= source->server.answer.length && !fetch_page(source))
			return OUTBOX_SOURCE_FAILED;
		if (source->server.answer.length == 0)
			return OUTBOX_SOURCE_END;
		if (!read_line(source, row))
			return OUTBOX_SOURCE_FAILED;
		if (outbox_replay_filter_matches(source->wish.filter, source->wish.envelope, row))
			novelty = outbox_replay_hand(&source->handed, row, base->error);
	}
	return novelty == OUTBOX_EVENT_NEW ? OUTBOX_SOURCE_ROW : OUTBOX_SOURCE_FAILED;
}

static void
close_source(OutboxReplaySource *base)
{
	ClickhouseSource *source = (ClickhouseSource *) base;

	outbox_clickhouse_close(&source->server);
	free(source->whose.data);
	free(source->later.data);
	free(source->wanted.data);
	free(source->line.headers.data);
	free(source->tally.blocks.data);
	free(source);
}

static OutboxReplaySource *
open_table(const OutboxArchiveWish *wish, int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	ClickhouseSource *source = malloc(sizeof(ClickhouseSource));

	if (source == NULL)
	{
		strcpy(error, "out of memory");
		return NULL;
	}
	/* "z" sorts after every id. */
	*source = (ClickhouseSource) {.base = {.next = next, .close = close_source}, .wish = *wish, .last_id = "z", .at = SIZE_MAX};
	source->last = behind > wish->filter->from_position - 1 ? behind : wish->filter->from_position - 1;
	add_lineage(source, wish->lineage);
	put_filter(&source->wanted, wish->filter);
	if (outbox_clickhouse_open(&source->server, wish->place, wish->go_on) ? check_known_ranges(source, behind) && begin_tally(source, behind) : complain(source))
		return &source->base;
	memcpy(error, source->base.error, OUTBOX_SOURCE_TEXT_SIZE);
	close_source(&source->base);
	return NULL;
}

/* Only the first row after a takeover has notes. A table without the column has none. */
static bool
fetch_notes(ClickhouseSource *source, OutboxBuffer *notes)
{
	const char *row = "";
	bool has_column;

	if (!outbox_clickhouse_has_column(&source->server, "takeovers", &has_column))
		return complain(source);
	if (has_column)
		row = outbox_clickhouse_select(&source->server, "arrayStringConcat(groupUniqArray(ifNull(takeovers, '')), ' ') FROM %s WHERE (%s)",
									   source->server.table, source->whose.data);
	outbox_replay_add_notes(notes, row);
	return row != NULL || complain(source);
}

OutboxReplaySource *
outbox_replay_clickhouse_open(const OutboxArchiveWish *wish, int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	ClickhouseSource *source = (ClickhouseSource *) open_table(wish, behind, error);
	OutboxBuffer notes = {0};
	OutboxArchiveTurns turns;
	bool good;

	if (source == NULL)
		return NULL;
	turns = (OutboxArchiveTurns) {&notes, source->tally.oldest, source->base.last_position, open_table};
	good = fetch_notes(source, &notes) && outbox_replay_check_turns(&turns, wish, behind, source->base.error);
	free(notes.data);
	if (good)
		return &source->base;
	memcpy(error, source->base.error, OUTBOX_SOURCE_TEXT_SIZE);
	close_source(&source->base);
	return NULL;
}
