/*
 * replay_clickhouse.c
 *	  Events of a replay from the table that outbox.archive_url fills.
 *
 * A page of rows is one query over HTTP, so that no answer is left waiting while
 * events are sent slowly. Rows come by position; one that is there twice, because
 * ClickHouse hasn't merged it yet, is passed over. Only an empty page is the end,
 * because a limit of the server may shorten a page without an error. Must not know PostgreSQL.
 */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif

#include "history/replay_clickhouse.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "history/clickhouse.h"
#include "history/replay_line.h"
#include "wire/encode.h"

#define PAGE "5000"
/* A page of large events ends earlier. */
#define PAGE_BYTES (32 << 20)

#define QUERY_SIZE 4096

/* A server that sends nothing for so long is given up. */
#define SILENCE_S 60L

typedef struct ClickhouseSource
{
	OutboxReplaySource base;
	OutboxClickhouseWish wish;
	OutboxClickhouse server;
	int64_t		behind;
	int64_t		last;			/* position handed out, or passed over */
	char		last_id[37];	/* the next page begins after this event of that position */
	OutboxHanded handed;
	bool		is_checked;		/* against the ranges that the server has archived */
	OutboxBuffer page;
	size_t		at;
	bool		cut;			/* the page was ended by us */
	OutboxLine	line;
} ClickhouseSource;

/* ------------------------------------------------------------------- a page */

static size_t
take_bytes(char *bytes, size_t size, size_t count, void *arg)
{
	ClickhouseSource *source = arg;
	size_t		len = size * count;

	/* The byte behind the page is for a NUL. */
	if (outbox_buffer_grow(&source->page, len + 1) == NULL)
		return 0;
	outbox_buffer_put(&source->page, bytes, len);
	source->cut = source->page.length > PAGE_BYTES && memrchr(source->page.data, '\n', source->page.length) != NULL;
	return source->cut ? 0 : len;
}

static int
look_up(void *arg, curl_off_t down_total, curl_off_t down, curl_off_t up_total, curl_off_t up)
{
	ClickhouseSource *source = arg;

	(void) down_total;
	(void) down;
	(void) up_total;
	(void) up;
	return source->wish.go_on != NULL && !source->wish.go_on(NULL);
}

/* Times are texts that compare as times do. */
static void
put_times(char *out, size_t size, const OutboxReplayFilter *filter)
{
	char		from[64] = "";
	char		to[64] = "z";

	if (filter->from_time > -INT64_C(62000000000000000))
		outbox_encode_time(filter->from_time, from);
	if (filter->to_time < INT64_C(253402300800000000))
		outbox_encode_time(filter->to_time, to);
	snprintf(out, size, " AND created_at >= '%s' AND created_at <= '%s'", from, to);
}

static void
make_query(const ClickhouseSource *source, char *query, size_t size)
{
	char		database[1024];
	char		times[256];

	outbox_clickhouse_quote(database, sizeof(database), source->wish.database);
	put_times(times, sizeof(times), source->wish.filter);
	snprintf(query, size,
			 "SELECT position, event_id, aggregate_type, aggregate_id, event_type, subject, payload_kind,"
			 " if(payload_kind = 'x', '', payload) AS payload_plain, if(payload_kind = 'x', hex(payload), '') AS payload_hex,"
			 " headers, occurred_at, created_at, content_type, dataschema, aggregate_version, state%s"
			 " FROM %s WHERE database = %s AND state = 'published' AND position >= %lld AND (position > %lld OR toString(event_id) > '%s')"
			 " AND position <= %lld%s ORDER BY position, toString(event_id) LIMIT " PAGE " FORMAT JSONEachRow",
			 source->wish.with_streams ? ", stream" : "", source->server.table, database, (long long) source->last, (long long) source->last,
			 source->last_id, (long long) source->wish.filter->to_position, times);
}

/* What the server has to say of an error, in one line. */
static bool
complain(ClickhouseSource *source, const char *what, const char *text, size_t len)
{
	snprintf(source->base.error, sizeof(source->base.error), "could not read from ClickHouse: %s%.*s", what, (int) (len > 900 ? 900 : len), text);
	outbox_clickhouse_hide_password(&source->server, source->base.error);
	for (char *c = source->base.error; *c != '\0'; c++)
	{
		if (*c < ' ' && *c > '\0')
			*c = ' ';
	}
	return false;
}

