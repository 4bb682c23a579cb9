/*
 * archive.c
 *	  Writes a range of the log out before retention removes it: to a file in
 *	  outbox.archive_directory, and to outbox.archive_url.
 *
 * Called by the cleaner for a range that can go, between its transactions. The
 * plan says which positions stay in the database; all others are terminal, and
 * nobody writes into the child any more, so they can be read and written out at
 * leisure, without a lock or a snapshot that anybody could wait for. What may
 * still happen meanwhile (an event that stays is published, a dead letter is
 * redriven) is noticed under the lock of the TRUNCATE, see retire.c: by the
 * number of rows in the ledger, and by outbox.range_keeps_dead(). Then the range
 * is archived anew, and the new file takes the place of the old one.
 *
 * outbox.archives remembers what is durable, so that it isn't written again
 * after a crash, or while only the lock can't be had. It knows the checksum of a
 * file before the file gets its name: what has the name already and isn't known
 * is somebody else's, and not touched. If it has the same checksum, as after a
 * recovery to before it was written, it is adopted: it counts, and never changes.
 */
#include "retention/archive.h"

#include <sys/stat.h>

#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_type.h"
#include "commands/dbcommands.h"
#include "common/file_perm.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/memutils.h"

#include "history/archive_write.h"
#include "history/clickhouse.h"
#include "log/held.h"
#include "log/log.h"
#include "log/text.h"
#include "runtime/lock_waits.h"
#include "runtime/settings.h"
#include "runtime/test_points.h"
#include "runtime/worker.h"
#include "wire/encode.h"

/*
 * Whether row "o" of outbox.archives was written since this server came up. An older one may have come with a copy of
 * the data directory, which has the same system identifier, and whose original may have removed the file's events.
 */
#define WRITTEN_HERE "o.adopted IS NOT TRUE AND o.archived_at > greatest(pg_catalog.pg_postmaster_start_time(), pg_catalog.pg_last_xact_replay_timestamp())"

/* A range on its way into one place. */
typedef struct Job
{
	const OutboxRetention *retention;
	OutboxArchived *archived;
	char		kind;			/* as in outbox.archives: f, u */
	const char *destination;
	bool		was_done;		/* outbox.archives says so, which may be out of date */
	bool		adopted;		/* somebody else has written the same file */
	OutboxArchiveRows rows;
	ArchiveManifest manifest;	/* file is empty if there is none */
	int64		id;				/* of the row in outbox.archives */
} Job;

/* What was in the way of the range, for outbox.archive_troubles; empty: nothing. */
static StringInfoData trouble;

/* ----------------------------------------------------------- outbox.archives */

/* What the job comes to. state: w, d. */
static void
note(Job *job, char state)
{
	const ArchiveManifest *m = &job->manifest;
	bool		is_file = m->file[0] != '\0';
	Oid			types[] = {INT8OID, CHAROID, TEXTOID, TEXTOID, INT8OID, INT8OID, TIMESTAMPTZOID, TIMESTAMPTZOID, INT8OID, INT8OID, INT8OID, TEXTOID,
				   CHAROID, INT8ARRAYOID, INT8OID, BOOLOID};
	Datum		values[] = {Int64GetDatum(job->archived->range), CharGetDatum(job->kind), CStringGetTextDatum(job->destination),
					  CStringGetTextDatum(m->file), Int64GetDatum(job->rows.first_position), Int64GetDatum(job->rows.last_position),
					  TimestampTzGetDatum(job->rows.first_time), TimestampTzGetDatum(job->rows.last_time),
					  Int64GetDatum(job->rows.events), Int64GetDatum(job->rows.text_bytes), Int64GetDatum(m->file_bytes),
					  CStringGetTextDatum(m->sha256), CharGetDatum(state), job->archived->kept, Int64GetDatum(job->archived->ledger_rows),
					  BoolGetDatum(job->adopted)};
	char		nulls[lengthof(types) + 1] = "                ";

	if (!is_file)
		nulls[3] = nulls[10] = nulls[11] = 'n';
	if (job->rows.events == 0)
		nulls[4] = nulls[5] = nulls[6] = nulls[7] = 'n';
	outbox_spi_execute("INSERT INTO outbox.archives (id, range, kind, destination, file, first_position, last_position, first_time, last_time,"
					   " events, text_bytes, file_bytes, sha256, state, kept, ledger_rows, adopted)"
					   " SELECT coalesce(max(id), 0) + 1, $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16"
					   " FROM outbox.archives RETURNING id",
					   lengthof(types), types, values, nulls, false, 0);
	job->id = DatumGetInt64(outbox_spi_result(1, Int64GetDatum(0)));
}

