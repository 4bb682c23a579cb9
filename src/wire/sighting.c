/*
 * sighting.c
 *	  Tells from the headers of a stored message which event it carries.
 *
 * Nats-Msg-Id has the event's id in every envelope, and users can't set it. See
 * add_message_id() in envelope.c for its forms. A stream that releases a scheduled
 * message drops that header, but names the schedule's subject, which ends in the id.
 */
#include "wire/sighting.h"

#include <stdio.h>
#include <string.h>

#include "wire/json.h"

#define UUID_LEN 36
#define STRUCTURED "\r\nContent-Type: application/cloudevents+json"

typedef struct Span
{
	const char *text; /* NULL: there is no such header */
	size_t len;
} Span;

#define FIND(block, size, key) find(block, size, "\r\n" key ":")

static Span
find(const char *block, size_t size, const char *beginning)
{
	const char *end = block + size;
	const char *at = memmem(block, size, beginning, strlen(beginning));
	const char *stop;

	if (at == NULL)
		return (Span) {0};
	at += strlen(beginning);
	while (at < end && *at == ' ')
		at++;
	stop = memchr(at, '\r', (size_t) (end - at));
	return (Span) {.text = at, .len = (size_t) ((stop != NULL ? stop : end) - at)};
}

/* Returns 0 for anything but digits. */
static int64_t
read_number(Span value)
{
	int64_t number = 0;

	for (size_t i = 0; i < value.len; i++)
	{
		if (value.text[i] < '0' || value.text[i] > '9' || number >= INT64_MAX / 10)
			return 0;
		number = number * 10 + (value.text[i] - '0');
	}
	return number;
}

static bool
read_last_uuid(Span value, uint8_t *uuid)
{
	char text[UUID_LEN + 1] = "";

	if (value.text == NULL || value.len < UUID_LEN)
		return false;
	memcpy(text, value.text + value.len - UUID_LEN, UUID_LEN);
	return outbox_decode_uuid(text, uuid);
}

/* This is FNV-1a. */
uint64_t
outbox_sighting_hash(const char *text, size_t len)
{
	uint64_t hash = UINT64_C(14695981039346656037);

	for (size_t i = 0; i < len; i++)
		hash = (hash ^ (unsigned char) text[i]) * UINT64_C(1099511628211);
	return hash;
}

bool
outbox_sighting_read(const char *block, size_t size, OutboxSighting *sighting)
{
	Span id = FIND(block, size, "Nats-Msg-Id");
	Span source = FIND(block, size, "ce-source");
	Span time = FIND(block, size, "ce-time");
	Span prefix;

	sighting->position = read_number(FIND(block, size, "ce-sequence"));
	sighting->size = outbox_sighting_payload_size(block, size);
	sighting->structured = find(block, size, STRUCTURED).text != NULL;
	sighting->source = outbox_sighting_hash(source.text, source.len);
	sighting->time = outbox_sighting_hash(time.text, time.len);
	sighting->kind = OUTBOX_COPY_RELEASED;
	if (id.text == NULL)
		return read_last_uuid(FIND(block, size, "Nats-Scheduler"), sighting->event_id);
	if (!read_last_uuid(id, sighting->event_id))
		return false;
	sighting->kind = FIND(block, size, OUTBOX_SCHEDULE_HEADER).text != NULL ? OUTBOX_COPY_WAITING : OUTBOX_COPY_PUBLISHED;
	if (id.len == UUID_LEN)
		return true;
	prefix = (Span) {.text = id.text, .len = id.len - UUID_LEN - 1};
	if (id.text[prefix.len] != ':')
		return false;
	if (prefix.len == UUID_LEN && read_last_uuid(prefix, sighting->batch_id))
	{
		sighting->kind = OUTBOX_COPY_REPLAYED;
		return true;
	}
	sighting->position = read_number(prefix);
	return sighting->position != 0;
}

static bool
is_text(Span value, const char *text)
{
	return value.text != NULL && value.len == strlen(text) && memcmp(value.text, text, value.len) == 0;
}

/* An attribute of a structured body, encoded as its header would be. */
static Span
find_member(const char *body, size_t size, const char *name, char encoded[3 * OUTBOX_OWNER_SIZE])
{
	OutboxJson json;
	char text[OUTBOX_OWNER_SIZE];

	outbox_json_begin(&json, body, size);
	(void) outbox_json_enter(&json);
	while (outbox_json_copy_key(&json, text, sizeof(text)) && strcmp(text, name) != 0)
		(void) outbox_json_skip(&json, OUTBOX_JSON_DEEPEST, false);
	if (!outbox_json_copy_string(&json, text, sizeof(text)))
		return (Span) {0};
	return (Span) {.text = encoded, .len = (size_t) outbox_encode_ce_value(text, encoded, 3 * sizeof(text))};
}

void
outbox_sighting_read_owner(const char *block, size_t size, const char *body, size_t body_size,
						   const char *type, const char *id, OutboxSighting *sighting)
{
	Span found = FIND(block, size, "ce-aggregatetype");
	char text[3 * OUTBOX_OWNER_SIZE];
	uint8_t event_id[16];

	sighting->names_erased = is_text(found, type) && is_text(FIND(block, size, "ce-subject"), id);
	/* A body with another id is the payload of a bare event, and says nothing about that event. */
	if (found.text == NULL && sighting->structured && read_last_uuid(find_member(body, body_size, "id", text), event_id) &&
		memcmp(event_id, sighting->event_id, sizeof(event_id)) == 0)
	{
		found = find_member(body, body_size, "source", text);
		sighting->source = outbox_sighting_hash(found.text, found.len);
		sighting->position = read_number(find_member(body, body_size, "sequence", text));
		found = find_member(body, body_size, "aggregatetype", text);
		sighting->names_erased = is_text(found, type) && is_text(find_member(body, body_size, "subject", text), id);
	}
	sighting->has_attributes = found.text != NULL;
}

void
outbox_sighting_types(const char *block, size_t size, const char *body, size_t body_size, char *types, size_t types_size)
{
	Span aggregate_type = FIND(block, size, "ce-aggregatetype");
	Span event_type = FIND(block, size, "ce-type");
	char members[2][3 * OUTBOX_OWNER_SIZE];

	if (aggregate_type.text == NULL && find(block, size, STRUCTURED).text != NULL)
	{
		aggregate_type = find_member(body, body_size, "aggregatetype", members[0]);
		event_type = find_member(body, body_size, "type", members[1]);
	}
	types[0] = '\0';
	if (aggregate_type.text != NULL && event_type.text != NULL)
		snprintf(types, types_size, "%.*s %.*s", (int) aggregate_type.len, aggregate_type.text, (int) event_type.len, event_type.text);
}

int64_t
outbox_sighting_payload_size(const char *block, size_t size)
{
	return read_number(FIND(block, size, "Nats-Msg-Size"));
}
