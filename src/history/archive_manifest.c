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

typedef enum Need
{
	REQUIRED,
	OPTIONAL, /* earlier releases did not write it */
	IF_ANY, /* it is left out if it is empty */
	PREVIOUS /* a manifest has all of these or none */
} Need;

#define TEXT(member) offsetof(ArchiveManifest, member), sizeof(((ArchiveManifest *) NULL)->member)
#define NUMBER(member) offsetof(ArchiveManifest, member), 0

/* The keys after "format", in the order in which they are written. */
static const struct
{
	const char *key;
	size_t		offset;
	size_t		size;			/* 0: a number */
	Need		need;
} fields[] = {
	{"format_version", NUMBER(format_version), REQUIRED},
	{"file", TEXT(file), REQUIRED},
	{"database", TEXT(database), REQUIRED},
	{"system_identifier", TEXT(system_identifier), REQUIRED},
	{"id_keys", TEXT(id_keys), OPTIONAL},
	{"lineage", TEXT(lineage), OPTIONAL},
	{"subject_template", TEXT(subject_template), OPTIONAL},
	{"envelope", TEXT(envelope), OPTIONAL},
	{"cloudevents_source", TEXT(source), OPTIONAL},
	{"range", NUMBER(range), REQUIRED},
	{"previous_range", NUMBER(previous_range), PREVIOUS},
	{"previous_last_position", NUMBER(previous_last_position), PREVIOUS},
	{"previous_last_time", TEXT(previous_last_time), PREVIOUS},
	{"takeovers", TEXT(takeovers), IF_ANY},
	{"first_position", NUMBER(first_position), REQUIRED},
	{"last_position", NUMBER(last_position), REQUIRED},
	{"first_time", TEXT(first_time), REQUIRED},
	{"last_time", TEXT(last_time), REQUIRED},
	{"events", NUMBER(events), REQUIRED},
	{"text_bytes", NUMBER(text_bytes), REQUIRED},
	{"file_bytes", NUMBER(file_bytes), REQUIRED},
	{"sha256", TEXT(sha256), REQUIRED},
};

#define FIELDS (sizeof(fields) / sizeof(fields[0]))

char *
outbox_archive_manifest_text(const ArchiveManifest *manifest)
{
	OutboxBuffer out = {0};

	outbox_buffer_put_text(&out, "{\"format\": \"" ARCHIVE_FORMAT "\"");
	for (size_t i = 0; i < FIELDS; i++)
	{
		const void *value = (const char *) manifest + fields[i].offset;

		if ((fields[i].need == PREVIOUS && !manifest->has_previous) || (fields[i].need == IF_ANY && *(const char *) value == '\0'))
			continue;
		outbox_buffer_put_text(&out, ",\n \"");
		outbox_buffer_put_text(&out, fields[i].key);
		outbox_buffer_put_text(&out, "\": ");
		if (fields[i].size > 0)
			outbox_buffer_put_json(&out, value, strlen(value));
		else
			outbox_buffer_put_integer(&out, *(const int64_t *) value);
	}
	outbox_buffer_put(&out, "}\n", sizeof("}\n"));
	if (!out.no_memory)
		return out.data;
	free(out.data);
	return NULL;
}

/* ----------------------------------------------------------------- reading */

static bool
read_value(OutboxJson *json, const char *key, ArchiveManifest *manifest, bool found[FIELDS])
{
	for (size_t i = 0; i < FIELDS; i++)
	{
		void	   *value = (char *) manifest + fields[i].offset;

		if (strcmp(fields[i].key, key) != 0)
			continue;
		if (found[i])
			return false;
		found[i] = true;
		manifest->has_previous |= fields[i].need == PREVIOUS;
		return fields[i].size == 0 ? outbox_json_signed(json, value) : outbox_json_copy_string(json, value, fields[i].size);
	}
	return outbox_json_skip(json, 0, true);
}

static bool
is_sha256(const char *text)
{
	return strlen(text) == ARCHIVE_SHA256_SIZE - 1 && strspn(text, "0123456789abcdef") == ARCHIVE_SHA256_SIZE - 1;
}

bool
outbox_archive_manifest_parse(const char *text, ArchiveManifest *manifest, ArchiveError *error)
{
	char		format[32] = "";
	char		key[64];
	bool		found[FIELDS] = {false};
	bool		good = true;
	OutboxJson	json;

	memset(manifest, 0, sizeof(*manifest));
	outbox_json_begin(&json, text, strlen(text));
	(void) outbox_json_enter(&json);
	while (good && outbox_json_copy_key(&json, key, sizeof(key)))
		good = strcmp(key, "format") == 0 ? format[0] == '\0' && outbox_json_copy_string(&json, format, sizeof(format)) : read_value(&json, key, manifest, found);
	if (!good || !outbox_json_ended(&json))
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "the manifest is not a JSON object with the expected keys");
	for (size_t i = 0; i < FIELDS; i++)
	{
		if (!found[i] && (fields[i].need == REQUIRED || (fields[i].need == PREVIOUS && manifest->has_previous)))
			return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "the manifest has no \"%s\"", fields[i].key);
	}
	if (strcmp(format, ARCHIVE_FORMAT) != 0 || manifest->format_version != ARCHIVE_FORMAT_VERSION)
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "the manifest is of an unknown format or version");
	if (manifest->first_position < 1 || manifest->last_position < manifest->first_position || manifest->events < 1 ||
		manifest->events - 1 > manifest->last_position - manifest->first_position || manifest->text_bytes < 1 || manifest->file_bytes < 1)
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "the manifest's numbers contradict each other");
	if (!is_sha256(manifest->sha256))
		return outbox_archive_complain(error, ARCHIVE_DAMAGED, 0, "the manifest's \"sha256\" is not a valid checksum");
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
compare(const Sum *sum, const ArchiveManifest *manifest, ArchiveReader *reader, ArchiveError *error)
{
	char		sha256[ARCHIVE_SHA256_SIZE];

	outbox_archive_sha256(reader, sha256);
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
	const char *line;
	size_t		length;
	ArchiveRead	read = ARCHIVE_FAILED;
	int64_t		total = reader != NULL ? outbox_archive_size(reader) : 0;
	bool		good = reader != NULL;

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
	good = good && read == ARCHIVE_END && compare(&sum, manifest, reader, error);
	outbox_archive_close(reader);
	return good;
}
