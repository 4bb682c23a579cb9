/*
 * replay_archive.c
 *	  Events of a replay from the files of an archive.
 *
 * Each file is in order of position, but files may overlap: what outlived its
 * range was archived with a later one, and a range whose removal was interrupted
 * is archived again. So the files that may hold the next position are merged, and
 * an event that is there twice comes once. Different events of one position are an
 * error, and so is a missing file. A file is compared with its manifest before
 * anything of it is handed out.
 */
#include "history/replay_archive.h"

#include <dirent.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "history/archive_file.h"
#include "history/replay_line.h"
#include "history/replay_turns.h"

/* The analyzer of gcc forgets what is stored at an index that it doesn't know, and takes the files' texts for lost. */
#ifndef __clang__
#pragma GCC diagnostic ignored "-Wanalyzer-malloc-leak"
#endif

#define PATH_SIZE 4096

/* The positions of a restored or promoted database jump by at least this much. */
#define SHORTEST_JUMP 100000
/* The clocks of a failover may differ by ten minutes. */
#define CLOCK_SLACK_US 600000000

/* A file of the archive, once it is open with the line where it stands. */
typedef struct File
{
	char	   *path;
	OutboxSpan span;
	ArchiveManifest manifest;
	ArchiveReader *reader;		/* NULL: not open yet, or not any more */
	int64_t		position;		/* of the line */
	char	   *text;			/* the line */
	size_t		length;
	bool		is_read;		/* the line has been taken apart */
} File;

typedef struct ArchiveSource
{
	OutboxReplaySource base;
	OutboxArchiveWish wish;
	File	   *files;			/* by first position */
	int			file_count;
	int			opened;			/* so many of them were opened, and of those ... */
	int			closed;			/* ... so many at the beginning are closed again */
	int64_t		behind;			/* nothing up to this position is wanted */
	OutboxHanded handed;
	const File *handed_from; /* its file */
	const File *read_from; /* the file of the last line */
	OutboxFileSpan *spans;		/* of all files of the database, wanted or not */
	int			span_count;
	bool		has_files;
	int64_t first_position; /* of all those files */
	OutboxBuffer takeovers; /* their notes */
	OutboxLine	line;
} ArchiveSource;

/* ------------------------------------------------------------------- files */

static bool
complain_of_file(ArchiveSource *source, const char *path, const char *text)
{
	return outbox_source_fail(&source->base, "archive file \"%.500s\" can't be used: %.600s", path, text);
}

/* The next line becomes the file's; at the end it is closed. */
static bool
advance(ArchiveSource *source, File *file)
{
	ArchiveError error;
	const char *line;

	file->is_read = false;
	switch (outbox_archive_next(file->reader, &line, &file->length, &error))
	{
		case ARCHIVE_FAILED:
			return outbox_source_fail(&source->base, "%s", error.text);
		case ARCHIVE_END:
			outbox_archive_close(file->reader);
			file->reader = NULL;
			return true;
		case ARCHIVE_LINE:
			break;
	}
	/* The reader never looks at a line again, so it can be taken apart where it is. */
	file->text = (char *) line;
	if (!outbox_archive_line_position(line, file->length, &file->position))
		return outbox_source_fail(&source->base, "a line of archive file \"%s\" doesn't begin with a position", file->path);
	return true;
}

/* Opens a file if it has anything for us, after a look whether it is what was written. */
static bool
open_file(ArchiveSource *source, File *file)
{
	ArchiveError error;

	if (!outbox_archive_verify(file->path, &file->manifest, source->wish.go_on, NULL, &error))
		return complain_of_file(source, file->path, error.text);
	file->reader = outbox_archive_open(file->path, &error);
	if (file->reader == NULL)
		return outbox_source_fail(&source->base, "%s", error.text);
	return advance(source, file);
}

/* The open file with the lowest position, after those are open that may have it. *file NULL: none is left. */
static bool
find_lowest(ArchiveSource *source, File **file)
{
	for (;;)
	{
		File	   *next = source->opened < source->file_count ? &source->files[source->opened] : NULL;

		*file = NULL;
		while (source->closed < source->opened && source->files[source->closed].reader == NULL)
			source->closed++;
		for (int i = source->closed; i < source->opened; i++)
		{
			File	   *open = &source->files[i];

			if (open->reader != NULL && (*file == NULL || open->position < (*file)->position))
				*file = open;
		}
		if (next == NULL || (*file != NULL && next->span.first_position > (*file)->position))
			return true;
		source->opened++;
		if (!open_file(source, next))
			return false;
	}
}