/* A copy of a database inherits outbox.archives, but the original may have removed the events of those files since. */
static bool
is_own(const Job *job, const ArchiveManifest *found)
{
	if (found->lineage[0] != '\0' && strcmp(found->lineage, job->archived->lineage) != 0)
		return false;
	return strcmp(found->database, job->rows.database) == 0 && strtou64(found->system_identifier, NULL, 10) == GetSystemIdentifier();
}

/* Returns whether a file has the name already. Raises an error unless it has the same content, or may be replaced. */
static bool
is_known(Job *job)
{
	char	   *path = psprintf("%s/%s", job->destination, job->manifest.file);
	ArchiveManifest found;
	ArchiveError error;
	Oid			types[] = {TEXTOID, TEXTOID, INT8OID};
	Datum		values[3];
	bool		is_ours;

	if (!outbox_archive_manifest_read(path, &found, &error))
	{
		if (error.kind == ARCHIVE_MISSING)
			return false;
		outbox_archive_raise(&error);
	}
	values[0] = CStringGetTextDatum(job->manifest.file);
	values[1] = CStringGetTextDatum(found.sha256);
	values[2] = Int64GetDatum(job->archived->range);
	outbox_spi_run("SELECT bool_and(range = $3 AND removed_at IS NULL), bool_and(" WRITTEN_HERE "), bool_or(adopted)"
				   " FROM outbox.archives o WHERE file = $1 AND sha256 = $2",
				   lengthof(types), types, values);
	if (!DatumGetBool(outbox_spi_result(1, BoolGetDatum(true))))
		ereport(ERROR,
				(errcode(ERRCODE_DUPLICATE_FILE),
				 errmsg("\"%s\" exists, and holds events that were removed earlier", path),
				 errhint("Positions have been used twice. Archive into another directory.")));
	is_ours = !outbox_spi_is_null(0, 1) && !DatumGetBool(outbox_spi_result(3, BoolGetDatum(false))) && is_own(job, &found);
	if (strcmp(found.sha256, job->manifest.sha256) == 0)
	{
		/* The same bytes still take the file's place, because only its manifest was read. That keeps naming the first writer. */
		job->adopted = !is_ours;
		strlcpy(job->manifest.lineage, found.lineage, sizeof(job->manifest.lineage));
		return true;
	}
	if (!is_ours)
		ereport(ERROR,
				(errcode(ERRCODE_DUPLICATE_FILE),
				 errmsg("\"%s\" exists, and this database did not write it", path),
				 errhint("Perhaps a copy of the database, or another server's, archives into the same directory. "
						 "If this database was restored and has taken the writer's place, move the file and its manifest away.")));
	if (!DatumGetBool(outbox_spi_result(2, BoolGetDatum(false))))
		ereport(ERROR,
				(errcode(ERRCODE_DUPLICATE_FILE),
				 errmsg("\"%s\" exists with other content, and was written before this server started", path),
				 errhint("If this server is a copy, archive into another directory. If not, delete the file and its manifest.")));
	return true;
}

