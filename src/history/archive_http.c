/*
 * archive_http.c
 *	  Sends rows to ClickHouse: one INSERT over HTTP, a part at a time.
 *
 * It must not know PostgreSQL: libcurl's
 * threads (it looks names up in one) must never meet its signal handlers, so all
 * signals are blocked around every call that may start one. Only
 * outbox_archive_http_wait() waits, and it starts no thread.
 *
 * What the server answers is shown in printable ASCII, and without the password.
 */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif

#include "history/archive_http.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/signals.h"
#include "history/clickhouse.h"

/* Not a byte in either direction for so long: given up. */
#define SILENCE_SECONDS 120L

#define QUERY_SIZE 2048

struct ArchiveHttp
{
	CURLM	   *multi;
	OutboxClickhouse server;
	struct curl_slist *headers;
	bool		is_query;		/* and not an INSERT */

	const char *rows;			/* the part that isn't on its way yet */
	size_t		rows_left;
	bool		rows_end;		/* there will be no other */
	bool		paused;			/* libcurl waits for the next part */

	char		answer[ARCHIVE_ANSWER_SIZE]; /* the beginning of it */
	size_t		answer_length;
};

/* --------------------------------------------------------------- callbacks */

static size_t
read_rows(char *buffer, size_t size, size_t count, void *arg)
{
	ArchiveHttp *http = arg;
	size_t		length = size * count < http->rows_left ? size * count : http->rows_left;

	if (length == 0)
	{
		http->paused = !http->rows_end;
		return http->rows_end ? 0 : CURL_READFUNC_PAUSE;
	}
	memcpy(buffer, http->rows, length);
	http->rows += length;
	http->rows_left -= length;
	return length;
}

static size_t
take_answer(char *data, size_t size, size_t count, void *arg)
{
	ArchiveHttp *http = arg;

	for (size_t i = 0; i < size * count && http->answer_length + 1 < ARCHIVE_ANSWER_SIZE; i++)
	{
		bool		printable = data[i] >= ' ' && data[i] <= '~';

		http->answer[http->answer_length++] = data[i] == '\n' ? ' ' : printable ? data[i] :
																				  '?';
	}
	return size * count;
}

/* --------------------------------------------------------------------- URL */

void
outbox_archive_http_mask(const char *url, char *buffer, size_t size)
{
	const char *host = strstr(url, "://");
	size_t		scheme = host == NULL ? 0 : (size_t) (host + 3 - url);
	size_t		authority = strcspn(url + scheme, "/?#");
	const char *sign = memrchr(url + scheme, '@', authority);

	snprintf(buffer, size, "%.*s%s", (int) scheme, url, sign == NULL ? url + scheme : sign + 1);
}

/* ------------------------------------------------------------------ opening */

static bool
prepare_transfer(ArchiveHttp *http, const char *columns)
{
	CURL	   *easy = http->server.curl;
	char		query[QUERY_SIZE];
	struct curl_slist *more;

	http->is_query = columns == NULL;
	if (!http->is_query &&
		(snprintf(query, sizeof(query), "query=INSERT INTO %s (%s) FORMAT TabSeparated", http->server.table, columns) >= (int) sizeof(query) ||
		 curl_url_set(http->server.url, CURLUPART_QUERY, query, CURLU_URLENCODE | CURLU_APPENDQUERY) != CURLUE_OK))
		return false;
	/* Its length isn't known before it ends; and no time is spent on asking whether it may come. */
	http->headers = curl_slist_append(NULL, "Transfer-Encoding: chunked");
	more = http->headers == NULL ? NULL : curl_slist_append(http->headers, "Expect:");
	return more != NULL &&
		curl_easy_setopt(easy, CURLOPT_HTTPHEADER, http->headers) == CURLE_OK &&
		curl_easy_setopt(easy, CURLOPT_READFUNCTION, read_rows) == CURLE_OK &&
		curl_easy_setopt(easy, CURLOPT_READDATA, http) == CURLE_OK &&
		curl_easy_setopt(easy, CURLOPT_WRITEFUNCTION, take_answer) == CURLE_OK &&
		curl_easy_setopt(easy, CURLOPT_WRITEDATA, http) == CURLE_OK &&
		curl_easy_setopt(easy, CURLOPT_UPLOAD_BUFFERSIZE, 256 * 1024L) == CURLE_OK &&
		curl_multi_add_handle(http->multi, easy) == CURLM_OK;
}

