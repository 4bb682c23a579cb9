/*
 * archive_manifest.c
 *	  Manifests of the archive's files, and checking a file against its manifest.
 *
 * A manifest is a flat JSON object. It is read without believing it: keys may
 * come in any order, unknown ones are passed over, what is missing or out of
 * range is an error. Must know neither PostgreSQL nor NATS.
 */
#include "history/archive_file.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "wire/buffer.h"
#include "wire/json.h"

/* No manifest of ours comes near it. */
#define MAX_MANIFEST 65536

#define LINES_BETWEEN_CALLS 256

/* The first fields that are read describe the previous range. A manifest has all of them or none. */
#define PREVIOUS_FIELDS 3

/* Earlier releases did not write the last fields. */
#define OPTIONAL_FIELDS 4

/* ----------------------------------------------------------------- writing */

static void
put_key(OutboxBuffer *out, const char *key)
{
	outbox_buffer_put_text(out, ",\n \"");
	outbox_buffer_put_text(out, key);
	outbox_buffer_put_text(out, "\": ");
}

static void
put_text(OutboxBuffer *out, const char *key, const char *value)
{
	put_key(out, key);
	outbox_buffer_put_json(out, value, strlen(value));
}

static void
put_number(OutboxBuffer *out, const char *key, int64_t value)
{
	put_key(out, key);
	outbox_buffer_put_integer(out, value);
}

char *
outbox_archive_manifest_text(const ArchiveManifest *manifest)
{
	OutboxBuffer out = {0};

	outbox_buffer_put_text(&out, "{\"format\": \"" ARCHIVE_FORMAT "\"");
	put_number(&out, "format_version", manifest->format_version);
	put_text(&out, "file", manifest->file);
	put_text(&out, "database", manifest->database);
	put_text(&out, "system_identifier", manifest->system_identifier);
	put_text(&out, "id_keys", manifest->id_keys);
	put_text(&out, "subject_template", manifest->subject_template);
	put_text(&out, "envelope", manifest->envelope);
	put_text(&out, "cloudevents_source", manifest->source);
	put_number(&out, "range", manifest->range);
	if (manifest->has_previous)
	{
		put_number(&out, "previous_range", manifest->previous_range);
		put_number(&out, "previous_last_position", manifest->previous_last_position);
		put_text(&out, "previous_last_time", manifest->previous_last_time);
	}
	put_number(&out, "first_position", manifest->first_position);
	put_number(&out, "last_position", manifest->last_position);
	put_text(&out, "first_time", manifest->first_time);
	put_text(&out, "last_time", manifest->last_time);
	put_number(&out, "events", manifest->events);
	put_number(&out, "text_bytes", manifest->text_bytes);
	put_number(&out, "file_bytes", manifest->file_bytes);
	put_text(&out, "sha256", manifest->sha256);
	outbox_buffer_put(&out, "}\n", sizeof("}\n"));
	if (!out.no_memory)
		return out.data;
	free(out.data);
	return NULL;
}

/* ----------------------------------------------------------------- reading */

typedef struct Field
{
	const char *key;
	char	   *text;			/* NULL: a number */
	size_t		size;
	int64_t	   *number;
	bool		found;
} Field;

static bool
read_value(OutboxJson *json, const char *key, Field *fields, size_t count)
{
	for (size_t i = 0; i < count; i++)
	{
		if (strcmp(fields[i].key, key) != 0)
			continue;
		if (fields[i].found)
			return false;
		fields[i].found = true;
		return fields[i].text == NULL ? outbox_json_signed(json, fields[i].number) : outbox_json_copy_string(json, fields[i].text, fields[i].size);
	}
	return outbox_json_skip(json, 0, true);
}

