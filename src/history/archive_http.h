/*
 * archive_http.h
 *	  Sends rows to ClickHouse: one INSERT over HTTP, a part at a time.
 */
#ifndef OUTBOX_ARCHIVE_HTTP_H
#define OUTBOX_ARCHIVE_HTTP_H

#include "history/archive_file.h"

/* The result of a query begins with this, which tells it from an error that came with status 200. */
#define ARCHIVE_ANSWER "answer: "
#define ARCHIVE_ANSWER_SIZE 600

typedef struct ArchiveHttp ArchiveHttp;

typedef enum ArchiveHttpState
{
	ARCHIVE_HTTP_WANTS_MORE,	/* all that was given is on its way */
	ARCHIVE_HTTP_WAITS,			/* for the network, see outbox_archive_http_wait() */
	ARCHIVE_HTTP_DONE,			/* the server has confirmed it all */
	ARCHIVE_HTTP_FAILED
} ArchiveHttpState;

/*
 * Begins an INSERT of these columns into the table of a URL
 * (http[s]://[user[:password]@]host[:port]/[database/]table). NULL: it can't be.
 * Without columns, the text that is given is a query instead.
 */
extern ArchiveHttp *outbox_archive_http_open(const char *url, const char *columns, ArchiveError *error);

/* The next rows, which stay where they are until they are on their way; length 0: these were all. */
extern void outbox_archive_http_give(ArchiveHttp *http, const char *rows, size_t length);

/* Does what can be done without waiting. */
extern ArchiveHttpState outbox_archive_http_step(ArchiveHttp *http, ArchiveError *error);

/* Waits until the next step has something to do, but no longer than this. */
extern void outbox_archive_http_wait(ArchiveHttp *http, int milliseconds);

/*
 * Returns the result of a query that is done, without ARCHIVE_ANSWER, or the answer to an INSERT that has failed.
 * That answer can quote rows, so it is no part of the error, which monitors read.
 */
extern const char *outbox_archive_http_answer(const ArchiveHttp *http);

/* NULL is allowed. */
extern void outbox_archive_http_close(ArchiveHttp *http);

/* A URL without user and password, for those who may not know them. */
extern void outbox_archive_http_mask(const char *url, char *buffer, size_t size);

#endif /* OUTBOX_ARCHIVE_HTTP_H */