/* Earlier archives of the range in this kind of place: their files, unless they were replaced, and their rows. */
static void
forget_others(const Job *job)
{
	Oid			types[] = {INT8OID, CHAROID, INT8OID};
	Datum		values[] = {Int64GetDatum(job->archived->range), CharGetDatum(job->kind), Int64GetDatum(job->id)};

	outbox_retire_must_begin(job->retention);
	outbox_spi_run("SELECT o.destination, o.file, coalesce(o.sha256, '') FROM outbox.archives o JOIN outbox.archives a ON a.id = $3"
				   " WHERE o.range = $1 AND o.kind = $2 AND o.id <> $3 AND o.file IS NOT NULL AND o.removed_at IS NULL AND " WRITTEN_HERE
				   " AND o.sha256 IS DISTINCT FROM a.sha256 AND (o.destination, o.file) IS DISTINCT FROM (a.destination, a.file)",
				   lengthof(types), types, values);
	for (uint64 i = 0; i < SPI_processed; i++)
	{
		const char *directory = outbox_spi_text(i, 1);
		const char *file = outbox_spi_text(i, 2);
		const char *sha256 = outbox_spi_text(i, 3);
		ArchiveManifest found;
		ArchiveError error;

		if (outbox_archive_manifest_read(psprintf("%s/%s", directory, file), &found, &error) && strcmp(found.sha256, sha256) == 0 &&
			is_own(job, &found) && !outbox_archive_remove(directory, file, &error))
			outbox_archive_raise(&error);
	}
	outbox_spi_run("DELETE FROM outbox.archives WHERE range = $1 AND kind = $2 AND id <> $3 AND removed_at IS NULL", lengthof(types), types, values);
	outbox_retire_commit();
}

/* -------------------------------------------------------------------- files */

static void
set_time(char *text, TimestampTz time)
{
	outbox_encode_time(outbox_unix_us(time), text);
}

/* All that isn't known from the writing. The caller is in a transaction. */
static void
fill_manifest(Job *job)
{
	ArchiveManifest *manifest = &job->manifest;
	OutboxEnvelope envelope;

	(void) outbox_held_load_bridge();
	outbox_held_envelope(&envelope);
	strlcpy(manifest->subject_template, envelope.subject_template, sizeof(manifest->subject_template));
	strlcpy(manifest->source, envelope.source, sizeof(manifest->source));
	strlcpy(manifest->envelope, GetConfigOption("outbox.envelope", false, false), sizeof(manifest->envelope));
	strlcpy(manifest->takeovers, outbox_archive_rows_notes(&job->rows, 0), sizeof(manifest->takeovers));
	manifest->format_version = ARCHIVE_FORMAT_VERSION;
	strlcpy(manifest->database, job->rows.database, sizeof(manifest->database));
	snprintf(manifest->system_identifier, sizeof(manifest->system_identifier), UINT64_FORMAT, GetSystemIdentifier());
	strlcpy(manifest->lineage, job->archived->lineage, sizeof(manifest->lineage));
	manifest->range = job->archived->range;
	manifest->first_position = job->rows.first_position;
	manifest->last_position = job->rows.last_position;
	manifest->events = job->rows.events;
	set_time(manifest->first_time, job->rows.first_time);
	set_time(manifest->last_time, job->rows.last_time);
	outbox_archive_name(manifest->database, manifest->first_position, manifest->last_position, outbox_archive_compression, manifest->file);
}

/*
 * Names the last earlier range that has events for the archive, whether they are in
 * a file, went without one, or are still in the log. A reader can then tell a
 * missing file from a range that needed none. The caller is in a transaction.
 */
static void
name_previous(Job *job)
{
	ArchiveManifest *manifest = &job->manifest;
	Oid			types[] = {INT8OID, INT8OID};
	Datum		values[] = {Int64GetDatum(manifest->range), Int64GetDatum(manifest->last_position)};

	outbox_spi_run("SELECT range, last_position, last_time FROM ("
				   " SELECT range, last_position, last_time, 1 AS choice FROM outbox.archives WHERE kind = 'f' AND state = 'd' AND events > 0"
				   " UNION ALL SELECT generation, last_position, coalesce(newest, at), 2 FROM outbox.purges WHERE events > 0"
				   " UNION ALL SELECT generation, coalesce(last_position, $2), pg_catalog.now(), 3 FROM outbox.ring) r"
				   " WHERE range < $1 AND last_position > 0 ORDER BY range DESC, choice LIMIT 1",
				   lengthof(types), types, values);
	manifest->has_previous = manifest->range > 1;
	manifest->previous_range = DatumGetInt64(outbox_spi_result(1, Int64GetDatum(0)));
	manifest->previous_last_position = DatumGetInt64(outbox_spi_result(2, Int64GetDatum(0)));
	set_time(manifest->previous_last_time, DatumGetTimestampTz(outbox_spi_result(3, TimestampTzGetDatum(job->rows.first_time))));
	/* A dump carries these keys, so a replay can tell this database's earlier files from those of another server. */
	outbox_spi_run("SELECT string_agg(lpad(to_hex(key), 11, '0'), ' ') FROM (SELECT key FROM outbox.id_key ORDER BY key LIMIT 16) k", 0, NULL, NULL);
	text_to_cstring_buffer(DatumGetTextPP(outbox_spi_result(1, CStringGetTextDatum(""))), manifest->id_keys, sizeof(manifest->id_keys));
}

