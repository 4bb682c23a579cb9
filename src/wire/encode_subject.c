/*
 * encode_subject.c
 *	  Checks subjects and their templates, and builds the subject of an event.
 */
#include "wire/encode_private.h"

typedef enum Placeholder
{
	PLACEHOLDER_AGGREGATE_TYPE,
	PLACEHOLDER_AGGREGATE_ID,
	PLACEHOLDER_EVENT_TYPE,
	PLACEHOLDER_EVENT_PATH,
	PLACEHOLDER_COUNT,			/* also: no placeholder of ours */
} Placeholder;

static const char *const placeholder_names[PLACEHOLDER_COUNT] = {
	[PLACEHOLDER_AGGREGATE_TYPE] = "{aggregate_type}",
	[PLACEHOLDER_AGGREGATE_ID] = "{aggregate_id}",
	[PLACEHOLDER_EVENT_TYPE] = "{event_type}",
	[PLACEHOLDER_EVENT_PATH] = "{event_path}",
};

/* In a path, a dot stays a separator unless that would leave an empty token before or after it. */
static void
put_value(Sink *sink, const char *in, bool is_path)
{
	bool		starts_token = true;

	for (; *in != '\0'; in++)
	{
		unsigned char c = (unsigned char) *in;

		starts_token = is_path && c == '.' && !starts_token && in[1] != '\0';
		if (starts_token || is_ascii_alnum(c) || c == '_' || c == '-')
			sink_put(sink, *in);
		else
			sink_put_percent(sink, c);
	}
}

/*
 * The percent sign itself is always encoded, which makes the mapping
 * injective. An empty string stays empty, and so no valid token: the caller
 * refuses it.
 */
int
outbox_encode_token(const char *in, char *out, size_t out_size)
{
	Sink		sink = {.out = out, .size = out_size};

	put_value(&sink, in, false);
	return sink_close(&sink);
}

static size_t
token_length(const char *token)
{
	return strcspn(token, ".");
}

/* The token after this one, or NULL after the last. */
static const char *
next_token(const char *token)
{
	const char *end = token + token_length(token);

	return *end == '.' ? end + 1 : NULL;
}

/* Which placeholder a token is as a whole; PLACEHOLDER_COUNT if none. */
static Placeholder
find_placeholder(const char *token, size_t length)
{
	int			i;

	for (i = 0; i < PLACEHOLDER_COUNT; i++)
	{
		if (strlen(placeholder_names[i]) == length && memcmp(placeholder_names[i], token, length) == 0)
			break;
	}
	return (Placeholder) i;
}

/* What subjects and templates have in common: dots, and names that belong to the server. */
static const char *
check_tokens(const char *subject)
{
	for (const char *token = subject; token != NULL; token = next_token(token))
	{
		if (token_length(token) == 0)
			return "contains an empty token (a leading, trailing or doubled dot)";
	}
	if (subject[0] == '$')
		return "starts with \"$\", which is reserved for the NATS server";
	if (strncmp(subject, "_INBOX", strlen("_INBOX")) == 0)
		return "starts with \"_INBOX\", which is reserved for replies";
	return NULL;
}

const char *
outbox_encode_check_subject(const char *subject)
{
	if (subject[0] == '\0')
		return "is empty";
	if (strlen(subject) > OUTBOX_MAX_SUBJECT)
		return "is longer than " LIMIT_TEXT(OUTBOX_MAX_SUBJECT) " bytes";
	if (!outbox_decode_is_utf8(subject, strlen(subject)))
		return "is not valid UTF-8";
	if (strpbrk(subject, " \t") != NULL)
		return "contains a blank";
	if (contains_control(subject))
		return "contains a control character";
	if (strpbrk(subject, "*>") != NULL)
		return "contains a wildcard";
	return check_tokens(subject);
}

/* A literal token of a template; an empty one has been refused before. */
static const char *
check_literal(const char *token, size_t length)
{
	for (size_t i = 0; i < length; i++)
	{
		unsigned char c = (unsigned char) token[i];

		if (c == ' ' || c == '\t')
			return "contains a blank";
		if (is_control(c))
			return "contains a control character";
		if (c > 0x7e)
			return "contains a character outside ASCII";
		if (c == '*' || c == '>')
			return "contains a wildcard";
		if (c == '{' || c == '}')
			return "contains a brace that is not part of a placeholder, which must be a whole token";
	}
	return NULL;
}

/* One token of a template, of which the ones before had the placeholders marked in seen. */
static const char *
check_template_token(const char *token, size_t length, bool *seen)
{
	Placeholder placeholder = find_placeholder(token, length);

	if (placeholder != PLACEHOLDER_COUNT)
	{
		if (seen[placeholder])
			return "contains a placeholder twice";
		seen[placeholder] = true;
		return NULL;
	}

	/* "{" something without braces "}": meant as a placeholder, but none of ours */
	if (length >= 2 && token[0] == '{' && strcspn(token + 1, "{}.") == length - 2 && token[length - 1] == '}')
		return "contains an unknown placeholder (known are {aggregate_type}, {aggregate_id}, {event_type} and {event_path})";
	return check_literal(token, length);
}

const char *
outbox_encode_check_template(const char *template)
{
	bool		seen[PLACEHOLDER_COUNT] = {false};
	const char *problem;

	if (template[0] == '\0')
		return "is empty";
	if (strlen(template) > OUTBOX_MAX_TEMPLATE)
		return "is longer than " LIMIT_TEXT(OUTBOX_MAX_TEMPLATE) " bytes";
	problem = check_tokens(template);
	if (problem != NULL)
		return problem;

	for (const char *token = template; token != NULL; token = next_token(token))
	{
		problem = check_template_token(token, token_length(token), seen);
		if (problem != NULL)
			return problem;
	}

	/* without a literal start the stream would have to listen to everything */
	if (find_placeholder(template, token_length(template)) != PLACEHOLDER_COUNT)
		return "starts with a placeholder instead of a literal token";
	return NULL;
}

int
outbox_encode_subject(const char *template, const char *aggregate_type, const char *aggregate_id,
					  const char *event_type, char *out, size_t out_size)
{
	const char *const values[PLACEHOLDER_COUNT] = {
		[PLACEHOLDER_AGGREGATE_TYPE] = aggregate_type,
		[PLACEHOLDER_AGGREGATE_ID] = aggregate_id,
		[PLACEHOLDER_EVENT_TYPE] = event_type,
		[PLACEHOLDER_EVENT_PATH] = event_type,
	};
	Sink		sink = {.out = out, .size = out_size};

	for (const char *token = template; token != NULL; token = next_token(token))
	{
		size_t		length = token_length(token);
		Placeholder placeholder = find_placeholder(token, length);

		if (token != template)
			sink_put(&sink, '.');
		if (placeholder != PLACEHOLDER_COUNT)
			put_value(&sink, values[placeholder], placeholder == PLACEHOLDER_EVENT_PATH);
		else
			sink_put_bytes(&sink, token, length);
	}
	return sink_close(&sink);
}

int
outbox_encode_stream_subjects(const char *template, char *out, size_t out_size)
{
	Sink		sink = {.out = out, .size = out_size};
	size_t		literal = strcspn(template, "{");

	sink_put_bytes(&sink, template, literal);
	if (template[literal] == '{')
		sink_put(&sink, '>');
	return sink_close(&sink);
}
