/*
 * replay_archive.h
 *	  Events of a replay from an archive, in files or in ClickHouse.
 *
 * Plain C.
 */
#ifndef OUTBOX_REPLAY_ARCHIVE_H
#define OUTBOX_REPLAY_ARCHIVE_H

#include "history/archive_file.h"
#include "history/lineage.h"
#include "history/replay_gap.h"

/* What is wanted of an archive; all of it must live as long as the source. */
typedef struct OutboxArchiveWish
{
	const char *place;			/* a directory, or the URL of a table */
	const char *database;		/* whose events; NULL: those of the only one in the directory */
	const OutboxReplayFilter *filter;
	const OutboxEnvelope *envelope;
	bool (*go_on)(void *arg);	/* called now and then during long work, which its false ends */
	OutboxKnownRanges known;
	void (*use_settings)(const ArchiveManifest *manifest); /* optional: may change the envelope before a file's events are read */
	bool		with_streams;	/* reads the column "stream", which the table must have */
	const OutboxLineage *lineage; /* NULL: the caller has no records, and asks by the name */
	const char *takeovers; /* the caller's own notes, which older archives lack; NULL: none */
} OutboxArchiveWish;

#define OUTBOX_DOUBTFUL_EVENTS                                                                                        \
	"the archive has further events of database \"%s\" from position %lld, which may not belong to this copy of it; " \
	"leave them out by position or time, or replay them with outbox-replay --database"

/* The events that match, behind a position. NULL: error says why not. */
extern OutboxReplaySource *outbox_replay_archive_open(const OutboxArchiveWish *wish, int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE]);
extern OutboxReplaySource *outbox_replay_clickhouse_open(const OutboxArchiveWish *wish, int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE]);

#endif							/* OUTBOX_REPLAY_ARCHIVE_H */