/* Tells whether the file that was written for the range earlier is still there, with its size and its manifest. */
static bool
is_file_there(const Job *job)
{
	Oid			types[] = {INT8OID};
	Datum		values[] = {Int64GetDatum(job->archived->range)};
	bool		there = true;

	outbox_retire_must_begin(job->retention);
	outbox_spi_run("SELECT destination || '/' || file, sha256 FROM outbox.archives"
				   " WHERE range = $1 AND kind = 'f' AND state = 'd' AND file IS NOT NULL AND removed_at IS NULL",
				   lengthof(types), types, values);
	for (uint64 i = 0; i < SPI_processed && there; i++)
	{
		const char *path = outbox_spi_text(i, 1);
		ArchiveManifest found;
		ArchiveError error;
		struct stat	status;

		there = outbox_archive_manifest_read(path, &found, &error) && stat(path, &status) == 0 && status.st_size == found.file_bytes &&
			strcmp(found.sha256, outbox_spi_text(i, 2)) == 0;
	}
	outbox_retire_commit();
	return there;
}

/* All rows, to the disk, under a temporary name. False: they have changed. */
static bool
write_rows(Job *job, ArchiveWriter *writer)
{
	ArchiveError error;

	while (outbox_archive_rows_next(&job->rows))
	{
		if (!outbox_archive_write(writer, job->rows.buffer.data, job->rows.buffer.length, &error))
			outbox_archive_raise(&error);
		OUTBOX_TEST_POINT("archive-writing");
		outbox_worker_check(0);
	}
	if (!job->rows.changed && job->rows.events > 0 && !outbox_archive_finish(writer, &job->manifest, &error))
		outbox_archive_raise(&error);
	return !job->rows.changed;
}

/* Gives the file its name, once outbox.archives knows of it. */
static void
publish(Job *job, ArchiveWriter *writer)
{
	ArchiveError error;
	bool		replace;

	OUTBOX_TEST_POINT("archive-written");
	outbox_retire_must_begin(job->retention);
	fill_manifest(job);
	name_previous(job);
	replace = is_known(job);
	note(job, 'w');
	outbox_retire_commit();
	OUTBOX_TEST_POINT("archive-noted");
	if (!outbox_archive_publish(writer, &job->manifest, replace, &error))
		outbox_archive_raise(&error);
	OUTBOX_TEST_POINT("archive-named");
	outbox_retire_must_begin(job->retention);
	outbox_spi_run(psprintf("UPDATE outbox.archives SET state = 'd', archived_at = pg_catalog.clock_timestamp() WHERE id = %lld", (long long) job->id),
				   0, NULL, NULL);
	outbox_retire_commit();
}

/* What remains of the file that is being written goes with an error, and with the process. */
static void
discard(int code, Datum writer)
{
	outbox_archive_discard((ArchiveWriter *) DatumGetPointer(writer));
}

static bool
archive_to_file(Job *job)
{
	ArchiveWriter *writer;
	ArchiveError error;
	char		prefix[ARCHIVE_NAME_SIZE];
	volatile bool done = false;

	outbox_archive_prefix(job->rows.database, prefix);
	outbox_archive_sweep(job->destination, prefix);
	writer = outbox_archive_create(job->destination, prefix, outbox_archive_compression, pg_file_create_mode, &error);
	if (writer == NULL)
		outbox_archive_raise(&error);
	PG_ENSURE_ERROR_CLEANUP(discard, PointerGetDatum(writer));
	{
		done = write_rows(job, writer);
		if (done && job->rows.events > 0)
			publish(job, writer);
	}
	PG_END_ENSURE_ERROR_CLEANUP(discard, PointerGetDatum(writer));
	outbox_archive_discard(writer);
	return done;
}