/* The members of an object, which is all of the text. */
static bool
read_object(const char *text, Field *fields, size_t count)
{
	OutboxJson	json;
	char		key[64];

	outbox_json_begin(&json, text, strlen(text));
	(void) outbox_json_enter(&json);
	while (outbox_json_copy_key(&json, key, sizeof(key)))
	{
		if (!read_value(&json, key, fields, count))
			return false;
	}
	return outbox_json_ended(&json);
}

static bool
is_sha256(const char *text)
{
	return strlen(text) == ARCHIVE_SHA256_SIZE - 1 && strspn(text, "0123456789abcdef") == ARCHIVE_SHA256_SIZE - 1;
}

bool
outbox_archive_manifest_parse(const char *text, ArchiveManifest *manifest, ArchiveError *error)
{
	char		format[32];
	int64_t		version = 0;
	Field		fields[] = {
		{"previous_range", NULL, 0, &manifest->previous_range, false},
		{"previous_last_position", NULL, 0, &manifest->previous_last_position, false},
		{"previous_last_time", manifest->previous_last_time, sizeof(manifest->previous_last_time), NULL, false},
		{"format", format, sizeof(format), NULL, false},
		{"format_version", NULL, 0, &version, false},
		{"file", manifest->file, sizeof(manifest->file), NULL, false},
		{"database", manifest->database, sizeof(manifest->database), NULL, false},
		{"system_identifier", manifest->system_identifier, sizeof(manifest->system_identifier), NULL, false},
		{"range", NULL, 0, &manifest->range, false},
		{"first_position", NULL, 0, &manifest->first_position, false},
		{"last_position", NULL, 0, &manifest->last_position, false},
		{"first_time", manifest->first_time, sizeof(manifest->first_time), NULL, false},
		{"last_time", manifest->last_time, sizeof(manifest->last_time), NULL, false},
		{"events", NULL, 0, &manifest->events, false},
		{"text_bytes", NULL, 0, &manifest->text_bytes, false},
		{"file_bytes", NULL, 0, &manifest->file_bytes, false},
		{"sha256", manifest->sha256, sizeof(manifest->sha256), NULL, false},
		{"subject_template", manifest->subject_template, sizeof(manifest->subject_template), NULL, false},
		{"envelope", manifest->envelope, sizeof(manifest->envelope), NULL, false},
		{"cloudevents_source", manifest->source, sizeof(manifest->source), NULL, false},
		{"id_keys", manifest->id_keys, sizeof(manifest->id_keys), NULL, false}};
	size_t		count = sizeof(fields) / sizeof(fields[0]);

	memset(manifest, 0, sizeof(*manifest));
	if (!read_object(text, fields, count))
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "the manifest is not a JSON object with the expected keys");
	manifest->has_previous = fields[0].found || fields[1].found || fields[2].found;
	for (size_t i = manifest->has_previous ? 0 : PREVIOUS_FIELDS; i < count - OPTIONAL_FIELDS; i++)
	{
		if (!fields[i].found)
			return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "the manifest has no \"%s\"", fields[i].key);
	}
	if (strcmp(format, ARCHIVE_FORMAT) != 0 || version != ARCHIVE_FORMAT_VERSION)
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "the manifest is of an unknown format or version");
	if (manifest->first_position < 1 || manifest->last_position < manifest->first_position || manifest->events < 1 ||
		manifest->events - 1 > manifest->last_position - manifest->first_position || manifest->text_bytes < 1 || manifest->file_bytes < 1)
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "the manifest's numbers contradict each other");
	if (!is_sha256(manifest->sha256))
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "the manifest's \"sha256\" is not a valid checksum");
	manifest->format_version = (int) version;
	return true;
}

