/*
 * archive_verify.c
 *	  outbox.verify_archive(): whether the archive is what it should be.
 *
 * Three things are compared: the files, their manifests, and outbox.archives.
 * Every file is read to its end. It is looked for where it was written, and then
 * in outbox.archive_directory, as an archive may have been moved.
 */
#include "log/catalog.h"
#include "log/text.h"
#include "retention/archive.h"

#include <unistd.h>

#include "commands/dbcommands.h"
#include "executor/spi.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "storage/fd.h"
#include "utils/builtins.h"

#include "runtime/settings.h"

PG_FUNCTION_INFO_V1(outbox_verify_archive);

enum
{
	COLUMN_RANGE,
	COLUMN_DIRECTORY,
	COLUMN_FILE,
	COLUMN_FIRST_POSITION,
	COLUMN_LAST_POSITION,
	COLUMN_EVENTS,
	COLUMN_PROBLEM,
	COLUMN_SHA256, /* only in the query */
	COLUMNS
};

/* The files that should be there; ranges between them that are neither archived nor in the log; and unknown files among $1, in directory $2. */
static const char query[] =
	"(SELECT range, directory, file, first_position, last_position, events, NULL::text, coalesce(sha256, '')"
	" FROM outbox.archive_files ORDER BY range, archived_at)"
	" UNION ALL (SELECT g, NULL, NULL, p.first_position, p.last_position, NULL, 'a gap: this range was removed without having been archived', NULL"
	" FROM (SELECT min(range) AS lo, max(range) AS hi FROM outbox.archives WHERE kind = 'f') a,"
	" LATERAL generate_series(a.lo, a.hi) g LEFT JOIN outbox.purges p ON p.generation = g"
	" WHERE NOT EXISTS (SELECT FROM outbox.archives o WHERE o.range = g AND o.kind = 'f' AND o.state = 'd')"
	" AND NOT EXISTS (SELECT FROM outbox.ring r WHERE r.generation = g) ORDER BY g)"
	" UNION ALL (SELECT NULL, $2, f, p[1]::bigint, p[2]::bigint, NULL, 'outbox.archives does not know this file', NULL"
	" FROM string_to_table($1, '/') f, regexp_match(f, '-([0-9]+)-([0-9]+)[.a-z]+$') p"
	" WHERE f <> '' AND NOT EXISTS (SELECT FROM outbox.archive_files a WHERE a.file = f) ORDER BY f COLLATE \"C\")";

/*
 * Reading stops here when the session is asked to: the error must not leave
 * before the reader is closed.
 */
static bool
may_go_on(void *arg)
{
	return !(InterruptPending && (QueryCancelPending || ProcDiePending));
}

/* Whether the manifest and outbox.archives mean the same file. */
static bool
agrees(const Datum *row, const ArchiveManifest *manifest)
{
	return strcmp(manifest->sha256, TextDatumGetCString(row[COLUMN_SHA256])) == 0 &&
		manifest->events == DatumGetInt64(row[COLUMN_EVENTS]) && manifest->range == DatumGetInt64(row[COLUMN_RANGE]) &&
		manifest->first_position == DatumGetInt64(row[COLUMN_FIRST_POSITION]) && manifest->last_position == DatumGetInt64(row[COLUMN_LAST_POSITION]);
}

/* What is wrong with a file; NULL: nothing. Sets the row's directory to where it was found. */
static const char *
problem_of(Datum *row)
{
	char	   *file = TextDatumGetCString(row[COLUMN_FILE]);
	char	   *path = psprintf("%s/%s", TextDatumGetCString(row[COLUMN_DIRECTORY]), file);
	ArchiveManifest manifest;
	ArchiveError error;

	if (access(path, F_OK) != 0)
	{
		path = psprintf("%s/%s", outbox_archive_directory, file);
		if (outbox_archive_directory[0] == '\0' || access(path, F_OK) != 0)
			return "the file is missing";
		row[COLUMN_DIRECTORY] = outbox_text_datum(outbox_archive_directory);
	}
	if (!outbox_archive_manifest_read(path, &manifest, &error))
		return error.kind == ARCHIVE_MISSING ? "the manifest is missing" : pstrdup(error.text);
	if (strcmp(manifest.file, file) != 0)
		return "the manifest belongs to another file";
	if (!agrees(row, &manifest))
		return "the manifest does not match the file's row in outbox.archives";
	return outbox_archive_verify(path, &manifest, may_go_on, NULL, &error) ? NULL : pstrdup(error.text);
}

/* The files of this database's name in outbox.archive_directory, with a slash after each. */
static const char *
list_files(void)
{
	char		prefix[ARCHIVE_NAME_SIZE];
	StringInfo	files = makeStringInfo();
	DIR		   *folder = AllocateDir(outbox_archive_directory);
	struct dirent *entry;

	outbox_archive_prefix(outbox_text_to_utf8(get_database_name(MyDatabaseId)), prefix);
	while ((entry = ReadDirExtended(folder, outbox_archive_directory, DEBUG1)) != NULL)
	{
		if (strncmp(entry->d_name, prefix, strlen(prefix)) == 0 && outbox_archive_parse_name(entry->d_name, NULL, NULL, NULL))
			appendStringInfo(files, "%s/", entry->d_name);
	}
	FreeDir(folder);
	return files->data;
}

/* outbox.verify_archive() */
Datum
outbox_verify_archive(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;
	Oid			types[] = {TEXTOID, TEXTOID};
	Datum		values[] = {outbox_text_datum(list_files()), outbox_text_datum(outbox_archive_directory)};

	InitMaterializedSRF(fcinfo, 0);
	outbox_spi_connect();
	outbox_spi_read(query, lengthof(types), types, values);
	for (uint64 i = 0; i < SPI_processed; i++)
	{
		Datum		row[COLUMNS];
		bool		nulls[COLUMNS];
		const char *problem;

		heap_deform_tuple(SPI_tuptable->vals[i], SPI_tuptable->tupdesc, row, nulls);
		if (nulls[COLUMN_PROBLEM] && (problem = problem_of(row)) != NULL)
		{
			row[COLUMN_PROBLEM] = outbox_text_datum(problem);
			nulls[COLUMN_PROBLEM] = false;
		}
		CHECK_FOR_INTERRUPTS();
		tuplestore_putvalues(result->setResult, result->setDesc, row, nulls);
	}
	SPI_finish();
	return (Datum) 0;
}
