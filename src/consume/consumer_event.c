/*
 * consumer_event.c
 *	  Reads the attributes of a received message from its headers or its body, and
 *	  derives what makes a repetition known and which messages it must not overtake.
 *
 * Any client may have sent the message, so nothing in it is an error.
 */
#include "consume/consumer_event.h"

#include "common/md5.h"

#include "wire/attributes.h"
#include "wire/encode.h"
#include "wire/json.h"

#define STRUCTURED_TYPE "application/cloudevents"

static const char *const header_names[CONSUMER_ATTRIBUTES] = {
	[CONSUMER_ID] = "ce-id",
	[CONSUMER_SOURCE] = "ce-source",
	[CONSUMER_TYPE] = "ce-type",
	[CONSUMER_SUBJECT] = "ce-subject",
	[CONSUMER_AGGREGATE_TYPE] = "ce-aggregatetype",
	[CONSUMER_AGGREGATE_VERSION] = "ce-aggregateversion",
	[CONSUMER_PARTITION_KEY] = "ce-partitionkey",
};

/* Returns the first value of a header that is not empty, whatever case its name is written in, or NULL. */
const char *
outbox_consumer_header(const BrokerReceived *received, const char *key)
{
	for (int i = 0; i < received->header_count; i++)
	{
		if (received->headers[i].value[0] != '\0' && pg_strcasecmp(received->headers[i].key, key) == 0)
			return received->headers[i].value;
	}
	return NULL;
}

/* -------------------------------------------------------------- attributes */

/* Returns a copy without the quotes around the value and the backslashes in it. */
static char *
unquote(const char *value)
{
	char *copy = pstrdup(value);
	char *to = copy;
	const char *from = value + 1;

	if (value[0] != '"')
		return copy;
	for (; *from != '\0' && *from != '"'; from++)
	{
		if (*from == '\\' && from[1] != '\0')
			from++;
		*to++ = *from;
	}
	*to = '\0';
	return strcmp(from, "\"") == 0 ? copy : pstrdup(value);
}

/* A value that would not be UTF-8 stays percent-encoded, so that it still differs from others. */
static const char *
decode(const char *value)
{
	const char *encoded = unquote(value);
	char *decoded = pstrdup(encoded);
	char *to = decoded;

	for (const char *from = encoded; *from != '\0'; from++)
	{
		int byte = from[0] == '%' ? outbox_decode_hex_byte(from + 1) : -1;

		if (byte > 0)
		{
			*to++ = (char) byte;
			from += 2;
		}
		else
			*to++ = *from;
	}
	*to = '\0';
	if (to == decoded)
		return NULL;
	return outbox_decode_is_utf8(decoded, (size_t) (to - decoded)) ? decoded : encoded;
}

/* Returns the next JSON value if it is a number, or a string that is not empty. */
static const char *
read_scalar(OutboxJson *json)
{
	OutboxJson string;
	char *value;
	size_t length;

	if (!outbox_json_value(json, &value, &length))
		return NULL;
	if (value[0] == '-' || (value[0] >= '0' && value[0] <= '9'))
		return pnstrdup(value, length);
	outbox_json_begin(&string, pnstrdup(value, length), length);
	return outbox_json_string(&string, &value, &length) && length > 0 ? value : NULL;
}

/* Returns whether the body is a CloudEvent in JSON format. */
static bool
read_body(const BrokerReceived *received, ConsumerEvent *event)
{
	OutboxJson json;
	char key[OUTBOX_MAX_ATTRIBUTE_NAME + 1];
	bool has_version = false;

	outbox_json_begin(&json, received->data, (size_t) received->data_len);
	(void) outbox_json_enter(&json);
	while (outbox_json_copy_key(&json, key, sizeof(key)))
	{
		int i = 0;

		while (i < CONSUMER_ATTRIBUTES && strcmp(key, header_names[i] + strlen(OUTBOX_ATTRIBUTE_PREFIX)) != 0)
			i++;
		has_version |= strcmp(key, "specversion") == 0;
		if (i < CONSUMER_ATTRIBUTES)
			event->attributes[i] = read_scalar(&json);
		else
			(void) outbox_json_skip(&json, OUTBOX_MAX_JSON_DEPTH, false);
	}
	return outbox_json_ended(&json) && has_version && event->attributes[CONSUMER_ID] != NULL;
}

/* Returns whether Nats-Msg-Id is an event's UUID, as in our bare envelope. A replay puts its own id and a colon before it. */
static bool
read_message_uuid(const BrokerReceived *received, pg_uuid_t *uuid)
{
	const char *id = outbox_consumer_header(received, "Nats-Msg-Id");
	const char *original = outbox_consumer_header(received, "x-original-event-id");
	const char *colon = id == NULL ? NULL : strrchr(id, ':');

	if (colon != NULL && original != NULL && strcmp(colon + 1, original) == 0)
		id = original;
	return id != NULL && outbox_decode_uuid(id, uuid->data);
}

