/*
 * lineage.h
 *	  What a database has recorded of its originals, its names and its archive files.
 */
#ifndef OUTBOX_LINEAGE_H
#define OUTBOX_LINEAGE_H

#include "history/archive_file.h"
#include "history/replay_gap.h"

/* A row of outbox.current_lineage(). Times are in microseconds since 1970. */
typedef struct OutboxAncestor
{
	const char *id;				/* NULL: whichever database had the name */
	const char *database;		/* NULL: the name was not recorded */
	int64_t		inherited_until;
	int64_t		doubtful_until;
	int64_t		named_at;		/* it archived nothing under this name before */
} OutboxAncestor;

typedef struct OutboxLineage
{
	const OutboxAncestor *ancestors; /* the database itself is among them */
	int			count;
	const char **files;			/* "NAME SHA256" of each file in outbox.archives, in the order of strcmp() */
	int			file_count;
} OutboxLineage;

typedef enum OutboxKinship
{
	OUTBOX_FILE_UNRELATED,
	OUTBOX_FILE_LATER,			/* an original wrote it after the two had parted */
	OUTBOX_FILE_DOUBTFUL,		/* it may have events from between a restore and outbox.arm() */
	OUTBOX_FILE_OWN
} OutboxKinship;

/* Returns what a file, whose events have this span, is to the database. */
extern OutboxKinship outbox_lineage_judge(const OutboxLineage *lineage, const ArchiveManifest *manifest, const OutboxSpan *span);

/* Returns the row that stands for the names which were not recorded, or NULL if all were. */
extern const OutboxAncestor *outbox_lineage_unnamed(const OutboxLineage *lineage);

#endif							/* OUTBOX_LINEAGE_H */
