/*
 * clickhouse.c
 *	  The client of a ClickHouse table, for the archive and for replays.
 *
 * Status 200 proves little. An error can follow the first rows, and a user's
 * profile can make the server return a part of a result as if it were all.
 *
 * libcurl looks names up in a thread, which must never run the owner's signal
 * handlers. So signals are blocked around the call that may start one.
 */
#include "history/clickhouse.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/signals.h"

#define CONNECT_TIMEOUT_S 10L
#define SILENCE_S 120L
#define WAIT_MS 100
#define ANSWER_BYTES (32 << 20)

/* A row begins with this, and an error does not. */
#define MARK "answer"

bool
outbox_clickhouse_fail(OutboxClickhouse *server, const char *format, ...)
{
	size_t length = server->password == NULL ? 0 : strlen(server->password);
	va_list arguments;

	va_start(arguments, format);
	vsnprintf(server->error, sizeof(server->error), format, arguments);
	va_end(arguments);
	/* A server's error may repeat what it was sent. */
	for (char *at = server->error; length > 0 && (at = strstr(at, server->password)) != NULL; at += length)
		memset(at, '*', length);
	for (char *c = server->error; *c != '\0'; c++)
	{
		if (*c < ' ' || *c > '~')
			*c = *c == '\n' ? ' ' : '?';
	}
	return false;
}

static size_t
take_answer(char *bytes, size_t size, size_t count, void *arg)
{
	OutboxClickhouse *server = arg;
	const char *end = server->answer.length > ANSWER_BYTES ? memrchr(bytes, '\n', size * count) : NULL;

	server->is_cut = end != NULL;
	outbox_buffer_put(&server->answer, bytes, end != NULL ? (size_t) (end + 1 - bytes) : size * count);
	return server->is_cut || server->answer.no_memory ? 0 : size * count;
}

static CURLcode
transfer(OutboxClickhouse *server)
{
	const CURLMsg *message = NULL;
	CURLMcode code = curl_multi_add_handle(server->multi, server->curl);
	sigset_t saved;
	int count;

	while (code == CURLM_OK && server->go_on(NULL))
	{
		outbox_signals_block(&saved);
		code = curl_multi_perform(server->multi, &count);
		outbox_signals_restore(&saved);
		if ((message = curl_multi_info_read(server->multi, &count)) != NULL)
			return message->data.result;
		(void) curl_multi_poll(server->multi, NULL, 0, WAIT_MS, NULL);
	}
	return code == CURLM_OK ? CURLE_ABORTED_BY_CALLBACK : CURLE_FAILED_INIT;
}

/* Returns the error that follows the rows of an answer, or NULL. No row of ours begins as an error does. */
static const char *
find_exception(const char *answer)
{
	for (const char *line = answer; line != NULL; line = strchr(line, '\n'))
	{
		line += strspn(line, "\n");
		if (strncmp(line, "Code: ", strlen("Code: ")) == 0 || strncmp(line, "{\"exception\"", strlen("{\"exception\"")) == 0)
			return line;
	}
	return NULL;
}

bool
outbox_clickhouse_post(OutboxClickhouse *server, const char *body, size_t length)
{
	long status = 0;
	struct curl_header *header;
	const char *exception;
	CURLcode code;

	server->answer.length = 0;
	server->is_cut = false;
	curl_easy_setopt(server->curl, CURLOPT_POSTFIELDSIZE_LARGE, (curl_off_t) length);
	curl_easy_setopt(server->curl, CURLOPT_POSTFIELDS, body);
	code = transfer(server);
	curl_easy_getinfo(server->curl, CURLINFO_RESPONSE_CODE, &status);
	curl_multi_remove_handle(server->multi, server->curl);
	outbox_buffer_put(&server->answer, "", 1);
	if (server->answer.no_memory)
		return outbox_clickhouse_fail(server, "out of memory");
	server->answer.length--;
	if (status != 0 && status != 200)
		return outbox_clickhouse_fail(server, "the server answers with status %ld: %s", status, server->answer.data);
	if ((exception = find_exception(server->answer.data)) != NULL)
		return outbox_clickhouse_fail(server, "the server ends its answer with: %s", exception);
	/* If the server could not receive all of an INSERT, this header may be the only sign. */
	if (status != 0 && curl_easy_header(server->curl, "X-ClickHouse-Exception-Code", 0, CURLH_HEADER, -1, &header) == CURLHE_OK)
		return outbox_clickhouse_fail(server, "the server answers with error %s", header->value);
	return code == CURLE_OK || server->is_cut ||
		outbox_clickhouse_fail(server, "%s", server->curl_error[0] != '\0' ? server->curl_error : curl_easy_strerror(code));
}

