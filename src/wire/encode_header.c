/*
 * encode_header.c
 *	  Checks the keys and values of headers, and encodes those of CloudEvents.
 */
#include <stdlib.h>

#include "wire/encode_private.h"

/*
 * The length of the UTF-8 sequence at s, or 0 if there is none: the well-formed
 * ones of Unicode table 3-7, so no overlong forms, surrogates or code points
 * above U+10FFFF. The second byte alone decides those.
 */
static size_t
utf8_length(const unsigned char *s, size_t left)
{
	unsigned char low = 0x80;
	unsigned char high = 0xbf;
	size_t		length;

	if (s[0] < 0x80)
		return 1;
	if (s[0] < 0xc2 || s[0] > 0xf4)
		return 0;
	length = 2 + (s[0] >= 0xe0) + (s[0] >= 0xf0);

	if (s[0] == 0xe0)
		low = 0xa0;
	else if (s[0] == 0xed)
		high = 0x9f;
	else if (s[0] == 0xf0)
		low = 0x90;
	else if (s[0] == 0xf4)
		high = 0x8f;
	if (left < length || s[1] < low || s[1] > high)
		return 0;

	for (size_t i = 2; i < length; i++)
	{
		if (s[i] < 0x80 || s[i] > 0xbf)
			return 0;
	}
	return length;
}

bool
outbox_decode_is_utf8(const char *text, size_t length)
{
	for (size_t at = 0, step; at < length; at += step)
	{
		step = utf8_length((const unsigned char *) text + at, length - at);
		if (step == 0)
			return false;
	}
	return true;
}

/* "tchar" of RFC 9110. A colon or line break in a key would be written raw by nats.c. */
static bool
is_header_key_char(unsigned char c)
{
	return is_ascii_alnum(c) || (c != '\0' && strchr("!#$%&'*+-.^_`|~", c) != NULL);
}

bool
outbox_encode_same_header_key(const char *one, const char *other)
{
	return starts_with_nocase(one, other) && one[strlen(other)] == '\0';
}

const char *
outbox_encode_check_header_key(const char *key)
{
	if (key[0] == '\0')
		return "is empty";
	if (strlen(key) > OUTBOX_MAX_HEADER_KEY)
		return "is longer than " LIMIT_TEXT(OUTBOX_MAX_HEADER_KEY) " bytes";
	for (const char *p = key; *p != '\0'; p++)
	{
		if (!is_header_key_char((unsigned char) *p))
			return "contains a character other than letters, digits and !#$%&'*+-.^_`|~";
	}
	if (starts_with_nocase(key, "nats-") && strcmp(key, OUTBOX_TTL_HEADER) != 0 && strcmp(key, OUTBOX_SCHEDULE_HEADER) != 0)
		return "starts with \"Nats-\", which is reserved for NATS, but for \"" OUTBOX_TTL_HEADER "\" and \"" OUTBOX_SCHEDULE_HEADER "\"";
	if (starts_with_nocase(key, "ce-"))
		return "starts with \"ce-\", which is reserved for CloudEvents attributes";
	if (outbox_encode_same_header_key(key, "Content-Type"))
		return "is reserved: the content type is an argument of its own";
	return NULL;
}

/*
 * Whether valid UTF-8 text of that length starts (or ends) with what some
 * client's trim() takes for white space. Most stop at U+0020, but trim() of
 * JavaScript and strip() of Python remove all of these, the byte order mark
 * and "next line" included.
 */
