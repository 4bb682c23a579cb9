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
	char id_keys[ARCHIVE_KEYS_SIZE];
	ArchiveReader *reader;		/* NULL: not open yet, or not any more */
	int64_t		position;		/* of the line */
	char	   *text;			/* the line */
	size_t		text_size;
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
	OutboxFileSpan *spans;		/* of all files of the database, wanted or not */
	int			span_count;
	bool		has_files;
	OutboxLine	line;
} ArchiveSource;

static bool
complain(OutboxReplaySource *source, const char *text)
{
	snprintf(source->error, sizeof(source->error), "%s", text);
	return false;
}

/* ------------------------------------------------------------------- files */

static bool
complain_of_file(ArchiveSource *source, const char *path, const char *text)
{
	snprintf(source->base.error, sizeof(source->base.error), "archive file \"%.500s\" can't be used: %.600s", path, text);
	return false;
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
			return complain(&source->base, error.text);
		case ARCHIVE_END:
			outbox_archive_close(file->reader);
			file->reader = NULL;
			return true;
		case ARCHIVE_LINE:
			break;
	}
	if (file->length + 1 > file->text_size)
	{
		char	   *larger = realloc(file->text, file->length * 2 + 1);

		if (larger == NULL)
			return complain(&source->base, "out of memory");
		file->text = larger;
		file->text_size = file->length * 2 + 1;
	}
	memcpy(file->text, line, file->length + 1);
	if (!outbox_archive_line_position(line, file->length, &file->position))
	{
		snprintf(source->base.error, sizeof(source->base.error), "a line of archive file \"%s\" doesn't begin with a position", file->path);
		return false;
	}
	return true;
}

/* Opens a file if it has anything for us, after a look whether it is what was written. */
static bool
open_file(ArchiveSource *source, File *file)
{
	ArchiveManifest manifest;
	ArchiveError error;

	if (!outbox_archive_manifest_read(file->path, &manifest, &error))
		return complain(&source->base, error.text);
	if (!outbox_archive_verify(file->path, &manifest, source->wish.go_on, NULL, &error))
		return complain_of_file(source, file->path, error.text);
	file->reader = outbox_archive_open(file->path, &error);
	if (file->reader == NULL)
		return complain(&source->base, error.text);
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

	return last != NULL && last != file && file->span.range <= last->span.range && file->id_keys[0] != '\0' && last->id_keys[0] != '\0' &&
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
		free(source->files[i].text);
	}
	free(source->files);
	free(source->spans);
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

	for (const char *rest = lower->id_keys; sscanf(rest, "%191s%n", key, &length) == 1; rest += length)
	{
		if (strstr(higher->id_keys, key) != NULL)
			return true;
	}
	return lower->id_keys[0] == '\0' || higher->id_keys[0] == '\0' ||
		(higher->span.first_position - lower->span.last_position >= SHORTEST_JUMP && higher->span.first_time > lower->span.last_time) ||
		complain_of_file(source, higher->path, "the directory has files of two servers; separate them by the id_keys in their manifests");
}

static bool
add_file(ArchiveSource *source, const char *path, const OutboxSpan *span, const char *id_keys)
{
	File	   *files = realloc(source->files, sizeof(File) * ((size_t) source->file_count + 1));

	if (files == NULL)
		return complain(&source->base, "out of memory");
	source->files = files;
	files[source->file_count] = (File) {.path = strdup(path), .span = *span};
	memcpy(files[source->file_count].id_keys, id_keys, ARCHIVE_KEYS_SIZE);
	return files[source->file_count++].path != NULL || complain(&source->base, "out of memory");
}

static int64_t
time_or(const char *text, int64_t unknown)
{
	int64_t		time;

	return outbox_replay_parse_time(text, &time) ? time : unknown;
}

