/*
 * text.c
 *	  Texts whose encoding nobody has checked: settings, names and what shared memory holds.
 *
 * All databases share such texts, whatever their encodings are, and a buffer may have cut
 * one within a character. An error about that would stop a worker each time it starts.
 */
#include "log/text.h"

#include "catalog/namespace.h"
#include "common/string.h"
#include "mb/pg_wchar.h"
#include "utils/builtins.h"
#include "utils/memutils.h"

#include "wire/encode.h"

static char *
valid_copy(const char *text, int encoding)
{
	char *copy = pstrdup(text);
	int length = (int) strlen(copy);
	int valid = 0;

	while ((valid += pg_encoding_verifymbstr(encoding, copy + valid, length - valid)) < length)
		copy[valid] = '?';
	return copy;
}

const char *
outbox_text_try_utf8(const char *text, int length)
{
	int encoding = GetDatabaseEncoding();
	int size = (int) Min((int64) length * MAX_CONVERSION_GROWTH + 1, (int64) MaxAllocSize);
	char *converted = palloc(size);
	Oid function = FindDefaultConversionProc(encoding, PG_UTF8);

	if (OidIsValid(function) &&
		pg_do_encoding_conversion_buf(function, encoding, PG_UTF8, (unsigned char *) text, length, (unsigned char *) converted, size, true) == length)
		return converted;
	return NULL;
}

const char *
outbox_text_to_utf8(const char *text)
{
	const char *converted = GetDatabaseEncoding() == PG_UTF8 ? text : outbox_text_try_utf8(text, (int) strlen(text));

	return converted != NULL ? converted : valid_copy(text, PG_UTF8);
}

Datum
outbox_text_datum(const char *text)
{
	return CStringGetTextDatum(valid_copy(text, GetDatabaseEncoding()));
}

char *
outbox_text_to_ascii(const char *text)
{
	char *copy = pstrdup(text);

	for (char *c = copy; *c != '\0'; c++)
	{
		if (IS_HIGHBIT_SET(*c))
			*c = '?';
	}
	return copy;
}

/* Converts UTF-8 to the database's encoding. A character that this lacks is percent-encoded, so that different ids stay different. */
static char *
convert(const char *text)
{
	int encoding = GetDatabaseEncoding();
	int left = (int) strlen(text);
	Oid function = FindDefaultConversionProc(PG_UTF8, encoding);
	size_t size = (size_t) left * MAX_CONVERSION_GROWTH + 1;
	char *converted = palloc0(size);
	char *to = converted;

	while (left > 0)
	{
		/* Pieces keep the buffer's size within an int. */
		int piece = Min(left, 1024);
		int taken = 0;

		if (OidIsValid(function))
			taken = pg_do_encoding_conversion_buf(function, PG_UTF8, encoding, (unsigned char *) text, piece,
												  (unsigned char *) to, piece * MAX_CONVERSION_GROWTH + 1, true);
		if (taken == 0)
			(void) snprintf(to, sizeof("%XX"), IS_HIGHBIT_SET(*text) ? "%%%02X" : "%c", (unsigned char) *text);
		to += strlen(to);
		text += Max(taken, 1);
		left -= Max(taken, 1);
	}
	return converted;
}

const char *
outbox_text_from_utf8(const char *text)
{
	if (outbox_decode_is_utf8(text, strlen(text)))
		return GetDatabaseEncoding() == PG_UTF8 || GetDatabaseEncoding() == PG_SQL_ASCII || pg_is_ascii(text) ? text : convert(text);
	return outbox_text_to_ascii(text);
}