static bool
has_white_space(const char *text, size_t length, bool at_end)
{
	static const char *const blanks[] = {
		" ", "\xc2\x85", "\xc2\xa0", "\xe1\x9a\x80", "\xe2\x80\x80", "\xe2\x80\x81", "\xe2\x80\x82",
		"\xe2\x80\x83", "\xe2\x80\x84", "\xe2\x80\x85", "\xe2\x80\x86", "\xe2\x80\x87", "\xe2\x80\x88",
		"\xe2\x80\x89", "\xe2\x80\x8a", "\xe2\x80\xa8", "\xe2\x80\xa9", "\xe2\x80\xaf", "\xe2\x81\x9f",
		"\xe3\x80\x80", "\xef\xbb\xbf"};

	for (size_t i = 0; i < sizeof(blanks) / sizeof(blanks[0]); i++)
	{
		size_t		blank_length = strlen(blanks[i]);

		if (blank_length <= length &&
			memcmp(at_end ? text + length - blank_length : text, blanks[i], blank_length) == 0)
			return true;
	}
	return false;
}

/*
 * Only what every receiver hands on unchanged: nats.c turns line breaks into
 * spaces, all clients trim, and some drop a header without a value.
 */
const char *
outbox_encode_check_header_value(const char *value)
{
	size_t		length = strlen(value);

	if (length == 0)
		return "is empty, which some receivers treat as missing";
	if (length > OUTBOX_MAX_HEADER_VALUE)
		return "is longer than " LIMIT_TEXT(OUTBOX_MAX_HEADER_VALUE) " bytes";
	if (!outbox_decode_is_utf8(value, strlen(value)))
		return "is not valid UTF-8";
	if (contains_control(value))
		return "contains a control character";
	if (has_white_space(value, length, false))
		return "starts with white space, which receivers remove";
	if (has_white_space(value, length, true))
		return "ends with white space, which receivers remove";
	return NULL;
}

/*
 * The server takes "never", a number of seconds, or what Go's
 * time.ParseDuration() takes, of at least a second
 * (https://docs.nats.io/learn/jetstream/message-ttl.md). The bound keeps
 * nanoseconds within 63 bits.
 */
const char *
outbox_encode_read_ttl(const char *value, int64_t *ttl_seconds)
{
	static const char wrong[] = "is no time to live: \"never\", whole seconds, or hours, minutes and seconds like \"1h30m\"";
	static const char units[] = "hms";
	static const int64_t seconds[] = {3600, 60, 1};
	const char *at = value;
	int64_t		total = 0;
	int			unit = 0;

	*ttl_seconds = INT64_MAX;
	if (strcmp(value, "never") == 0)
		return NULL;
	do
	{
		size_t		digits = strspn(at, DIGITS);
		int64_t		count = strtoll(at, NULL, 10);

		if (digits == 0 || digits > 9)
			return wrong;
		at += digits;
		/* Without a unit: seconds, and nothing else. */
		if (*at == '\0' && unit == 0)
			total = count;
		else
		{
			while (unit < 3 && units[unit] != *at)
				unit++;
			if (unit == 3)
				return wrong;
			total += count * seconds[unit++];
			at++;
		}
	} while (*at != '\0');
	if (total < 1)
		return "is less than a second";
	*ttl_seconds = total;
	return total > OUTBOX_MAX_TTL ? "is more than 999999999 seconds" : NULL;
}

/* What a CloudEvents header holds as it is, by the NATS and HTTP bindings. */
static inline bool
is_ce_plain(unsigned char c)
{
	return c > 0x20 && c < 0x7f && c != '"' && c != '%';
}

/* All else is percent-encoded; a decoder undoes it exactly once. */
int
outbox_encode_ce_value(const char *in, char *out, size_t out_size)
{
	Sink		sink = {.out = out, .size = out_size};
	size_t		plain = 0;

	/* Mostly that is all of it. */
	while (plain + 1 < out_size && is_ce_plain((unsigned char) in[plain]))
	{
		out[plain] = in[plain];
		plain++;
	}
	sink.length = plain;
	for (in += plain; *in != '\0'; in++)
	{
		unsigned char c = (unsigned char) *in;

		if (is_ce_plain(c))
			sink_put(&sink, *in);
		else
			sink_put_percent(&sink, c);
	}
	return sink_close(&sink);
}