const char *
outbox_clickhouse_select(OutboxClickhouse *server, const char *format, ...)
{
	OutboxBuffer *answer = &server->answer;
	char whole[1024];
	char *query;
	va_list arguments;
	bool good;

	snprintf(whole, sizeof(whole), "SELECT '" MARK "', %s FORMAT TabSeparatedRaw", format);
	va_start(arguments, format);
	if (vasprintf(&query, whole, arguments) < 0)
		query = NULL;
	va_end(arguments);
	good = query != NULL ? outbox_clickhouse_post(server, query, strlen(query)) : outbox_clickhouse_fail(server, "out of memory");
	free(query);
	if (good && strncmp(answer->data, MARK "\t", sizeof(MARK)) == 0 && answer->data[answer->length - 1] == '\n')
	{
		answer->data[answer->length - 1] = '\0';
		return answer->data + sizeof(MARK);
	}
	if (good)
		outbox_clickhouse_fail(server, "the server answers a query with: %s", answer->length > 0 ? answer->data : "nothing");
	return NULL;
}

/* A server refuses a setting that it doesn't know, and a read-only user may change none. So only those that differ are sent. */
bool
outbox_clickhouse_set(OutboxClickhouse *server, const char *condition, const char *value)
{
	const char *row = outbox_clickhouse_select(server,
											   "countIf(name = 'read_overflow_mode'), arrayStringConcat(groupArrayIf(concat(name, '=%s'), value != '%s' AND (%s)), '&')"
											   " FROM system.settings",
											   value, value, condition);

	if (row == NULL)
		return false;
	if (strncmp(row, "1\t", 2) != 0)
		return outbox_clickhouse_fail(server, "the user's limits cut results short; set its overflow modes to \"throw\"");
	return row[2] == '\0' || curl_url_set(server->url, CURLUPART_QUERY, row + 2, CURLU_APPENDQUERY) == CURLUE_OK ||
		outbox_clickhouse_fail(server, "could not set %s", row + 2);
}

bool
outbox_clickhouse_prefer(OutboxClickhouse *server, const char *condition, const char *value)
{
	char *earlier = NULL;
	CURLUcode code = curl_url_get(server->url, CURLUPART_QUERY, &earlier, 0);
	bool good;

	if (code != CURLUE_OK && code != CURLUE_NO_QUERY)
		return outbox_clickhouse_fail(server, "out of memory");
	good = outbox_clickhouse_set(server, condition, value);
	if (good && outbox_clickhouse_select(server, "count() FROM system.settings") == NULL)
		good = curl_url_set(server->url, CURLUPART_QUERY, earlier, 0) == CURLUE_OK;
	curl_free(earlier);
	return good;
}

/* User and password move from the URL into a header, so that no log has them. */
static bool
read_url(OutboxClickhouse *server, const char *text)
{
	CURLU	   *url = server->url;
	char	   *path = NULL;
	char	   *user = NULL;
	bool		good;

	if (curl_url_set(url, CURLUPART_URL, text, 0) != CURLUE_OK)
		return false;
	(void) curl_url_get(url, CURLUPART_USER, &user, CURLU_URLDECODE);
	(void) curl_url_get(url, CURLUPART_PASSWORD, &server->password, CURLU_URLDECODE);
	good = curl_url_get(url, CURLUPART_PATH, &path, 0) == CURLUE_OK && outbox_url_read_table(path, server->table) &&
		curl_url_set(url, CURLUPART_USER, NULL, 0) == CURLUE_OK && curl_url_set(url, CURLUPART_PASSWORD, NULL, 0) == CURLUE_OK &&
		curl_url_set(url, CURLUPART_PATH, "/", 0) == CURLUE_OK;
	if (good && user != NULL)
		good = curl_easy_setopt(server->curl, CURLOPT_USERNAME, user) == CURLE_OK &&
			curl_easy_setopt(server->curl, CURLOPT_PASSWORD, server->password == NULL ? "" : server->password) == CURLE_OK;
	else if (good)
		good = curl_easy_setopt(server->curl, CURLOPT_NETRC, (long) CURL_NETRC_OPTIONAL) == CURLE_OK;
	curl_free(user);
	curl_free(path);
	return good;
}