static OutboxFileSpan
span_of(const ArchiveManifest *manifest)
{
	return (OutboxFileSpan) {
		.own = {manifest->range, manifest->events, manifest->first_position, manifest->last_position,
				time_or(manifest->first_time, INT64_MIN + 1), time_or(manifest->last_time, INT64_MAX - 1)},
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
		return complain(&source->base, "out of memory");
	source->spans = spans;
	spans += source->span_count++;
	*spans = span_of(&manifest);
	return !outbox_replay_wants(source->wish.filter, source->behind, &spans->own) || add_file(source, path, &spans->own, manifest.id_keys);
}

/* Fails if a name is that of a manifest whose file is wanted and isn't there. */
static bool
check_manifest(ArchiveSource *source, const char *directory, const char *name)
{
	const char *dot = strchr(name, '.');
	char		path[PATH_SIZE];
	ArchiveManifest manifest;
	ArchiveError error;
	OutboxFileSpan span;

	if (dot == NULL || strcmp(dot, ".manifest.json") != 0)
		return true;
	snprintf(path, sizeof(path), "%s/%.*s", directory, (int) (dot - name), name);
	if (!outbox_archive_manifest_read(path, &manifest, &error))
		return true;
	span = span_of(&manifest);
	snprintf(path, sizeof(path), "%s/%s", directory, manifest.file);
	return access(path, F_OK) == 0 || !outbox_replay_wants(source->wish.filter, source->behind, &span.own) ||
		complain_of_file(source, path, "it is missing, and only its manifest is there");
}

/* One of the names in the directory. prefix: of the database's files; while it is "" it becomes that of the first one. */
static bool
take_name(ArchiveSource *source, const char *directory, const char *name, char *prefix, bool given)
{
	static const size_t tail = 2 * 20 + 1;	/* two positions and what is between them */
	const char *dot = strchr(name, '.');
	size_t		length = dot == NULL ? 0 : (size_t) (dot - name);
	int64_t		first;
	int64_t		last;
	char		path[PATH_SIZE];

	if (!outbox_archive_parse_name(name, &first, &last, NULL))
		return true;
	/* The name of a database has no dots: it is encoded as a token of a subject. */
	length -= tail;
	if (!given && prefix[0] == '\0')
		memcpy(prefix, name, length), prefix[length] = '\0';
	if (strlen(prefix) != length || memcmp(prefix, name, length) != 0)
	{
		if (given)
			return true;
		snprintf(source->base.error, sizeof(source->base.error),
				 "the archive has files of several databases, such as \"%s*\" and \"%.*s*\"; choose one with --database",
				 prefix, (int) length, name);
		return false;
	}
	if ((size_t) snprintf(path, sizeof(path), "%s/%s", directory, name) >= sizeof(path))
		return complain(&source->base, "the path of an archive file is too long");
	source->has_files = true;
	return take_file(source, path, first, last);
}

static bool
read_directory(ArchiveSource *source, const char *directory, const char *database)
{
	char		prefix[ARCHIVE_NAME_SIZE] = "";
	DIR		   *dir = opendir(directory);
	struct dirent *entry;
	bool		ok = true;

	if (dir == NULL)
	{
		snprintf(source->base.error, sizeof(source->base.error), "could not open archive directory \"%s\": %s", directory, strerror(errno));
		return false;
	}
	if (database != NULL)
		outbox_archive_prefix(database, prefix);
	while (ok && (entry = readdir(dir)) != NULL)
		ok = take_name(source, directory, entry->d_name, prefix, database != NULL);
	rewinddir(dir);
	while (ok && (entry = readdir(dir)) != NULL)
		ok = strncmp(entry->d_name, prefix, strlen(prefix)) != 0 || check_manifest(source, directory, entry->d_name);
	closedir(dir);
	if (ok && !source->has_files)
	{
		if (database == NULL)
			snprintf(source->base.error, sizeof(source->base.error), "there are no archive files in directory \"%s\"", directory);
		else
			snprintf(source->base.error, sizeof(source->base.error), "there are no archive files of database \"%s\" in directory \"%s\"", database, directory);
		return false;
	}
	if (ok && source->file_count > 0)
		qsort(source->files, (size_t) source->file_count, sizeof(File), compare_files);
	for (int i = 1; ok && i < source->file_count; i++)
		ok = check_related(source, &source->files[i - 1], &source->files[i]);
	return ok;
}

OutboxReplaySource *
outbox_replay_archive_open(const OutboxArchiveWish *wish, int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE])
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
	if (read_directory(source, wish->directory, wish->database) &&
		!outbox_replay_find_gap(source->spans, source->span_count, &wish->known, wish->filter, behind, source->base.error))
		return (OutboxReplaySource *) source;
	memcpy(error, source->base.error, OUTBOX_SOURCE_TEXT_SIZE);
	close_source(&source->base);
	return NULL;
}

bool
outbox_replay_archive_database(const char *directory, char *name, size_t size)
{
	DIR		   *dir = opendir(directory);
	struct dirent *entry;
	ArchiveManifest manifest;
	ArchiveError error;
	char		path[4096];
	bool		found = false;

	while (dir != NULL && !found && (entry = readdir(dir)) != NULL)
	{
		if (!outbox_archive_parse_name(entry->d_name, NULL, NULL, NULL) ||
			(size_t) snprintf(path, sizeof(path), "%s/%s", directory, entry->d_name) >= sizeof(path))
			continue;
		found = outbox_archive_manifest_read(path, &manifest, &error) &&
			(size_t) snprintf(name, size, "%s", manifest.database) < size;
	}
	if (dir != NULL)
		closedir(dir);
	return found;
}
