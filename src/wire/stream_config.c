/*
 * stream_config.c
 *	  Checks a stream's configuration, and merges it over our defaults.
 *
 * The fields are those of nats-server 2.15. Older servers silently ignore a field
 * that they don't know, so a misspelled limit must be refused here. The insides of
 * nested objects, and rules that span fields, are left to the server.
 */
#include "wire/stream_config.h"

#include <stdio.h>
#include <string.h>

#include "wire/json.h"

#define KEY_SIZE 64

/* nats-server refuses shorter durations. A smaller number was probably meant as seconds. */
#define SHORTEST_NS 100000000

typedef enum FieldKind
{
	FIELD_LIMIT,
	FIELD_DURATION,
	FIELD_REPLICAS,
	FIELD_BOOLEAN,
	FIELD_FALSE,
	FIELD_TEXT,
	FIELD_CHOICE,
	FIELD_OBJECT,
	FIELD_ARRAY,
	FIELD_SUBJECTS,
	FIELD_REFUSED
} FieldKind;

typedef struct Field
{
	const char *name;
	const char *words; /* the choices, or the reason for a refusal */
	FieldKind kind;
	bool routes;
} Field;

static const Field fields[] = {
	{"allow_atomic", NULL, FIELD_BOOLEAN, false},
	{"allow_batched", NULL, FIELD_BOOLEAN, false},
	{"allow_direct", NULL, FIELD_BOOLEAN, false},
	{"allow_msg_counter", "a stream of counters takes no events", FIELD_FALSE, false},
	{"allow_msg_schedules", NULL, FIELD_BOOLEAN, false},
	{"allow_msg_ttl", NULL, FIELD_BOOLEAN, false},
	{"allow_rollup_hdrs", NULL, FIELD_BOOLEAN, false},
	{"compression", "\"none\" or \"s2\"", FIELD_CHOICE, false},
	{"consumer_limits", NULL, FIELD_OBJECT, false},
	{"deny_delete", NULL, FIELD_BOOLEAN, false},
	{"deny_purge", NULL, FIELD_BOOLEAN, false},
	{"description", NULL, FIELD_TEXT, false},
	{"discard", "\"old\" or \"new\"", FIELD_CHOICE, false},
	{"discard_new_per_subject", NULL, FIELD_BOOLEAN, false},
	{"duplicate_window", NULL, FIELD_DURATION, false},
	{"first_seq", NULL, FIELD_LIMIT, false},
	{"max_age", NULL, FIELD_DURATION, false},
	{"max_bytes", NULL, FIELD_LIMIT, false},
	{"max_consumers", NULL, FIELD_LIMIT, false},
	{"max_msg_size", NULL, FIELD_LIMIT, false},
	{"max_msgs", NULL, FIELD_LIMIT, false},
	{"max_msgs_per_subject", NULL, FIELD_LIMIT, false},
	{"metadata", NULL, FIELD_OBJECT, false},
	{"mirror", "a mirror takes no events", FIELD_REFUSED, true},
	{"mirror_direct", NULL, FIELD_BOOLEAN, false},
	{"name", "the stream's name is a setting of its own", FIELD_REFUSED, true},
	{"no_ack", "an event needs an acknowledgement", FIELD_FALSE, false},
	{"num_replicas", NULL, FIELD_REPLICAS, false},
	{"persist_mode", "\"default\" or \"async\"", FIELD_CHOICE, false},
	{"placement", NULL, FIELD_OBJECT, false},
	{"republish", NULL, FIELD_OBJECT, true},
	{"retention", "\"limits\", \"interest\" or \"workqueue\"", FIELD_CHOICE, false},
	{"sealed", "a sealed stream takes no events", FIELD_FALSE, false},
	{"sources", NULL, FIELD_ARRAY, true},
	{"storage", "\"file\" or \"memory\"", FIELD_CHOICE, false},
	{"subject_delete_marker_ttl", NULL, FIELD_DURATION, false},
	{"subject_transform", NULL, FIELD_OBJECT, true},
	{"subjects", NULL, FIELD_SUBJECTS, true},
};

