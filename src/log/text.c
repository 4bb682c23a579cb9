/*
 * text.c
 *	  Texts whose encoding nobody has checked: settings, names and what shared memory holds.
 *
 * All databases share such texts, whatever their encodings are, and a buffer may have cut
 * one within a character. An error about that would stop a worker each time it starts.
 */
#include "log/text.h"

#include "catalog/namespace.h"
#include "mb/pg_wchar.h"
#include "utils/builtins.h"
#include "utils/memutils.h"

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
