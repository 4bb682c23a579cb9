/*
 * replay_tally.h
 *	  Holds the rows of a ClickHouse table, and the pages that a replay reads, against the ranges that were removed.
 */
#ifndef OUTBOX_REPLAY_TALLY_H
#define OUTBOX_REPLAY_TALLY_H

#include "history/clickhouse.h"
#include "history/replay_archive.h"

/* The caller fills in the first part and zeroes the rest. */
typedef struct OutboxTally
{
	OutboxClickhouse *server;
	const OutboxArchiveWish *wish;
	const char *whose; /* the condition for the database's rows */
	const char *wanted; /* the condition of the filter */
	int64_t behind;
	int64_t oldest; /* the lowest and the highest position of the database's rows */
	int64_t newest;

	OutboxBuffer blocks; /* an array; the caller frees its data */
	size_t next_block; /* the first one that is not read to its end */
	int64_t read; /* so many of its events are read */
	int64_t read_up_to;
} OutboxTally;

/*
 * Counts the rows of the wanted ranges. Returns false, with the server's error set, if some are missing.
 * Writes a note if the count cannot tell.
 */
extern bool outbox_tally_count(OutboxTally *tally, char note[OUTBOX_SOURCE_NOTE_SIZE]);

/*
 * Checks the page in the server's answer before any of its rows is used.
 * Returns false, with the server's error set, if it lacks rows that were counted.
 */
extern bool outbox_tally_page(OutboxTally *tally);

#endif /* OUTBOX_REPLAY_TALLY_H */