/* ------------------------------------------------------------------- events */

/*
 * Whether an event is of a copy that ran beside the database of the last one. It then follows a jump and is older.
 * A clock that was set back looks the same, but one database goes on in the same file or in a later range.
 * Files without keys are of releases that allowed such a replay.
 */
static bool
is_of_copy(const ArchiveSource *source, const File *file, const OutboxRow *row)
{
	const File *last = source->handed_from;

	return last != NULL && last != file && file->span.range <= last->span.range && file->manifest.id_keys[0] != '\0' && last->manifest.id_keys[0] != '\0' &&
		row->position - source->handed.position >= SHORTEST_JUMP && row->created_at < source->handed.created_at - CLOCK_SLACK_US;
}

/* Returns the event of the file's line, or OUTBOX_SOURCE_LATER if that is to be passed over. */
static OutboxSourceResult
read_line(ArchiveSource *source, File *file, OutboxRow *row)
{
	char	   *error = source->base.error;
	const char *wrong = outbox_replay_line_read(&source->line, file->text, file->length, row);
	OutboxNovelty novelty;

	/* The row points into the file's text, so the file goes on at the next call only. */
	file->is_read = true;
	if (wrong != NULL)
	{
		snprintf(error, OUTBOX_SOURCE_TEXT_SIZE, "the line of position %lld in archive file \"%s\" can't be used: %s",
				 (long long) file->position, file->path, wrong);
		return OUTBOX_SOURCE_FAILED;
	}
	if (source->wish.use_settings != NULL && file != source->read_from)
		source->wish.use_settings(&file->manifest);
	source->read_from = file;
	if (!source->line.published || !outbox_replay_filter_matches(source->wish.filter, source->wish.envelope, row))
		return OUTBOX_SOURCE_LATER;
	if (is_of_copy(source, file, row))
	{
		snprintf(error, OUTBOX_SOURCE_TEXT_SIZE, "the archive has events of two servers; replay the positions up to %lld and from %lld separately",
				 (long long) source->handed.position, (long long) row->position);
		return OUTBOX_SOURCE_FAILED;
	}
	novelty = outbox_replay_hand(&source->handed, row, error);
	if (novelty == OUTBOX_EVENT_FORK)
	{
		snprintf(error + strlen(error), OUTBOX_SOURCE_TEXT_SIZE - strlen(error), ", in \"%s\" and \"%s\"", source->handed_from->path, file->path);
		return OUTBOX_SOURCE_FAILED;
	}
	source->handed_from = file;
	return novelty == OUTBOX_EVENT_NEW ? OUTBOX_SOURCE_ROW : OUTBOX_SOURCE_LATER;
}

static OutboxSourceResult
next(OutboxReplaySource *base, OutboxRow *row)
{
	ArchiveSource *source = (ArchiveSource *) base;
	OutboxSourceResult result = OUTBOX_SOURCE_LATER;
	File	   *file;

	while (result == OUTBOX_SOURCE_LATER)
	{
		if (!find_lowest(source, &file))
			return OUTBOX_SOURCE_FAILED;
		if (file == NULL || file->position > source->wish.filter->to_position)
			return OUTBOX_SOURCE_END;
		if (!file->is_read && file->position > source->behind && file->position >= source->wish.filter->from_position)
			result = read_line(source, file, row);
		else if (!advance(source, file))
			return OUTBOX_SOURCE_FAILED;
	}
	return result;
}

static void
close_source(OutboxReplaySource *base)
{
	ArchiveSource *source = (ArchiveSource *) base;

	for (int i = 0; i < source->file_count; i++)
	{
		outbox_archive_close(source->files[i].reader);
		free(source->files[i].path);
	}
	free(source->files);
	free(source->spans);
	free(source->takeovers.data);
	free(source->line.headers.data);
	free(source);
}

/* ------------------------------------------------------------- the directory */

static int
compare_files(const void *a, const void *b)
{
	const OutboxSpan *left = &((const File *) a)->span;
	const OutboxSpan *right = &((const File *) b)->span;

	if (left->first_position != right->first_position)
		return left->first_position < right->first_position ? -1 : 1;
	return left->last_position < right->last_position ? -1 : left->last_position > right->last_position;
}

/*
 * Fails if two neighbouring files are of unrelated databases. Copies of a database share a key, and older manifests have
 * none. A database that was created anew and armed has other keys, but it begins later and after a jump.
 */
