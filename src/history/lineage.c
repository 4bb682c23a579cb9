/*
 * lineage.c
 *	  Decides from a database's records whether an archive file belongs to it.
 *
 * A file belongs to it if outbox.archives has its name and checksum. A restored
 * database has forgotten the last files of its original, so those count by the
 * id in their manifests, up to the time that outbox.arm() has recorded.
 */
#include "history/lineage.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static int
compare_file(const void *key, const void *member)
{
	return strcmp(key, *(const char *const *) member);
}

static bool
is_recorded(const OutboxLineage *lineage, const ArchiveManifest *manifest)
{
	char		key[ARCHIVE_NAME_SIZE + ARCHIVE_SHA256_SIZE];

	snprintf(key, sizeof(key), "%s %s", manifest->file, manifest->sha256);
	return lineage->file_count > 0 && bsearch(key, lineage->files, (size_t) lineage->file_count, sizeof(char *), compare_file) != NULL;
}

/* Versions before 1.4.0 had no ids, so the recorded name must do for their files and their databases. */
static bool
has_written(const OutboxAncestor *ancestor, const ArchiveManifest *manifest)
{
	if (ancestor->id != NULL && manifest->lineage[0] != '\0')
		return strcmp(ancestor->id, manifest->lineage) == 0;
	return ancestor->database != NULL && strcmp(ancestor->database, manifest->database) == 0;
}

OutboxKinship
outbox_lineage_judge(const OutboxLineage *lineage, const ArchiveManifest *manifest, const OutboxSpan *span)
{
	OutboxKinship kinship = OUTBOX_FILE_UNRELATED;

	if (is_recorded(lineage, manifest))
		return OUTBOX_FILE_OWN;
	for (int i = 0; i < lineage->count; i++)
	{
		const OutboxAncestor *ancestor = &lineage->ancestors[i];

		if (!has_written(ancestor, manifest))
			continue;
		if (span->last_time <= ancestor->inherited_until)
			return OUTBOX_FILE_OWN;
		if (span->first_time <= ancestor->doubtful_until)
			kinship = OUTBOX_FILE_DOUBTFUL;
		else if (kinship == OUTBOX_FILE_UNRELATED && ancestor->id != NULL)
			kinship = OUTBOX_FILE_LATER;
	}
	return kinship;
}

const OutboxAncestor *
outbox_lineage_unnamed(const OutboxLineage *lineage)
{
	for (int i = 0; i < lineage->count; i++)
	{
		if (lineage->ancestors[i].database == NULL)
			return &lineage->ancestors[i];
	}
	return NULL;
}
