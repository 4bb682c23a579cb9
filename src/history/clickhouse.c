/*
 * clickhouse.c
 *	  A handle of libcurl for the URL of a ClickHouse table.
 */
#include "history/clickhouse.h"

#include <stdio.h>
#include <string.h>

#define CONNECT_TIMEOUT_S 10L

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

bool
outbox_clickhouse_open(OutboxClickhouse *server, const char *url, long silence_seconds)
{
	CURL	   *curl = server->curl = curl_easy_init();

	server->url = curl_url();
	return curl != NULL && server->url != NULL && read_url(server, url) &&
		curl_easy_setopt(curl, CURLOPT_CURLU, server->url) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_PROTOCOLS_STR, "http,https") == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_PROXY, "") == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_POST, 1L) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_ERRORBUFFER, server->error) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_NOSIGNAL, 1L) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_TCP_KEEPALIVE, 1L) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_CONNECTTIMEOUT, CONNECT_TIMEOUT_S) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_LOW_SPEED_LIMIT, 1L) == CURLE_OK &&
		curl_easy_setopt(curl, CURLOPT_LOW_SPEED_TIME, silence_seconds) == CURLE_OK;
}

void
outbox_clickhouse_close(OutboxClickhouse *server)
{
	curl_easy_cleanup(server->curl);
	curl_url_cleanup(server->url);
	curl_free(server->password);
}

void
outbox_clickhouse_hide_password(const OutboxClickhouse *server, char *text)
{
	size_t length = server->password == NULL ? 0 : strlen(server->password);

	for (char *at = text; length > 0 && (at = strstr(at, server->password)) != NULL; at += length)
		memset(at, '*', length);
}

/* A column with a default is one that the user has added for another purpose. */
void
outbox_clickhouse_stream_question(const char *table, const char *prefix, char query[OUTBOX_CLICKHOUSE_QUESTION_SIZE])
{
	const char *dot = strchr(table, '.');

	snprintf(query, OUTBOX_CLICKHOUSE_QUESTION_SIZE,
			 "SELECT concat('%s', toString(count())) FROM system.columns WHERE database = %s%.*s%s AND table = '%s'"
			 " AND name = 'stream' AND type = 'Nullable(String)' AND default_kind = '' FORMAT TabSeparated",
			 prefix, dot == NULL ? "currentDatabase()" : "'", dot == NULL ? 0 : (int) (dot - table), table, dot == NULL ? "" : "'",
			 dot == NULL ? table : dot + 1);
}

void
outbox_clickhouse_quote(char *out, size_t size, const char *text)
{
	size_t		len = 0;

	out[len++] = '\'';
	for (; *text != '\0' && len + 4 < size; text++)
	{
		if (*text == '\'' || *text == '\\')
			out[len++] = '\\';
		out[len++] = *text;
	}
	out[len++] = '\'';
	out[len] = '\0';
}