static bool
check_related(ArchiveSource *source, const File *lower, const File *higher)
{
	char key[ARCHIVE_KEYS_SIZE];
	int length;

	for (const char *rest = lower->manifest.id_keys; sscanf(rest, "%191s%n", key, &length) == 1; rest += length)
	{
		if (strstr(higher->manifest.id_keys, key) != NULL)
			return true;
	}
	return lower->manifest.id_keys[0] == '\0' || higher->manifest.id_keys[0] == '\0' ||
		(higher->span.first_position - lower->span.last_position >= SHORTEST_JUMP && higher->span.first_time > lower->span.last_time) ||
		complain_of_file(source, higher->path, "the directory has files of two servers; separate them by the id_keys in their manifests");
}

static bool
add_file(ArchiveSource *source, const char *path, const OutboxSpan *span, const ArchiveManifest *manifest)
{
	File	   *files = realloc(source->files, sizeof(File) * ((size_t) source->file_count + 1));

	if (files == NULL)
		return outbox_source_fail(&source->base, "out of memory");
	source->files = files;
	files[source->file_count] = (File) {.path = strdup(path), .span = *span, .manifest = *manifest};
	return files[source->file_count++].path != NULL || outbox_source_fail(&source->base, "out of memory");
}

static int64_t
time_or(const char *text, int64_t unknown)
{
	int64_t		time;

	return outbox_read_time(text, &time, NULL) ? time : unknown;
}

static OutboxFileSpan
span_of(const ArchiveManifest *manifest)
{
	return (OutboxFileSpan) {
		.own = {manifest->range, manifest->events, manifest->first_position, manifest->last_position,
				time_or(manifest->first_time, INT64_MIN + 1), time_or(manifest->last_time, INT64_MAX - 1), false},
		.has_previous = manifest->has_previous,
		.previous = {.range = manifest->previous_range,
					 .last_position = manifest->previous_last_position,
					 .last_time = time_or(manifest->previous_last_time, INT64_MAX)},
	};
}

/* Notes what a file holds, and adds it if it is wanted. A bad manifest matters only where the name says that it may be wanted. */
static bool
take_file(ArchiveSource *source, const char *path, int64_t first, int64_t last)
{
	OutboxSpan	named = {.first_position = first, .last_position = last, .first_time = INT64_MIN, .last_time = INT64_MAX};
	bool		may_be_wanted = outbox_replay_wants(source->wish.filter, source->behind, &named);
	OutboxFileSpan *spans;
	ArchiveManifest manifest;
	ArchiveError error;

	if (!outbox_archive_manifest_read(path, &manifest, &error))
		return !may_be_wanted || complain_of_file(source, path, error.text);
	if (manifest.first_position != first || manifest.last_position != last || manifest.range < 1)
		return !may_be_wanted || complain_of_file(source, path, "the manifest belongs to another file");
	spans = realloc(source->spans, sizeof(OutboxFileSpan) * ((size_t) source->span_count + 1));
	if (spans == NULL)
		return outbox_source_fail(&source->base, "out of memory");
	source->spans = spans;
	spans += source->span_count++;
	*spans = span_of(&manifest);
	outbox_replay_add_notes(&source->takeovers, manifest.takeovers);
	if (source->span_count == 1 || first < source->first_position)
		source->first_position = first;
	if (last > source->base.last_position)
	{
		source->base.last_position = last;
		source->base.last_time = spans->own.last_time;
	}
	return !outbox_replay_wants(source->wish.filter, source->behind, &spans->own) || add_file(source, path, &spans->own, &manifest);
}

/*
 * Corrects *is_own, which says whether a file has the database's name, by the lineage.
 * Fails if the replay wants events of which only the operator can say whether they belong to it.
 */
static bool
ask_lineage(ArchiveSource *source, const char *path, bool *is_own)
{
	bool		has_name = *is_own;
	ArchiveManifest manifest;
	ArchiveError error;
	OutboxSpan	span;
	OutboxKinship kinship;

	if (source->wish.lineage == NULL || !outbox_archive_manifest_read(path, &manifest, &error))
		return true;
	span = span_of(&manifest).own;
	kinship = outbox_lineage_judge(source->wish.lineage, &manifest, &span);
	*is_own = kinship == OUTBOX_FILE_OWN || (has_name && manifest.lineage[0] == '\0');
	if (*is_own || !outbox_replay_wants(source->wish.filter, source->behind, &span))
		return true;
	if (kinship == OUTBOX_FILE_DOUBTFUL)
		return outbox_source_fail(&source->base, OUTBOX_DOUBTFUL_EVENTS, manifest.database, (long long) span.first_position);
	if (kinship == OUTBOX_FILE_UNRELATED && has_name)
		return complain_of_file(source, path,
								"two servers or databases have had this name, and the other one wrote the file; "
								"leave its events out by position or time, move its files away, or replay them with outbox-replay; "
								"a new outbox continues this archive if you call outbox.disarm() and outbox.arm() before its first event");
	return true;
}

