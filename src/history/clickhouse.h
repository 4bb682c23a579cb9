/*
 * clickhouse.h
 *	  A handle of libcurl for the URL of a ClickHouse table.
 */
#ifndef OUTBOX_CLICKHOUSE_H
#define OUTBOX_CLICKHOUSE_H

#include <curl/curl.h>

#include "wire/url.h"

typedef struct OutboxClickhouse
{
	CURL	   *curl;
	CURLU	   *url;
	char	   *password;		/* NULL if there is none */
	char		table[OUTBOX_TABLE_SIZE];
	char		error[CURL_ERROR_SIZE];
} OutboxClickhouse;

/* Prepares a zeroed struct for POST requests, which fail after so long a silence. Close it even if this fails. */
extern bool outbox_clickhouse_open(OutboxClickhouse *server, const char *url, long silence_seconds);
extern void outbox_clickhouse_close(OutboxClickhouse *server);

/* Replaces the URL's password by asterisks, because a server's error may repeat what it was sent. */
extern void outbox_clickhouse_hide_password(const OutboxClickhouse *server, char *text);

#define OUTBOX_CLICKHOUSE_QUESTION_SIZE (OUTBOX_TABLE_SIZE + 512)

/* Writes a query whose answer is a short prefix, followed by 1 if the table has the column "stream" as documented, and by 0 otherwise. */
extern void outbox_clickhouse_stream_question(const char *table, const char *prefix, char query[OUTBOX_CLICKHOUSE_QUESTION_SIZE]);

/* Writes a string of ClickHouse's SQL, in quotes. A text that doesn't fit is cut. */
extern void outbox_clickhouse_quote(char *out, size_t size, const char *text);

#endif /* OUTBOX_CLICKHOUSE_H */