static bool
fetch_page(ClickhouseSource *source, const char *query)
{
	CURL	   *curl = source->server.curl;
	const char *reason = source->server.error;
	long		status = 0;
	CURLcode	code;

	source->page.length = source->at = 0;
	source->cut = false;
	curl_easy_setopt(curl, CURLOPT_POSTFIELDS, query);
	curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, take_bytes);
	curl_easy_setopt(curl, CURLOPT_WRITEDATA, source);
	curl_easy_setopt(curl, CURLOPT_NOPROGRESS, 0L);
	curl_easy_setopt(curl, CURLOPT_XFERINFOFUNCTION, look_up);
	curl_easy_setopt(curl, CURLOPT_XFERINFODATA, source);
	code = curl_easy_perform(curl);
	curl_easy_getinfo(curl, CURLINFO_RESPONSE_CODE, &status);
	if (source->page.no_memory)
		return complain(source, "out of memory", "", 0);
	if (status != 0 && status != 200)
		return complain(source, "", source->page.data, source->page.length);
	if (code != CURLE_OK && !source->cut)
		return complain(source, reason[0] != '\0' ? reason : curl_easy_strerror(code), "", 0);
	/* A page that was cut ends with its last whole line. */
	while (source->cut && source->page.data[source->page.length - 1] != '\n')
		source->page.length--;
	return true;
}

/* --------------------------------------------------------- archived ranges */

/* Gets an aggregate of the database's rows between two positions. */
static bool
fetch_number(ClickhouseSource *source, const char *aggregate, int64_t first, int64_t last, int64_t *number)
{
	char		database[1024];
	char		query[QUERY_SIZE];
	char	   *end;

	outbox_clickhouse_quote(database, sizeof(database), source->wish.database);
	snprintf(query, sizeof(query), "SELECT %s FROM %s WHERE database = %s AND position >= %lld AND position <= %lld FORMAT TabSeparated",
			 aggregate, source->server.table, database, (long long) first, (long long) last);
	if (!fetch_page(source, query))
		return false;
	if (source->page.length == 0)
		return complain(source, "the answer is empty", "", 0);
	source->page.data[source->page.length] = '\0';
	source->at = source->page.length;
	*number = strtoll(source->page.data, &end, 10);
	return (end != source->page.data && strcmp(end, "\n") == 0) || complain(source, "", source->page.data, source->page.length);
}

/* Fails if the table has lost rows that the server has sent. Without a start, the oldest rows may have expired. */
static bool
check_known_ranges(ClickhouseSource *source)
{
	const OutboxKnownRanges *known = &source->wish.known;
	int64_t		oldest = 0;

	source->is_checked = true;
	if (known->count > 0 && !outbox_replay_has_start(source->wish.filter, source->behind) &&
		!fetch_number(source, "min(position)", 0, INT64_MAX, &oldest))
		return false;
	for (int i = 0; i < known->count; i++)
	{
		const OutboxSpan *span = &known->spans[i];
		int64_t		found = 0;

		if (span->events == 0 || span->first_position < oldest || !outbox_replay_wants(source->wish.filter, source->behind, span))
			continue;
		if (!fetch_number(source, "uniqExact(position)", span->first_position, span->last_position, &found))
			return false;
		if (found >= span->events)
			continue;
		snprintf(source->base.error, sizeof(source->base.error),
				 "ClickHouse has only %lld of the %lld events that were archived of range %lld, at positions %lld to %lld", (long long) found,
				 (long long) span->events, (long long) span->range, (long long) span->first_position, (long long) span->last_position);
		return false;
	}
	return true;
}

/* ------------------------------------------------------------------- events */

/* The next line of the page; NULL: its end. */
static char *
next_line(ClickhouseSource *source, size_t *len)
{
	char	   *line = source->page.data + source->at;
	char	   *end;

	if (source->at >= source->page.length)
		return NULL;
	end = memchr(line, '\n', source->page.length - source->at);
	*len = end == NULL ? source->page.length - source->at : (size_t) (end - line);
	source->at += *len + 1;
	/* There is room for it behind the page. */
	line[*len] = '\0';
	return line;
}

