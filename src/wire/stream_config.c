/*
 * stream_config.c
 *	  Checks a stream's configuration, and merges it over our defaults.
 *
 * Only the fields that outbox itself depends on are checked here. All others are
 * the server's to judge. An older server silently ignores a field that it doesn't
 * know, so its answer is compared with what was asked for.
 */
#include "wire/stream_config.h"

#include <stdio.h>
#include <string.h>

#include "wire/json.h"
#include "wire/units.h"

#define KEY_SIZE 64

/* The server ignores letter case, so "No_Ack" would get past the checks of "no_ack". */
#define NAME_CHARACTERS "abcdefghijklmnopqrstuvwxyz0123456789_"

/* Fields are compared with each other, and nothing can cancel that. nats-server 2.15 has about 40. */
#define MAX_FIELDS 100

/* nats-server refuses shorter durations. A smaller number was probably meant as seconds. */
#define SHORTEST_NS 100000000

typedef enum FieldKind
{
	FIELD_ANY,
	FIELD_DURATION,
	FIELD_SIZE,
	FIELD_NUMBER,
	FIELD_REPLICAS,
	FIELD_FALSE,
	FIELD_SUBJECTS,
	FIELD_REFUSED
} FieldKind;

typedef struct Field
{
	const char *name;
	const char *words; /* the reason for a refusal */
	FieldKind kind;
	bool routes;
} Field;

static const Field fields[] = {
	{"allow_msg_counter", "a stream of counters takes no events", FIELD_FALSE, false},
	{"duplicate_window", NULL, FIELD_DURATION, false},
	{"max_age", NULL, FIELD_DURATION, false},
	{"max_bytes", NULL, FIELD_SIZE, false},
	{"max_consumers", NULL, FIELD_NUMBER, false},
	{"max_msg_size", NULL, FIELD_SIZE, false},
	{"max_msgs", NULL, FIELD_NUMBER, false},
	{"max_msgs_per_subject", NULL, FIELD_NUMBER, false},
	{"mirror", "a mirror takes no events", FIELD_REFUSED, true},
	{"name", "the stream's name is a setting of its own", FIELD_REFUSED, true},
	{"no_ack", "an event needs an acknowledgement", FIELD_FALSE, false},
	{"num_replicas", NULL, FIELD_REPLICAS, false},
	{"republish", NULL, FIELD_ANY, true},
	{"sealed", "a sealed stream takes no events", FIELD_FALSE, false},
	{"sources", NULL, FIELD_ANY, true},
	{"subject_delete_marker_ttl", NULL, FIELD_DURATION, false},
	{"subject_transform", NULL, FIELD_ANY, true},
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

/* Reads a whole number, or a text with a unit if the field has one. NATS itself takes only nanoseconds and bytes. */
static bool
read_number(FieldKind kind, OutboxJson value, int64_t *number)
{
	char text[KEY_SIZE];

	if (*value.at != '"')
		return outbox_json_signed(&value, number) && outbox_json_ended(&value);
	return outbox_json_copy_string(&value, text, sizeof(text)) &&
		(kind == FIELD_DURATION ? outbox_read_duration(text, number) : kind == FIELD_SIZE && outbox_read_size(text, number));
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
	int64_t number = 0;
	bool is_number = read_number(field->kind, value, &number);

	switch (field->kind)
	{
		case FIELD_ANY: return NULL;
		case FIELD_DURATION:
			return is_number && (number == 0 || number >= SHORTEST_NS) ? NULL : "must be a duration such as \"7d\" or \"1h30m\", or nanoseconds: 0, or at least 100 ms";
		case FIELD_SIZE: return is_number ? NULL : "must be a size such as \"10GB\", or a whole number of bytes";
		case FIELD_NUMBER: return is_number ? NULL : "must be a whole number, without quotes or a unit";
		case FIELD_REPLICAS: return is_number && number >= 1 && number <= 5 ? NULL : "must be a number from 1 to 5";
		case FIELD_FALSE: return first == 'f' ? NULL : "must be false: ";
		case FIELD_SUBJECTS: return is_list_of_texts(value) ? NULL : "must be an array of one or more subjects";
		case FIELD_REFUSED: break;
	}
	return "is not allowed: ";
}

/* Searches an entered object. The reader is a copy, so the caller can search again. */
static bool
find_member(OutboxJson json, const char *field, OutboxJson *value)
{
	char key[KEY_SIZE];

	while (next_member(&json, key, value))
	{
		if (strcmp(key, field) == 0)
			return true;
	}
	return false;
}

static bool
find_value(const char *config, const char *field, OutboxJson *value)
{
	OutboxJson json;

	enter(&json, config);
	return find_member(json, field, value);
}

bool
outbox_stream_config_check(const char *config, char complaint[OUTBOX_STREAM_COMPLAINT_SIZE])
{
	char key[KEY_SIZE];
	OutboxJson json;
	OutboxJson value;
	OutboxJson again;

	enter(&json, config);
	for (int count = 1; next_member(&json, key, &value); count++)
	{
		const Field *field = find_field(key);
		const char *fault = field == NULL ? NULL : check_value(field, value);
		const char *words = fault != NULL && field->words != NULL ? field->words : "";

		if (count > MAX_FIELDS)
		{
			snprintf(complaint, OUTBOX_STREAM_COMPLAINT_SIZE, "The object has more than %d fields.", MAX_FIELDS);
			return false;
		}
		if (key[0] == '\0' || key[strspn(key, NAME_CHARACTERS)] != '\0')
			fault = "has no valid name: use lower-case letters, digits and underscores";
		else if (fault == NULL && find_member(json, key, &again))
			fault = "is given twice";
		if (fault == NULL)
			continue;
		snprintf(complaint, OUTBOX_STREAM_COMPLAINT_SIZE, "Field \"%s\" %s%s.", key, fault, words);
		return false;
	}
	if (outbox_json_ended(&json))
		return true;
	snprintf(complaint, OUTBOX_STREAM_COMPLAINT_SIZE, "The value is not a JSON object.");
	return false;
}

bool
outbox_stream_config_has(const char *config, const char *field)
{
	OutboxJson value;

	return find_value(config, field, &value);
}

/* The server leaves a field with such a value out of its answers, and none of them asks for anything. */
static bool
is_unset(OutboxJson value)
{
	static const char *const unset[] = {"null", "false", "0", "\"\"", "\"none\"", "\"default\""};
	char key[KEY_SIZE];
	size_t len = (size_t) (value.end - value.at);

	for (size_t i = 0; i < sizeof(unset) / sizeof(unset[0]); i++)
	{
		if (len == strlen(unset[i]) && memcmp(value.at, unset[i], len) == 0)
			return true;
	}
	if (*value.at == '[')
		return outbox_json_enter_array(&value) && !outbox_json_element(&value);
	return outbox_json_enter(&value) && !outbox_json_copy_key(&value, key, sizeof(key));
}

void
outbox_stream_config_find_lacking(const char *config, const char *answer, size_t len, char *lacking, size_t size)
{
	char key[KEY_SIZE];
	OutboxJson json;
	OutboxJson actual;
	OutboxJson value;
	size_t used = 0;

	lacking[0] = '\0';
	outbox_json_begin(&json, answer, len);
	if (!outbox_json_enter(&json) || !find_member(json, "config", &actual) || !outbox_json_enter(&actual))
		return;
	enter(&json, config);
	while (next_member(&json, key, &value))
	{
		if (used + 2 + strlen(key) < size && !is_unset(value) && !find_member(actual, key, &value))
			used += (size_t) snprintf(lacking + used, size - used, "%s%s", used > 0 ? ", " : "", key);
	}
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
		int64_t number;

		if ((field != NULL && field->routes && !with_routes) || outbox_stream_config_has(other, key))
			continue;
		put_key(out, key);
		if (field != NULL && read_number(field->kind, value, &number))
			outbox_buffer_put_integer(out, number);
		else
			outbox_buffer_put(out, value.at, (size_t) (value.end - value.at));
	}
}

