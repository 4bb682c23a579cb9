/*
 * clickhouse.h
 *	  The client of a ClickHouse table, for the archive and for replays.
 */
#ifndef OUTBOX_CLICKHOUSE_H
#define OUTBOX_CLICKHOUSE_H

#include <curl/curl.h>

#include "wire/buffer.h"
#include "wire/url.h"

typedef struct OutboxClickhouse
{
	char table[OUTBOX_TABLE_SIZE]; /* as the URL has it, perhaps with its database */
	const char *name; /* without the database */
	char database[OUTBOX_TABLE_SIZE + 2]; /* an expression */
	OutboxBuffer answer; /* to the last request, followed by a NUL. A long one ends early, with a whole line */
	char error[1000]; /* in printable ASCII, without the password */

	/* The rest is private. */
	CURLM *multi;
	CURL *curl;
	CURLU *url;
	struct curl_slist *headers;
	char *password;
	bool (*go_on)(void *arg);
	bool is_cut;
	char curl_error[CURL_ERROR_SIZE];
} OutboxClickhouse;

/*
 * Connects a zeroed struct, which must be closed even if this fails. While a request waits, go_on is called outside
 * of libcurl. It may return false or raise an error. Each function that returns false has set the error.
 */
extern bool outbox_clickhouse_open(OutboxClickhouse *server, const char *url, bool (*go_on)(void *arg));
extern void outbox_clickhouse_close(OutboxClickhouse *server);

extern bool outbox_clickhouse_post(OutboxClickhouse *server, const char *body, size_t length);

/* Runs "SELECT" with this rest, which must give one row. Returns its values with tabs between them, or NULL. */
extern const char *outbox_clickhouse_select(OutboxClickhouse *server, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Gives this value, in all later requests, to the rows of system.settings that meet a condition. */
extern bool outbox_clickhouse_set(OutboxClickhouse *server, const char *condition, const char *value);

/* Does the same, but leaves the settings as they are if the user may not change them. */
extern bool outbox_clickhouse_prefer(OutboxClickhouse *server, const char *condition, const char *value);

/* Finds out whether the table has an optional column as documented. */
extern bool outbox_clickhouse_has_column(OutboxClickhouse *server, const char *name, bool *has_column);

/* Sets the error, and returns false. */
extern bool outbox_clickhouse_fail(OutboxClickhouse *server, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Appends some SQL and a quoted value, unless that is NULL. A NUL follows the buffer's text. */
extern void outbox_clickhouse_put_value(OutboxBuffer *query, const char *sql, const char *value);

/* Writes a URL without its user and password. */
extern void outbox_clickhouse_mask(const char *url, char *buffer, size_t size);

#endif /* OUTBOX_CLICKHOUSE_H */
