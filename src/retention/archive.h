/*
 * archive.h
 *	  Writes a range of the log out before retention removes it.
 */
#ifndef OUTBOX_ARCHIVE_H
#define OUTBOX_ARCHIVE_H

#include "history/archive_file.h"
#include "history/archive_line.h"
#include "retention/step.h"
#include "runtime/compat.h"

/* A range whose archive is durable, if one is wanted at all. */
typedef struct OutboxArchived
{
	bool		wanted;
	int64		range;			/* its generation */
	int64		ledger_rows;	/* while its ledger has so many, nothing of it was published since */
	Datum		kept;			/* bigint[]: what isn't in the archive, and stays */
	int			kept_count;
	bool		routed;			/* the database has routes, or another stream than outbox.stream took events of the range */
	char		lineage[ARCHIVE_LINEAGE_SIZE]; /* the database's id in outbox.lineage */
} OutboxArchived;

/*
 * Sees to it that all of a sealed child that doesn't stay is in the archive, if
 * none is wanted. Without a lock or a transaction while it
 * writes and sends. False: it isn't so yet; outbox.ranges() and the log say why.
 * archived: in the current memory context.
 */
extern bool outbox_archive_range(const OutboxRetention *retention, int child, OutboxArchived *archived);

/* A row of outbox.takeover_notes(). */
typedef struct OutboxArchiveNote
{
	int64 due;
	const char *text;
} OutboxArchiveNote;

/* archive_rows.c: the rows of a sealed child, without some, in batches. */
typedef struct OutboxArchiveRows
{
	const OutboxRetention *retention;
	int			child;
	const int64 *kept;			/* ascending; passed over */
	int			kept_count;
	bool		as_lines;		/* for a file; else for ClickHouse */
	bool		with_streams;	/* otherwise the format is exactly that of version 1.0.0 */
	const char *database;		/* in UTF-8 */
	int64		archived_at;	/* seconds since 1970 */
	OutboxArchiveNote *notes; /* in the order in which they are due */
	int note_count;

	int notes_passed; /* so many were due at the rows so far */
	int64		position;		/* looked at up to here */
	bool		at_end;
	bool		changed;		/* one of them isn't terminal any more */
	bool		lookup_denied;	/* ClickHouse has confirmed them, but the user may not look them up */
	OutboxBuffer buffer;		/* the batch; the caller frees its data */

	int64		events;			/* these of all batches so far */
	int64		first_position;
	int64		last_position;
	int64		text_bytes;
	int64		paused_us;		/* for live traffic */
	TimestampTz	first_time;		/* lowest and highest created_at */
	TimestampTz	last_time;
} OutboxArchiveRows;

/* Loads the notes that no earlier range has put into this kind of archive. Call it outside a transaction. */
extern void outbox_archive_rows_load_notes(OutboxArchiveRows *rows, int64 range, char kind);

/* Returns the notes from this index on that were due at the rows so far, as a palloc'd text. */
extern char *outbox_archive_rows_notes(const OutboxArchiveRows *rows, int first);

/* Reads the next batch, in a transaction of its own. False: there is none. */
extern bool outbox_archive_rows_next(OutboxArchiveRows *rows);

/* Raises what a function in plain C has said. */
extern OUTBOX_NORETURN void outbox_archive_raise(const ArchiveError *error);

/* archive_table.c */

/*
 * Returns when the table of outbox.archive_url has the rows, or they have changed, and raises an error otherwise.
 * The result is true if they were sent earlier and are still there.
 */
extern bool outbox_archive_to_table(OutboxArchiveRows *rows, const OutboxArchived *archived, const char *destination, bool was_sent);

#endif /* OUTBOX_ARCHIVE_H */