/* One of the names in the directory. prefix: of the database's files; while it is "" it becomes that of the first one. */
static bool
take_name(ArchiveSource *source, const char *name, char *prefix)
{
	static const size_t tail = 2 * 20 + 1;	/* two positions and what is between them */
	size_t		stem = strcspn(name, ".");	/* a database's name is encoded, and has neither dots nor hyphens */
	int64_t		first;
	int64_t		last;
	bool		is_file = outbox_archive_parse_name(name, &first, &last, NULL);
	bool		is_own;
	char		path[PATH_SIZE];
	ArchiveManifest manifest;
	ArchiveError error;
	OutboxSpan	span;

	if (stem <= tail || (!is_file && strcmp(name + stem, ".manifest.json") != 0))
		return true;
	if (prefix[0] == '\0')
		memcpy(prefix, name, stem - tail);
	snprintf(path, sizeof(path), "%s/%.*s", source->wish.place, (int) (is_file ? strlen(name) : stem), name);
	is_own = strncmp(name, prefix, strlen(prefix)) == 0;
	if (!is_own && source->wish.database == NULL)
		return outbox_source_fail(&source->base, "the archive has files of several databases, such as \"%s*\" and \"%.*s*\"; choose one with --database",
								  prefix, (int) (stem - tail), name);
	if (!ask_lineage(source, path, &is_own))
		return false;
	if (!is_own)
		return true;
	source->has_files |= is_file;
	if (is_file)
		return take_file(source, path, first, last);
	if (!outbox_archive_manifest_read(path, &manifest, &error))
		return true;
	span = span_of(&manifest).own;
	snprintf(path, sizeof(path), "%s/%s", source->wish.place, manifest.file);
	return access(path, F_OK) == 0 || !outbox_replay_wants(source->wish.filter, source->behind, &span) ||
		complain_of_file(source, path, "it is missing, and only its manifest is there");
}

static bool
read_directory(ArchiveSource *source, const char *directory, const char *database)
{
	char		prefix[ARCHIVE_NAME_SIZE] = "";
	DIR		   *dir = opendir(directory);
	struct dirent *entry;
	bool		ok = true;

	if (dir == NULL)
		return outbox_source_fail(&source->base, "could not open archive directory \"%s\": %s", directory, strerror(errno));
	if (database != NULL)
		outbox_archive_prefix(database, prefix);
	while (ok && (entry = readdir(dir)) != NULL)
		ok = take_name(source, entry->d_name, prefix);
	closedir(dir);
	if (ok && !source->has_files && database == NULL)
		return outbox_source_fail(&source->base, "there are no archive files in directory \"%s\"", directory);
	if (ok && !source->has_files)
		return outbox_source_fail(&source->base, "there are no archive files of database \"%s\" in directory \"%s\"", database, directory);
	if (ok && source->file_count > 0)
		qsort(source->files, (size_t) source->file_count, sizeof(File), compare_files);
	for (int i = 1; ok && i < source->file_count; i++)
		ok = check_related(source, &source->files[i - 1], &source->files[i]);
	return ok;
}

static OutboxReplaySource *
open_files(const OutboxArchiveWish *wish, int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	ArchiveSource *source = calloc(1, sizeof(ArchiveSource));

	if (source == NULL)
	{
		strcpy(error, "out of memory");
		return NULL;
	}
	source->base.next = next;
	source->base.close = close_source;
	source->wish = *wish;
	source->behind = behind;
	if (read_directory(source, wish->place, wish->database) &&
		!outbox_replay_find_gap(source->spans, source->span_count, &wish->known, wish->filter, behind, source->base.error))
		return (OutboxReplaySource *) source;
	memcpy(error, source->base.error, OUTBOX_SOURCE_TEXT_SIZE);
	close_source(&source->base);
	return NULL;
}

OutboxReplaySource *
outbox_replay_archive_open(const OutboxArchiveWish *wish, int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	ArchiveSource *source = (ArchiveSource *) open_files(wish, behind, error);
	OutboxArchiveTurns turns;

	if (source == NULL)
		return NULL;
	turns = (OutboxArchiveTurns) {&source->takeovers, source->first_position, source->base.last_position, open_files};
	if (outbox_replay_check_turns(&turns, wish, behind, error))
		return &source->base;
	close_source(&source->base);
	return NULL;
}