/* Returns the event of a line, or OUTBOX_SOURCE_LATER if that is to be passed over. */
static OutboxSourceResult
read_line(ClickhouseSource *source, char *line, size_t len, OutboxRow *row)
{
	const char *wrong;
	OutboxNovelty novelty;

	/* A query that fails in its middle ends with a message instead of a row. */
	if (line[0] != '{')
	{
		complain(source, "", line, len);
		return OUTBOX_SOURCE_FAILED;
	}
	wrong = outbox_replay_line_read(&source->line, line, len, row);
	if (wrong == NULL && row->position < source->last)
		wrong = "it is out of order";
	if (wrong != NULL)
	{
		complain(source, "a row can't be used: ", wrong, strlen(wrong));
		return OUTBOX_SOURCE_FAILED;
	}
	source->last = row->position;
	outbox_encode_uuid(row->event_id.data, source->last_id);
	if (!outbox_replay_filter_matches(source->wish.filter, source->wish.envelope, row))
		return OUTBOX_SOURCE_LATER;
	novelty = outbox_replay_hand(&source->handed, row, source->base.error);
	if (novelty == OUTBOX_EVENT_FORK)
		return OUTBOX_SOURCE_FAILED;
	return novelty == OUTBOX_EVENT_NEW ? OUTBOX_SOURCE_ROW : OUTBOX_SOURCE_LATER;
}

static OutboxSourceResult
next(OutboxReplaySource *base, OutboxRow *row)
{
	ClickhouseSource *source = (ClickhouseSource *) base;
	OutboxSourceResult result = OUTBOX_SOURCE_LATER;

	if (!source->is_checked && !check_known_ranges(source))
		return OUTBOX_SOURCE_FAILED;
	while (result == OUTBOX_SOURCE_LATER)
	{
		char		query[QUERY_SIZE];
		size_t		len;
		char	   *line = source->page.data == NULL ? NULL : next_line(source, &len);

		if (line != NULL)
		{
			result = read_line(source, line, len, row);
			continue;
		}
		make_query(source, query, sizeof(query));
		if (!fetch_page(source, query))
			return OUTBOX_SOURCE_FAILED;
		if (source->page.length == 0)
			return OUTBOX_SOURCE_END;
	}
	return result;
}

static void
close_source(OutboxReplaySource *base)
{
	ClickhouseSource *source = (ClickhouseSource *) base;

	outbox_clickhouse_close(&source->server);
	free(source->page.data);
	free(source->line.headers.data);
	free(source);
}

OutboxReplaySource *
outbox_replay_clickhouse_open(const OutboxClickhouseWish *wish, int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	ClickhouseSource *source = calloc(1, sizeof(ClickhouseSource));

	if (source == NULL)
	{
		strcpy(error, "out of memory");
		return NULL;
	}
	source->base.next = next;
	source->base.close = close_source;
	source->wish = *wish;
	source->last = behind > wish->filter->from_position - 1 ? behind : wish->filter->from_position - 1;
	source->behind = behind;
	/* This sorts after every id. */
	source->last_id[0] = 'z';
	if (outbox_clickhouse_open(&source->server, wish->url, SILENCE_S))
		return &source->base;
	strcpy(error, source->server.curl == NULL ? "out of memory" : "the URL of ClickHouse isn't http[s]://[user[:password]@]host[:port]/[database/]table");
	close_source(&source->base);
	return NULL;
}

bool
outbox_replay_clickhouse_databases(const OutboxClickhouseWish *wish, char text[OUTBOX_SOURCE_TEXT_SIZE])
{
	ClickhouseSource *source = (ClickhouseSource *) outbox_replay_clickhouse_open(wish, 0, text);
	char		query[QUERY_SIZE];
	bool		good;

	if (source == NULL)
		return false;
	snprintf(query, sizeof(query), "SELECT DISTINCT database FROM %s ORDER BY database LIMIT 10 FORMAT TabSeparatedRaw", source->server.table);
	good = fetch_page(source, query);
	if (good)
		snprintf(text, OUTBOX_SOURCE_TEXT_SIZE, "%.*s", (int) source->page.length, source->page.length > 0 ? source->page.data : "");
	else
		memcpy(text, source->base.error, OUTBOX_SOURCE_TEXT_SIZE);
	close_source(&source->base);
	return good;
}

bool
outbox_replay_clickhouse_has_streams(const OutboxClickhouseWish *wish, bool *has_streams, char text[OUTBOX_SOURCE_TEXT_SIZE])
{
	ClickhouseSource *source = (ClickhouseSource *) outbox_replay_clickhouse_open(wish, 0, text);
	char		query[OUTBOX_CLICKHOUSE_QUESTION_SIZE];
	bool		good;

	if (source == NULL)
		return false;
	outbox_clickhouse_stream_question(source->server.table, "", query);
	good = fetch_page(source, query);
	*has_streams = good && source->page.length > 0 && source->page.data[0] == '1';
	memcpy(text, source->base.error, OUTBOX_SOURCE_TEXT_SIZE);
	close_source(&source->base);
	return good;
}