#define FIELD_COUNT (sizeof(fields) / sizeof(fields[0]))

static const Field *
find_field(const char *name)
{
	for (size_t i = 0; i < FIELD_COUNT; i++)
	{
		if (strcmp(fields[i].name, name) == 0)
			return &fields[i];
	}
	return NULL;
}

/* Takes the next member of an entered object, and gives its value a reader of its own. */
static bool
next_member(OutboxJson *json, char key[KEY_SIZE], OutboxJson *value)
{
	char *text;
	size_t len;

	if (!outbox_json_copy_key(json, key, KEY_SIZE) || !outbox_json_value(json, &text, &len))
		return false;
	outbox_json_begin(value, text, len);
	return true;
}

static void
enter(OutboxJson *json, const char *config)
{
	if (config == NULL || config[0] == '\0')
		config = "{}";
	outbox_json_begin(json, config, strlen(config));
	(void) outbox_json_enter(json);
}

static bool
is_between(OutboxJson value, int64_t least, int64_t most)
{
	int64_t number;

	return outbox_json_signed(&value, &number) && outbox_json_ended(&value) && number >= least && number <= most;
}

static bool
is_choice(OutboxJson value, const char *choices)
{
	char word[KEY_SIZE];
	char quoted[KEY_SIZE + 2];

	if (!outbox_json_copy_string(&value, word, sizeof(word)) || strpbrk(word, "\" ") != NULL)
		return false;
	snprintf(quoted, sizeof(quoted), "\"%s\"", word);
	return strstr(choices, quoted) != NULL;
}

static bool
is_list_of_texts(OutboxJson value)
{
	char unused[1];
	int count = 0;

	(void) outbox_json_enter_array(&value);
	while (outbox_json_element(&value) && outbox_json_copy_ascii(&value, unused, sizeof(unused)) > 0)
		count++;
	return count > 0 && outbox_json_ended(&value);
}

/* Returns what the value must be, or NULL if it is that. */
static const char *
check_value(const Field *field, OutboxJson value)
{
	char first = *value.at;

	switch (field->kind)
	{
		case FIELD_LIMIT: return is_between(value, -1, INT64_MAX) ? NULL : "must be a whole number, -1 or more";
		case FIELD_DURATION:
			return is_between(value, 0, 0) || is_between(value, SHORTEST_NS, INT64_MAX) ? NULL : "must be a whole number of nanoseconds: 0, or at least 100000000";
		case FIELD_REPLICAS: return is_between(value, 1, 5) ? NULL : "must be a number from 1 to 5";
		case FIELD_BOOLEAN: return first == 't' || first == 'f' ? NULL : "must be true or false";
		case FIELD_FALSE: return first == 'f' ? NULL : "must be false: ";
		case FIELD_TEXT: return first == '"' ? NULL : "must be a string";
		case FIELD_CHOICE: return is_choice(value, field->words) ? NULL : "must be ";
		case FIELD_OBJECT: return first == '{' || first == 'n' ? NULL : "must be an object";
		case FIELD_ARRAY: return first == '[' || first == 'n' ? NULL : "must be an array";
		case FIELD_SUBJECTS: return is_list_of_texts(value) ? NULL : "must be an array of one or more subjects";
		case FIELD_REFUSED: break;
	}
	return "is not allowed: ";
}

bool
outbox_stream_config_check(const char *config, char complaint[OUTBOX_STREAM_COMPLAINT_SIZE])
{
	bool given[FIELD_COUNT] = {false};
	char key[KEY_SIZE];
	OutboxJson json;
	OutboxJson value;

	enter(&json, config);
	while (next_member(&json, key, &value))
	{
		const Field *field = find_field(key);
		const char *fault = field == NULL ? "is not part of a stream's configuration" : check_value(field, value);
		const char *words = field != NULL && field->words != NULL ? field->words : "";

		if (fault == NULL && !given[field - fields])
		{
			given[field - fields] = true;
			continue;
		}
		snprintf(complaint, OUTBOX_STREAM_COMPLAINT_SIZE, "Field \"%s\" %s%s.", key, fault != NULL ? fault : "is given twice", fault != NULL ? words : "");
		return false;
	}
	if (outbox_json_ended(&json))
		return true;
	snprintf(complaint, OUTBOX_STREAM_COMPLAINT_SIZE, "The value is not a JSON object.");
	return false;
}