bool
outbox_archive_manifest_read(const char *file, ArchiveManifest *manifest, ArchiveError *error)
{
	char		path[4096 + ARCHIVE_NAME_SIZE];
	char		text[MAX_MANIFEST];
	size_t		length;
	FILE	   *in;
	int			failure;

	if (!outbox_archive_manifest_path(file, path, sizeof(path)))
		return outbox_archive_complain(error, ARCHIVE_SYSTEM, ENAMETOOLONG, "could not open a manifest");
	in = fopen(path, "re");
	if (in == NULL)
		return outbox_archive_complain(error, errno == ENOENT ? ARCHIVE_MISSING : ARCHIVE_SYSTEM, errno, "could not open \"%s\"", path);
	length = fread(text, 1, sizeof(text) - 1, in);
	failure = ferror(in) ? errno : 0;
	fclose(in);
	if (failure != 0)
		return outbox_archive_complain(error, ARCHIVE_SYSTEM, failure, "could not read \"%s\"", path);
	text[length] = '\0';
	if (length != strlen(text))
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "the manifest contains NUL bytes");
	return outbox_archive_manifest_parse(text, manifest, error);
}

/* --------------------------------------------------------------- verifying */

/* What the lines come to. */
typedef struct Sum
{
	int64_t		lines;
	int64_t		bytes;
	int64_t		first;
	int64_t		last;
} Sum;

static bool
add_line(Sum *sum, const char *line, size_t length, ArchiveError *error)
{
	int64_t		position;

	if (!outbox_archive_line_position(line, length, &position) || line[length - (line[length - 1] == '\r' ? 2 : 1)] != '}')
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0,
									   "line %" PRId64 " is not an event: it must have the form {\"position\":1,...}, without a byte order mark", sum->lines + 1);
	if (sum->lines > 0 && position <= sum->last)
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "line %" PRId64 " has position %" PRId64 " after %" PRId64,
									   sum->lines + 1, position, sum->last);
	if (sum->lines == 0)
		sum->first = position;
	sum->last = position;
	sum->lines++;
	sum->bytes += (int64_t) length + 1;
	return true;
}

static bool
compare(const Sum *sum, const ArchiveManifest *manifest, const char *sha256, ArchiveError *error)
{
	if (strcmp(sha256, manifest->sha256) != 0)
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "its checksum does not match the manifest");
	if (sum->lines != manifest->events)
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "it has %" PRId64 " events, and the manifest says %" PRId64,
									   sum->lines, manifest->events);
	if (sum->first != manifest->first_position || sum->last != manifest->last_position)
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "it has positions %" PRId64 " to %" PRId64 ", and the manifest says %" PRId64 " to %" PRId64,
									   sum->first, sum->last, manifest->first_position, manifest->last_position);
	if (sum->bytes != manifest->text_bytes)
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "it has %" PRId64 " bytes of text, and the manifest says %" PRId64,
									   sum->bytes, manifest->text_bytes);
	return true;
}

bool
outbox_archive_verify(const char *path, const ArchiveManifest *manifest, bool (*go_on)(void *arg), void *arg, ArchiveError *error)
{
	ArchiveReader *reader = outbox_archive_open(path, error);
	Sum			sum = {0};
	char		sha256[ARCHIVE_SHA256_SIZE];
	const char *line;
	size_t		length;
	ArchiveRead	read = ARCHIVE_FAILED;
	int64_t		done;
	int64_t		total = 0;
	bool		good = reader != NULL;

	if (good)
		outbox_archive_progress(reader, &done, &total);
	if (good && total != manifest->file_bytes)
		good = outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "it has %" PRId64 " bytes, and the manifest says %" PRId64, total,
									   manifest->file_bytes);
	while (good && (read = outbox_archive_next(reader, &line, &length, error)) == ARCHIVE_LINE)
	{
		if (go_on != NULL && sum.lines % LINES_BETWEEN_CALLS == 0 && !go_on(arg))
			good = outbox_archive_complain(error, ARCHIVE_STOPPED, 0, "stopped");
		else
			good = add_line(&sum, line, length, error);
	}
	if (good && read == ARCHIVE_END)
	{
		outbox_archive_sha256(reader, sha256);
		good = compare(&sum, manifest, sha256, error);
	}
	else
		good = false;
	outbox_archive_close(reader);
	return good;
}
