/*
 * filter_advice.c
 *	  The filter that somebody meant who wrote values as they were enqueued.
 *
 * The filter's tokens are dealt out to the tokens of the template. Each share is
 * decoded, since it may be encoded already, and rendered by its placeholder.
 */
#include "wire/filter_advice.h"

#include <stdio.h>
#include <string.h>

#define PATH "{event_path}"

static int
count_tokens(const char *text)
{
	int			count = 1;

	for (; *text != '\0'; text++)
		count += *text == '.';
	return count;
}

/* Returns the length of the first tokens of a text, with the dots between them. */
static size_t
length_of(const char *text, int tokens)
{
	size_t		length = strcspn(text, ".");

	while (--tokens > 0 && text[length] == '.')
		length += 1 + strcspn(text + length + 1, ".");
	return length;
}

static bool
starts_with_tokens(const char *text, const char *tokens)
{
	size_t		length = strlen(tokens);

	return length > 0 && strncmp(text, tokens, length) == 0 && (text[length] == '\0' || text[length] == '.');
}

static void
put(char *advice, const char *text, size_t length)
{
	size_t		used = strlen(advice);

	snprintf(advice + used, OUTBOX_SUBJECT_BUFFER - used, "%s%.*s", used > 0 ? "." : "", (int) length, text);
}

/* A wildcard cannot stand for a part of a token, so it takes the whole one. */
static void
put_value(char *advice, const char *placeholder, const char *share, size_t length)
{
	char		value[OUTBOX_MAX_SUBJECT + 1];
	char		encoded[3 * OUTBOX_MAX_SUBJECT + 1];
	size_t		used = 0;

	if (strcspn(share, "*>") < length)
	{
		put(advice, length == 1 ? share : "*", 1);
		return;
	}
	for (size_t i = 0; i < length; i++)
	{
		int			byte = share[i] == '%' ? outbox_decode_hex_byte(share + i + 1) : -1;

		value[used++] = (char) (byte > 0 ? byte : share[i]);
		i += byte > 0 ? 2 : 0;
	}
	value[used] = '\0';
	(void) outbox_encode_subject(placeholder, value, value, value, encoded, sizeof(encoded));
	put(advice, encoded, strlen(encoded));
}

/* Returns false if the share contradicts a literal token of the template. */
static bool
put_share(char *advice, const char *token, const char *share, size_t length)
{
	if (strcmp(token, PATH) == 0)
	{
		for (size_t at = 0; at < length; at += length_of(share + at, 1) + 1)
			put_value(advice, token, share + at, length_of(share + at, 1));
	}
	else if (token[0] == '{')
		put_value(advice, token, share, length);
	else if (starts_with_tokens(share, token) || starts_with_tokens(share, "*") || starts_with_tokens(share, ">"))
		put(advice, share, length);
	else
		return false;
	return true;
}

/* Returns the placeholder that gets the tokens which the filter has beyond the template's. */
static const char *
find_widest(const char *template)
{
	const char *found = strstr(template, PATH);

	if (found == NULL)
		found = strstr(template, "{event_type}");
	return found != NULL ? found : strrchr(template, '{');
}

bool
outbox_filter_advice(const char *template, const char *filter, const char *aggregate_type, const char *aggregate_id,
					 char advice[OUTBOX_SUBJECT_BUFFER])
{
	const char *widest = find_widest(template);
	const char *rest = filter;

	/* With this limit, every buffer is large enough. */
	if (strlen(filter) > OUTBOX_MAX_SUBJECT)
		return false;
	advice[0] = '\0';
	for (const char *at = template;; at += length_of(at, 1) + 1)
	{
		char		token[OUTBOX_MAX_TEMPLATE + 1];
		bool		is_last = count_tokens(at) == 1;
		size_t		length = length_of(rest, 1);

		snprintf(token, sizeof(token), "%.*s", (int) length_of(at, 1), at);
		if (strcmp(token, "{aggregate_type}") == 0 && starts_with_tokens(rest, aggregate_type))
			length = strlen(aggregate_type);
		else if (strcmp(token, "{aggregate_id}") == 0 && starts_with_tokens(rest, aggregate_id))
			length = strlen(aggregate_id);
		else if (at == widest)
			length = length_of(rest, count_tokens(rest) - count_tokens(at) + 1);
		if (!put_share(advice, token, rest, length))
			return false;
		if (rest[length] == '\0')
			return (is_last || strcmp(rest, ">") == 0) && strcmp(advice, filter) != 0;
		if (is_last)
			return false;
		rest += length + 1;
	}
}