static bool
prepare(OutboxClickhouse *server, const char *url)
{
	CURL	   *curl = server->curl = curl_easy_init();

	server->multi = curl_multi_init();
	server->url = curl_url();
	server->headers = curl_slist_append(NULL, "Expect:");
	return curl != NULL && server->multi != NULL && server->url != NULL && read_url(server, url) &&
		curl_easy_setopt(curl, CURLOPT_CURLU, server->url) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_PROTOCOLS_STR, "http,https") == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_PROXY, "") == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_HTTPHEADER, server->headers) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, take_answer) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_WRITEDATA, server) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_ERRORBUFFER, server->curl_error) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_NOSIGNAL, 1L) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_FORBID_REUSE, 1L) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_TCP_KEEPALIVE, 1L) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_CONNECTTIMEOUT, CONNECT_TIMEOUT_S) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_LOW_SPEED_LIMIT, 1L) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_LOW_SPEED_TIME, SILENCE_S) == CURLE_OK;
}

bool
outbox_clickhouse_open(OutboxClickhouse *server, const char *url, bool (*go_on)(void *arg))
{
	const char *dot;

	server->go_on = go_on;
	if (!prepare(server, url))
		return outbox_clickhouse_fail(server, "the URL of ClickHouse isn't http[s]://[user[:password]@]host[:port]/[database/]table");
	dot = strchr(server->table, '.');
	server->name = dot == NULL ? server->table : dot + 1;
	strcpy(server->database, "currentDatabase()");
	if (dot != NULL)
		snprintf(server->database, sizeof(server->database), "'%.*s'", (int) (dot - server->table), server->table);
	/* A limit on the result only shortens a sorted page, which does no harm. */
	return outbox_clickhouse_set(server, "name IN ('use_query_cache', 'skip_unavailable_shards')", "0") &&
		outbox_clickhouse_set(server, "name LIKE '%overflow_mode%' AND name != 'result_overflow_mode'", "throw");
}

void
outbox_clickhouse_close(OutboxClickhouse *server)
{
	curl_multi_remove_handle(server->multi, server->curl);
	curl_easy_cleanup(server->curl);
	curl_multi_cleanup(server->multi);
	curl_url_cleanup(server->url);
	curl_slist_free_all(server->headers);
	curl_free(server->password);
	free(server->answer.data);
}

/* A column with a default is one that the user has added for another purpose. */
bool
outbox_clickhouse_has_column(OutboxClickhouse *server, const char *name, bool *has_column)
{
	const char *row = outbox_clickhouse_select(server,
											   "count() FROM system.columns WHERE database = %s AND table = '%s'"
											   " AND name = '%s' AND type = 'Nullable(String)' AND default_kind = ''",
											   server->database, server->name, name);

	*has_column = row != NULL && row[0] == '1';
	return row != NULL;
}

void
outbox_clickhouse_put_value(OutboxBuffer *query, const char *sql, const char *value)
{
	static const char escapes[256][8] = {['\''] = "\\'", ['\\'] = "\\\\"};

	if (value == NULL)
		return;
	outbox_buffer_put_text(query, sql);
	outbox_buffer_put_text(query, "'");
	outbox_buffer_put_escaped(query, value, strlen(value), escapes);
	outbox_buffer_put(query, "'", 2);
	query->length -= !query->no_memory;
}

void
outbox_clickhouse_mask(const char *url, char *buffer, size_t size)
{
	const char *host = strstr(url, "://");
	size_t		scheme = host == NULL ? 0 : (size_t) (host + 3 - url);
	size_t		authority = strcspn(url + scheme, "/?#");
	const char *sign = memrchr(url + scheme, '@', authority);

	snprintf(buffer, size, "%.*s%s", (int) scheme, url, sign == NULL ? url + scheme : sign + 1);
}