static bool
find_value(const char *config, const char *field, OutboxJson *value)
{
	char key[KEY_SIZE];
	OutboxJson json;

	enter(&json, config);
	while (next_member(&json, key, value))
	{
		if (strcmp(key, field) == 0)
			return true;
	}
	return false;
}

bool
outbox_stream_config_has(const char *config, const char *field)
{
	OutboxJson value;

	return find_value(config, field, &value);
}

static void
put_key(OutboxBuffer *out, const char *key)
{
	if (out->length > 0 && out->data[out->length - 1] != '{')
		outbox_buffer_put_text(out, ",");
	outbox_buffer_put_json(out, key, strlen(key));
	outbox_buffer_put_text(out, ":");
}

/* Appends the members that another configuration, if there is one, doesn't have. */
static void
put_members_except(OutboxBuffer *out, const char *config, bool with_routes, const char *other)
{
	char key[KEY_SIZE];
	OutboxJson json;
	OutboxJson value;

	enter(&json, config);
	while (next_member(&json, key, &value))
	{
		const Field *field = find_field(key);

		if (field == NULL || (field->routes && !with_routes) || outbox_stream_config_has(other, key))
			continue;
		put_key(out, key);
		outbox_buffer_put(out, value.at, (size_t) (value.end - value.at));
	}
}

/* Appends the user's members, and ends the object. */
static void
put_members(OutboxBuffer *out, const char *config, bool with_routes)
{
	put_members_except(out, config, with_routes, NULL);
	outbox_buffer_put(out, "}", 2);
	if (!out->no_memory)
		out->length--;
}

/* Begins a member unless the user has it. */
static bool
put_default_key(OutboxBuffer *out, const char *config, const char *key)
{
	if (outbox_stream_config_has(config, key))
		return false;
	put_key(out, key);
	return true;
}

/* The server refuses a duplicate window that is longer than max_age. Without one it chooses a window that fits. */
static bool
window_fits(const char *config, int64_t window_ns)
{
	OutboxJson max_age;

	return window_ns > 0 && !(find_value(config, "max_age", &max_age) && is_between(max_age, 1, window_ns));
}

void
outbox_stream_config_merge(const char *config, const OutboxStreamDefaults *defaults, OutboxBuffer *request)
{
	int64_t window_ns = defaults->duplicate_window_ms * 1000000;

	outbox_buffer_put_text(request, "{\"name\":");
	outbox_buffer_put_json(request, defaults->name, strlen(defaults->name));
	if (put_default_key(request, config, "subjects"))
	{
		outbox_buffer_put_text(request, "[");
		outbox_buffer_put_json(request, defaults->subjects, strlen(defaults->subjects));
		outbox_buffer_put_text(request, "]");
	}
	if (put_default_key(request, config, "storage"))
		outbox_buffer_put_text(request, "\"file\"");
	if (put_default_key(request, config, "num_replicas"))
		outbox_buffer_put_integer(request, defaults->replicas);
	if (window_fits(config, window_ns) && put_default_key(request, config, "duplicate_window"))
		outbox_buffer_put_integer(request, window_ns);
	if (defaults->abilities && put_default_key(request, config, "allow_atomic"))
		outbox_buffer_put_text(request, "true");
	if (defaults->abilities && put_default_key(request, config, "allow_msg_ttl"))
		outbox_buffer_put_text(request, "true");
	put_members(request, config, true);
}

void
outbox_stream_config_for_sibling(const char *config, OutboxBuffer *result)
{
	outbox_buffer_put_text(result, "{");
	put_members(result, config, false);
}

void
outbox_stream_config_for_route(const char *config, const char *own, OutboxBuffer *result)
{
	outbox_buffer_put_text(result, "{");
	put_members_except(result, config, false, own);
	put_members(result, own, true);
}