/* --------------------------------------------------------------------- jobs */

/* False: the rows have changed meanwhile. */
static bool
run_job(Job *job)
{
	bool		done;

	outbox_archive_rows_load_notes(&job->rows, job->archived->range, job->kind);
	if (job->kind == 'f' ? job->was_done && is_file_there(job) : outbox_archive_to_table(&job->rows, job->archived, job->destination, job->was_done))
		return true;
	done = job->kind == 'f' ? archive_to_file(job) : !job->rows.changed;
	if (done && job->id == 0)
	{
		outbox_retire_must_begin(job->retention);
		note(job, 'd');
		if (job->rows.lookup_denied)
			outbox_spi_run(psprintf("UPDATE outbox.archives SET lookup_denied = true WHERE id = %lld", (long long) job->id), 0, NULL, NULL);
		outbox_retire_commit();
	}
	if (done)
		forget_others(job);
	return done;
}

/* What has gone wrong becomes a line of the trouble. */
static void
keep_error(MemoryContext context)
{
	ErrorData  *error;

	MemoryContextSwitchTo(context);
	error = CopyErrorData();
	FlushErrorState();
	if (IsTransactionState())
		AbortCurrentTransaction();
	MemoryContextSwitchTo(context);
	appendStringInfo(&trouble, "%s%s%s%s", trouble.len > 0 ? "; " : "", error->message, error->hint == NULL ? "" : ". ",
					 error->hint == NULL ? "" : error->hint);
	FreeErrorData(error);
}

/* Archives the range in one place. False: not now, perhaps with some trouble. */
static bool
try_job(Job *job)
{
	MemoryContext context = CurrentMemoryContext;
	volatile bool done = false;

	PG_TRY();
	{
		done = run_job(job);
	}
	PG_CATCH();
	{
		if (outbox_lock_waits_timed_out())
			PG_RE_THROW();
		keep_error(context);
	}
	PG_END_TRY();
	MemoryContextSwitchTo(context);
	free(job->rows.buffer.data);
	return done;
}

/* -------------------------------------------------------------------- plan */

/* Reads outbox.archive_plan(). False: the extension has gone. */
static bool
plan(const OutboxRetention *retention, int child, MemoryContext context, OutboxArchived *archived, bool *has_file, bool *has_url,
	 char **database)
{
	Oid			types[] = {INT4OID, TIMESTAMPTZOID, TIMESTAMPTZOID, INT4OID};
	Datum		values[] = {Int32GetDatum(child), TimestampTzGetDatum(retention->before),
					  TimestampTzGetDatum(retention->dead_before), Int32GetDatum(MAX_CARRIED)};
	MemoryContext caller;

	if (!outbox_retire_begin(retention))
		return false;
	outbox_spi_run("SELECT range, ledger_rows, kept, has_file, has_url FROM outbox.archive_plan($1, $2, $3, $4)", lengthof(types), types, values);
	caller = MemoryContextSwitchTo(context);
	archived->range = DatumGetInt64(outbox_spi_result(1, Int64GetDatum(0)));
	archived->ledger_rows = DatumGetInt64(outbox_spi_result(2, Int64GetDatum(0)));
	archived->kept = PointerGetDatum(DatumGetArrayTypePCopy(outbox_spi_result(3, (Datum) 0)));
	archived->kept_count = ArrayGetNItems(ARR_NDIM(DatumGetArrayTypeP(archived->kept)), ARR_DIMS(DatumGetArrayTypeP(archived->kept)));
	*has_file = DatumGetBool(outbox_spi_result(4, BoolGetDatum(false)));
	*has_url = DatumGetBool(outbox_spi_result(5, BoolGetDatum(false)));
	*database = pstrdup(outbox_text_to_utf8(get_database_name(MyDatabaseId)));
	MemoryContextSwitchTo(caller);
	outbox_spi_run(psprintf("SELECT EXISTS (SELECT FROM outbox.routing)"
							" OR EXISTS (SELECT FROM outbox.ledger_%d WHERE stream <> pg_catalog.current_setting('outbox.stream'))",
							child),
				   0, NULL, NULL);
	archived->routed = DatumGetBool(outbox_spi_result(1, BoolGetDatum(false)));
	outbox_spi_run("SELECT outbox.record_name()::text", 0, NULL, NULL);
	strlcpy(archived->lineage, outbox_spi_text(0, 1), sizeof(archived->lineage));
	outbox_retire_commit();
	return true;
}