/* Appends the user's members, and ends the object. */
static void
put_members(OutboxBuffer *out, const char *config)
{
	put_members_except(out, config, true, NULL);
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
	int64_t ns;

	return window_ns > 0 && !(find_value(config, "max_age", &max_age) && read_number(FIELD_DURATION, max_age, &ns) && ns > 0 && ns <= window_ns);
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
	if (defaults->description != NULL && put_default_key(request, config, "description"))
		outbox_buffer_put_json(request, defaults->description, strlen(defaults->description));
	if (put_default_key(request, config, "storage"))
		outbox_buffer_put_text(request, "\"file\"");
	if (put_default_key(request, config, "num_replicas"))
		outbox_buffer_put_integer(request, defaults->replicas);
	if (window_fits(config, window_ns) && put_default_key(request, config, "duplicate_window"))
		outbox_buffer_put_integer(request, window_ns);
	if (defaults->first_sequence != 0 && put_default_key(request, config, "first_seq"))
		outbox_buffer_put_integer(request, defaults->first_sequence);
	if (defaults->abilities && put_default_key(request, config, "allow_atomic"))
		outbox_buffer_put_text(request, "true");
	if (defaults->abilities && put_default_key(request, config, "allow_msg_ttl"))
		outbox_buffer_put_text(request, "true");
	put_members(request, config);
}

void
outbox_stream_config_for_sibling(const char *config, OutboxBuffer *result)
{
	/* Only the names count. "max_bytes" stays, because an account may require it. NATS refuses schedules with "discard": "new". */
	static const char removing[] = "{\"retention\":0,\"discard\":0,\"discard_new_per_subject\":0,\"max_age\":0,\"max_msgs\":0,"
								   "\"max_msgs_per_subject\":0,\"subject_delete_marker_ttl\":0,\"allow_msg_schedules\":0,\"description\":0}";

	outbox_buffer_put_text(result, "{");
	put_members_except(result, config, false, removing);
	put_members(result, "{\"discard\":\"new\"}");
}

void
outbox_stream_config_for_route(const char *config, const char *own, OutboxBuffer *result)
{
	outbox_buffer_put_text(result, "{");
	put_members_except(result, config, false, own);
	put_members(result, own);
}