/* Some clients send structured events without headers. The payload of a bare event is only a payload, whatever it looks like. */
static bool
may_be_structured(const BrokerReceived *received)
{
	const char *type = outbox_consumer_header(received, "Content-Type");
	pg_uuid_t uuid = {0};

	if (type != NULL)
		return pg_strncasecmp(type, STRUCTURED_TYPE, strlen(STRUCTURED_TYPE)) == 0;
	return !read_message_uuid(received, &uuid);
}

ConsumerEvent
outbox_consumer_event(const BrokerReceived *received)
{
	ConsumerEvent event = {0};
	ConsumerEvent body = {0};

	for (int i = 0; i < CONSUMER_ATTRIBUTES; i++)
	{
		const char *value = outbox_consumer_header(received, header_names[i]);

		event.attributes[i] = value == NULL || strpbrk(value, "%\"") == NULL ? value : decode(value);
	}
	if (event.attributes[CONSUMER_ID] != NULL || !may_be_structured(received) || !read_body(received, &body))
		return event;
	for (int i = 0; i < CONSUMER_ATTRIBUTES; i++)
	{
		if (event.attributes[i] == NULL)
			event.attributes[i] = body.attributes[i];
	}
	return event;
}

/* A bare event does not name its aggregate, and its subject may differ from that of the aggregate's other events. */
uint64
outbox_consumer_order_key(const BrokerReceived *received)
{
	ConsumerEvent event = outbox_consumer_event(received);
	pg_uuid_t uuid = {0};

	if (event.attributes[CONSUMER_PARTITION_KEY] != NULL)
		return consumer_queue_key(event.attributes[CONSUMER_PARTITION_KEY]);
	if (event.attributes[CONSUMER_ID] == NULL && read_message_uuid(received, &uuid))
		return CONSUMER_QUEUE_ANY_AGGREGATE;
	return consumer_queue_key(received->subject);
}

/* ---------------------------------------------------------------- identity */

static pg_uuid_t
hash(const char *text)
{
	const char *words = NULL;
	char hex[2 * UUID_LEN + 1];
	pg_uuid_t uuid = {0};

	if (!pg_md5_hash(text, strlen(text), hex, &words) || !outbox_decode_uuid(hex, uuid.data))
		elog(ERROR, "could not compute MD5 hash: %s", words == NULL ? "unexpected result" : words);
	return uuid;
}

/* A UUID is unique by itself, and any other id only within its scope, which may be NULL. */
static pg_uuid_t
scoped_id(const char *scope, const char *id)
{
	pg_uuid_t uuid = {0};

	return outbox_decode_uuid(id, uuid.data) ? uuid : hash(psprintf("%s %s", scope == NULL ? "" : scope, id));
}

/* A message without an id is known by its sequence and its time, because a restored stream uses sequences again. */
pg_uuid_t
outbox_consumer_event_id(const Consumer *consumer, const BrokerReceived *received, const ConsumerEvent *event)
{
	const char *message_id = outbox_consumer_header(received, "Nats-Msg-Id");
	pg_uuid_t uuid = {0};

	if (event->attributes[CONSUMER_ID] != NULL)
		return scoped_id(event->attributes[CONSUMER_SOURCE], event->attributes[CONSUMER_ID]);
	if (read_message_uuid(received, &uuid))
		return uuid;
	if (message_id != NULL)
		return scoped_id(received->subject, message_id);
	return hash(psprintf("%s\n" UINT64_FORMAT "\n" INT64_FORMAT, consumer->stream, received->sequence, received->published_ns));
}

/*
 * Finds the ids under which release 1.0.0 may have put the message into the inbox, and returns their number.
 * It took the first of these, but an empty header could hide others from it.
 */
int
outbox_consumer_former_ids(const Consumer *consumer, const BrokerReceived *received, pg_uuid_t *ids)
{
	const char *id = outbox_consumer_header(received, "ce-id");
	const char *message_id = outbox_consumer_header(received, "Nats-Msg-Id");
	bool has_empty = false;
	int count = 0;

	for (int i = 0; i < received->header_count; i++)
		has_empty |= received->headers[i].value[0] == '\0';
	if (id != NULL)
		ids[count++] = scoped_id(outbox_consumer_header(received, "ce-source"), id);
	if (message_id != NULL && (count == 0 || has_empty))
		ids[count++] = scoped_id(NULL, message_id);
	if (count == 0 || has_empty)
		ids[count++] = hash(psprintf("%s " INT64_FORMAT " " UINT64_FORMAT, consumer->stream, consumer->stream_created_ns, received->sequence));
	return count;
}