/* Records the trouble, and says it in the log: when it is new, and at doubling counts. */
static void
report(const OutboxRetention *retention, int64 range)
{
	Oid			types[] = {INT8OID, TEXTOID};
	Datum		values[] = {Int64GetDatum(range), outbox_text_datum(trouble.data)};
	int32		failures;
	bool		is_new;

	if (!outbox_retire_begin(retention))
		return;
	outbox_spi_run("SELECT error FROM outbox.archive_troubles WHERE range = $1 AND error = $2", lengthof(types), types, values);
	is_new = SPI_processed == 0;
	outbox_spi_run("INSERT INTO outbox.archive_troubles AS t (range, error) VALUES ($1, $2)"
				   " ON CONFLICT (range) DO UPDATE SET failures = t.failures + 1, error = $2 RETURNING failures",
				   lengthof(types), types, values);
	failures = DatumGetInt32(outbox_spi_result(1, Int32GetDatum(1)));
	outbox_retire_commit();
	if (is_new || (failures & (failures - 1)) == 0)
		ereport(WARNING,
				(errmsg("outbox range %lld could not be archived: %s", (long long) range, trouble.data),
				 errdetail("It stays in the database, and is tried again. Failures so far: %d.", failures),
				 errhint("Correct what the error names. See docs/failures.md, \"Range not archived\".")));
}

static void
forget_trouble(const OutboxRetention *retention, int64 range)
{
	if (!outbox_retire_begin(retention))
		return;
	outbox_spi_run(psprintf("DELETE FROM outbox.archive_troubles WHERE range <= %lld AND (range = %lld OR"
							" range NOT IN (SELECT generation FROM outbox.ring))",
							(long long) range, (long long) range),
				   0, NULL, NULL);
	outbox_retire_commit();
}

static bool
archive_to(const OutboxRetention *retention, int child, OutboxArchived *archived, const char *database, char kind, const char *destination,
		   bool was_done)
{
	Job			job = {.retention = retention, .archived = archived, .kind = kind, .destination = destination, .was_done = was_done};

	job.rows.retention = retention;
	job.rows.child = child;
	job.rows.kept = (const int64 *) ARR_DATA_PTR(DatumGetArrayTypeP(archived->kept));
	job.rows.kept_count = archived->kept_count;
	job.rows.as_lines = kind == 'f';
	job.rows.with_streams = archived->routed;
	job.rows.database = database;
	job.rows.archived_at = outbox_unix_us(GetCurrentTimestamp()) / 1000000;
	return try_job(&job);
}

bool
outbox_archive_range(const OutboxRetention *retention, int child, OutboxArchived *archived)
{
	static MemoryContext context = NULL;
	MemoryContext caller;
	char		url[1024];
	char	   *database;
	bool		has_file;
	bool		has_url;
	bool		done = true;

	memset(archived, 0, sizeof(*archived));
	archived->wanted = outbox_archive_directory[0] != '\0' || outbox_archive_url[0] != '\0';
	if (!archived->wanted)
		return true;
	if (context == NULL)
		context = AllocSetContextCreate(TopMemoryContext, "outbox archive", ALLOCSET_DEFAULT_SIZES);
	MemoryContextReset(context);
	if (!plan(retention, child, context, archived, &has_file, &has_url, &database))
		return false;
	caller = MemoryContextSwitchTo(context);
	initStringInfo(&trouble);
	outbox_clickhouse_mask(outbox_archive_url, url, sizeof(url));
	if (outbox_archive_directory[0] != '\0')
		done = archive_to(retention, child, archived, database, 'f', outbox_archive_directory, has_file) && done;
	if (outbox_archive_url[0] != '\0')
		done = archive_to(retention, child, archived, database, 'u', url, has_url) && done;
	if (trouble.len > 0)
		report(retention, archived->range);
	else if (done)
		forget_trouble(retention, archived->range);
	MemoryContextSwitchTo(caller);
	OUTBOX_TEST_POINT("archived");
	return done;
}