ArchiveHttp *
outbox_archive_http_open(const char *url, const char *columns, ArchiveError *error)
{
	ArchiveHttp *http = calloc(1, sizeof(ArchiveHttp));
	sigset_t	before;
	bool		good;

	outbox_signals_block(&before);
	good = http != NULL && curl_global_init(CURL_GLOBAL_DEFAULT) == CURLE_OK && (http->multi = curl_multi_init()) != NULL &&
		outbox_clickhouse_open(&http->server, url, SILENCE_SECONDS) && prepare_transfer(http, columns);
	outbox_signals_restore(&before);
	if (good)
		return http;
	outbox_archive_complain(error, ARCHIVE_SYSTEM, 0, "could not use the URL");
	outbox_archive_http_close(http);
	return NULL;
}

void
outbox_archive_http_close(ArchiveHttp *http)
{
	sigset_t	before;

	if (http == NULL)
		return;
	outbox_signals_block(&before);
	if (http->multi != NULL && http->server.curl != NULL)
		curl_multi_remove_handle(http->multi, http->server.curl);
	outbox_clickhouse_close(&http->server);
	curl_multi_cleanup(http->multi);
	curl_slist_free_all(http->headers);
	free(http);
	outbox_signals_restore(&before);
}

/* ------------------------------------------------------------------ sending */

void
outbox_archive_http_give(ArchiveHttp *http, const char *rows, size_t length)
{
	http->rows = rows;
	http->rows_left = length;
	http->rows_end = length == 0;
}

/* The transfer has ended, in one way or another. */
static ArchiveHttpState
judge(ArchiveHttp *http, CURLcode result, ArchiveError *error)
{
	long		status = 0;

	http->answer[http->answer_length] = '\0';
	(void) curl_easy_getinfo(http->server.curl, CURLINFO_RESPONSE_CODE, &status);
	if (http->is_query && http->rows_end && status == 200 && result == CURLE_OK && strncmp(http->answer, ARCHIVE_ANSWER, strlen(ARCHIVE_ANSWER)) == 0)
		return ARCHIVE_HTTP_DONE;
	outbox_clickhouse_hide_password(&http->server, http->answer);
	outbox_clickhouse_hide_password(&http->server, http->server.error);
	/* An answer that came before all was sent says more than that the connection is closed. */
	if (!http->is_query && http->answer_length > 0)
		outbox_archive_complain(error, ARCHIVE_SYSTEM, 0, "the server answers with status %ld: error %ld for the INSERT, whose text is in PostgreSQL's log",
								status, strncmp(http->answer, "Code: ", 6) == 0 ? strtol(http->answer + 6, NULL, 10) : 0);
	else if (status != 0 && status != 200)
		outbox_archive_complain(error, ARCHIVE_SYSTEM, 0, "the server answers with status %ld: %s", status, http->answer);
	else if (result != CURLE_OK)
		outbox_archive_complain(error, ARCHIVE_SYSTEM, 0, "%s", http->server.error[0] != '\0' ? http->server.error : curl_easy_strerror(result));
	else if (http->is_query)
		outbox_archive_complain(error, ARCHIVE_SYSTEM, 0, "the server answers a query with: %s", http->answer_length > 0 ? http->answer : "nothing");
	else if (!http->rows_end || http->rows_left > 0)
		outbox_archive_complain(error, ARCHIVE_SYSTEM, 0, "the server answered before it had received all rows");
	else
		return ARCHIVE_HTTP_DONE;
	return ARCHIVE_HTTP_FAILED;
}

static ArchiveHttpState
step(ArchiveHttp *http, ArchiveError *error)
{
	CURLMsg	   *message;
	int			running;
	int			queued;

	if (http->paused && (http->rows_left > 0 || http->rows_end))
	{
		http->paused = false;
		(void) curl_easy_pause(http->server.curl, CURLPAUSE_CONT);
	}
	if (curl_multi_perform(http->multi, &running) != CURLM_OK)
	{
		outbox_archive_complain(error, ARCHIVE_SYSTEM, 0, "libcurl fails");
		return ARCHIVE_HTTP_FAILED;
	}
	while ((message = curl_multi_info_read(http->multi, &queued)) != NULL)
	{
		if (message->msg == CURLMSG_DONE)
			return judge(http, message->data.result, error);
	}
	return http->rows_left == 0 && !http->rows_end ? ARCHIVE_HTTP_WANTS_MORE : ARCHIVE_HTTP_WAITS;
}

ArchiveHttpState
outbox_archive_http_step(ArchiveHttp *http, ArchiveError *error)
{
	sigset_t	before;
	ArchiveHttpState state;

	outbox_signals_block(&before);
	state = step(http, error);
	outbox_signals_restore(&before);
	return state;
}

const char *
outbox_archive_http_answer(const ArchiveHttp *http)
{
	return http->answer + (http->is_query ? strlen(ARCHIVE_ANSWER) : 0);
}

void
outbox_archive_http_wait(ArchiveHttp *http, int milliseconds)
{
	(void) curl_multi_poll(http->multi, NULL, 0, milliseconds, NULL);
}
