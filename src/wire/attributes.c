/*
 * attributes.c
 *	  What CloudEvents and W3C Trace Context allow, and JSON as an event's data.
 *
 * Pure logic over the caller's bytes; it must know neither PostgreSQL nor
 * NATS, allocates nothing, keeps no state and ignores the locale. JSON is
 * only recognised, never changed: numbers keep their digits, strings their
 * escapes.
 */
#include "wire/attributes.h"

#include <string.h>

#include "wire/encode_private.h"
#include "wire/json.h"

#define LOWER "abcdefghijklmnopqrstuvwxyz"
#define HEX DIGITS "abcdef"

/* -------------------------------------------------------------- CloudEvents */

bool
outbox_attribute_has_prefix(const char *key)
{
	return starts_with_nocase(key, OUTBOX_ATTRIBUTE_PREFIX);
}

/* Those that CloudEvents defines, and those that the relay sets. */
static bool
is_own_attribute(const char *name)
{
	static const char *const own[] = {
		"specversion", "id", "source", "type", "subject", "time", "datacontenttype", "dataschema", "data",
		"sequence", "partitionkey", "aggregatetype", "aggregateversion"};

	for (size_t i = 0; i < sizeof(own) / sizeof(own[0]); i++)
	{
		if (strcmp(name, own[i]) == 0)
			return true;
	}
	return false;
}

const char *
outbox_attribute_check_key(const char *key)
{
	const char *name = key + strlen(OUTBOX_ATTRIBUTE_PREFIX);
	size_t length;

	if (strncmp(key, OUTBOX_ATTRIBUTE_PREFIX, strlen(OUTBOX_ATTRIBUTE_PREFIX)) != 0)
		return "doesn't begin with \"ce-\" in lower case";
	length = strlen(name);
	if (length == 0 || length > OUTBOX_MAX_ATTRIBUTE_NAME)
		return "has no attribute name of 1 to 20 characters behind \"ce-\"";
	if (strspn(name, LOWER DIGITS) < length)
		return "contains a character other than lower-case letters and digits behind \"ce-\"";
	if (is_own_attribute(name))
		return "is an attribute that outbox sets itself";
	if (strcmp(name, "traceparent") == 0 || strcmp(name, "tracestate") == 0)
		return "is set from the header of that name without \"ce-\"";
	return NULL;
}

bool
outbox_attribute_is_json(const char *content_type)
{
	size_t		length = strcspn(content_type, "; \t");
	const char *slash = memchr(content_type, '/', length);
	const char *end = content_type + length;

	if (slash == NULL || end - slash < 5)
		return false;
	return starts_with_nocase(end - 5, "/json") || starts_with_nocase(end - 5, "+json");
}

/* ------------------------------------------------------------ trace context */

/* Printable ASCII without blanks. */
static bool
is_visible(const char *text)
{
	while (*text > ' ' && *text <= '~')
		text++;
	return *text == '\0';
}

/* version "-" 32 digits of the trace "-" 16 of the parent "-" 2 of flags; later versions may go on after a "-". */
const char *
outbox_attribute_check_traceparent(const char *value)
{
	if (strspn(value, HEX) != 2 || value[2] != '-' || strspn(value + 3, HEX) != 32 || value[35] != '-' ||
		strspn(value + 36, HEX) != 16 || value[52] != '-' || strspn(value + 53, HEX) < 2)
		return "isn't a W3C traceparent: 2, 32, 16 and 2 lower-case hexadecimal digits, joined by \"-\"";
	if (strncmp(value, "ff", 2) == 0)
		return "has the traceparent version \"ff\", which is invalid";
	if (value[55] != '\0' && (strncmp(value, "00", 2) == 0 || value[55] != '-' || !is_visible(value + 55)))
		return "goes on behind the flags of the traceparent";
	if (strspn(value + 3, "0") == 32 || strspn(value + 36, "0") == 16)
		return "has a trace id or parent id of zeros only";
	return NULL;
}

/* A part of a key of a tracestate member: it begins with one of the characters in first. */
static bool
is_state_name(const char *name, size_t length, size_t max, const char *first)
{
	return length > 0 && length <= max && strchr(first, name[0]) != NULL && strspn(name, LOWER DIGITS "_-*/") >= length;
}

/* name, or tenant@system */
static bool
is_state_key(const char *key, size_t length)
{
	const char *at = memchr(key, '@', length);

	if (at == NULL)
		return is_state_name(key, length, 256, LOWER);
	return is_state_name(key, (size_t) (at - key), 241, LOWER DIGITS) &&
		is_state_name(at + 1, length - (size_t) (at - key) - 1, 14, LOWER);
}

static bool
is_state_value(const char *value, size_t length)
{
	if (length == 0 || length > 256 || value[length - 1] == ' ')
		return false;
	for (size_t i = 0; i < length; i++)
	{
		if (value[i] < ' ' || value[i] > '~' || value[i] == ',' || value[i] == '=')
			return false;
	}
	return true;
}

/* Up to 32 members key=value, separated by commas with blanks around them; empty ones don't count. */
const char *
outbox_attribute_check_tracestate(const char *value)
{
	int			members = 0;

	for (;;)
	{
		size_t		length;
		size_t		key;

		value += strspn(value, " \t");
		length = strcspn(value, ",");
		while (length > 0 && (value[length - 1] == ' ' || value[length - 1] == '\t'))
			length--;
		key = strcspn(value, "=,");
		if (length > 0 && (key >= length || !is_state_key(value, key) || !is_state_value(value + key + 1, length - key - 1)))
			return "isn't a W3C tracestate: members \"key=value\", separated by commas";
		if (length > 0 && ++members > 32)
			return "has more than 32 tracestate members";
		value += strcspn(value, ",");
		if (*value++ == '\0')
			return NULL;
	}
}

/* --------------------------------------------------------------------- JSON */

_Static_assert(OUTBOX_MAX_JSON_DEPTH <= OUTBOX_JSON_DEEPEST, "the JSON is nested too deeply");

bool
outbox_attribute_valid_json(const char *text, size_t length)
{
	OutboxJson	json;

	outbox_json_begin(&json, text, length);
	return outbox_json_skip(&json, OUTBOX_MAX_JSON_DEPTH, false) && outbox_json_ended(&json) && outbox_decode_is_utf8(text, length);
}
