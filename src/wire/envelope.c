/*
 * envelope.c
 *	  What an event looks like to receivers: subject, headers, body.
 *
 * There are three forms. CloudEvents 1.0 in binary mode: an attribute is a
 * header, the body is the payload. In structured mode: one JSON object has the
 * attributes and the payload. Bare: no attributes. The names are those of the
 * CloudEvents NATS protocol binding and of its extensions "sequence",
 * "partitioning" and "distributed tracing"; aggregatetype and aggregateversion
 * are ours.
 *
 * Pure logic, with memory of its own that is kept from one message to the next:
 * for one thread.
 */
#include "wire/envelope.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "wire/attributes.h"
#include "wire/buffer.h"
#include "wire/encode.h"
#include "wire/json.h"

/* The year 2262, in which nats-server's nanoseconds overflow. It would deliver a later message at once. */
#define END_OF_SCHEDULES_US INT64_C(9214646400000000)

/* Collects what goes into the block; strings by their offset, as the buffer moves. The subject is at 0. */
typedef struct Builder
{
	const OutboxEnvelope *envelope;
	OutboxBuffer headers;		/* as broker_header_write() makes them */
	OutboxBuffer strings;
	OutboxBuffer body;			/* in structured mode only */
	OutboxBuffer joined;
	const char *error;			/* NULL: none so far */
	size_t		guard_at;
	size_t		guard_len;
	size_t		ttl;			/* 0: none */
	size_t		schedule;		/* 0: none */
	size_t		schedule_subject;
	bool		has_traceparent;	/* CloudEvents forbids a tracestate without one */
} Builder;

static size_t
add_string(Builder *builder, const char *text)
{
	size_t		offset = builder->strings.length;

	outbox_buffer_put(&builder->strings, text, strlen(text) + 1);
	return offset;
}

/* With a valid key, and any value. */
static void
add_header(Builder *builder, const char *key, const char *value)
{
	char	   *at = outbox_buffer_grow(&builder->headers, strlen(key) + strlen(value) + 4);

	if (at != NULL)
		builder->headers.length += (size_t) (broker_header_write(at, key, value) - at);
}

/* A header with free text, encoded as an attribute's is. */
static void
add_encoded_header(Builder *builder, const char *key, const char *text)
{
	size_t		key_len = strlen(key);
	size_t		size = strlen(text) * 3 + 1;
	char	   *at = outbox_buffer_grow(&builder->headers, key_len + size + 4);

	if (at == NULL)
		return;
	memcpy(at, key, key_len);
	memcpy(at + key_len, ": ", 2);
	at += key_len + 2;
	at += outbox_encode_ce_value(text, at, size);
	memcpy(at, "\r\n", 2);
	builder->headers.length = (size_t) (at + 2 - builder->headers.data);
}

/* A member of the structured event. */
static void
add_member(Builder *builder, const char *name, const char *value)
{
	outbox_buffer_put(&builder->body, builder->body.length == 0 ? "{" : ",", 1);
	outbox_buffer_put_json(&builder->body, name, strlen(name));
	outbox_buffer_put(&builder->body, ":", 1);
	outbox_buffer_put_json(&builder->body, value, strlen(value));
}

/* A CloudEvents attribute by its header's key, whose value holds nothing that a header must encode. */
static void
add_plain_attribute(Builder *builder, const char *key, const char *value)
{
	if (builder->envelope->mode == OUTBOX_ENVELOPE_BINARY)
		add_header(builder, key, value);
	else if (builder->envelope->mode == OUTBOX_ENVELOPE_STRUCTURED)
		add_member(builder, key + strlen(OUTBOX_ATTRIBUTE_PREFIX), value);
}

/* A CloudEvents attribute with free text. */
static void
add_attribute(Builder *builder, const char *key, const char *text)
{
	if (builder->envelope->mode == OUTBOX_ENVELOPE_BINARY)
		add_encoded_header(builder, key, text);
	else
		add_plain_attribute(builder, key, text);
}

/* The aggregate as one text, type and id. */
static void
add_partition_key(Builder *builder, const OutboxRow *row)
{
	OutboxBuffer *joined = &builder->joined;

	joined->length = 0;
	outbox_buffer_put_text(joined, row->aggregate_type);
	outbox_buffer_put(joined, "/", 1);
	outbox_buffer_put(joined, row->aggregate_id, strlen(row->aggregate_id) + 1);
	if (!joined->no_memory)
		add_attribute(builder, "ce-partitionkey", joined->data);
}

static const char *
content_type(const OutboxRow *row)
{
	if (row->content_type != NULL)
		return row->content_type;
	return row->payload_kind == PAYLOAD_BYTES ? "application/octet-stream" : "application/json";
}

/*
 * A replayed event must not be dropped for its first copy, but for an earlier one of the same replay.
 * An event must not be dropped for one that outbox.reset() has removed, which had another position.
 */
static void
add_message_id(Builder *builder, const OutboxRow *row, const char *id)
{
	char		text[128];
	const char *value = text;

	if (builder->envelope->replay_id != NULL)
		snprintf(text, sizeof(text), "%s:%s", builder->envelope->replay_id, id);
	else if (row->after_reset)
		snprintf(text, sizeof(text), "%lld:%s", (long long) row->position, id);
	else
		value = id;
	add_header(builder, "Nats-Msg-Id", value);
}

static void
add_replay_headers(Builder *builder, const char *id)
{
	const OutboxEnvelope *envelope = builder->envelope;
	char text[64];

	if (envelope->replay_id == NULL)
		return;
	add_header(builder, "x-replay", "true");
	add_header(builder, "x-replay-batch-id", envelope->replay_id);
	add_header(builder, "x-original-event-id", id);
	if (envelope->replay_scope != NULL)
	{
		snprintf(text, sizeof(text), "%lld", (long long) envelope->replay_age_ms);
		add_header(builder, "x-replay-age", text);
		add_header(builder, "x-replay-scope", envelope->replay_scope);
	}
	if (envelope->first_published != 0)
	{
		outbox_encode_time(envelope->first_published, text);
		add_header(builder, "x-replay-first-published", text);
	}
}

static void
add_attributes(Builder *builder, const OutboxRow *row, const char *id)
{
	char		text[64];

	add_plain_attribute(builder, "ce-specversion", "1.0");
	add_plain_attribute(builder, "ce-id", id);
	add_attribute(builder, "ce-source", builder->envelope->source);
	add_attribute(builder, "ce-type", row->event_type);
	add_attribute(builder, "ce-subject", row->aggregate_id);
	outbox_encode_time(row->occurred_at, text);
	add_plain_attribute(builder, "ce-time", text);
	add_attribute(builder, "ce-datacontenttype", content_type(row));
	outbox_encode_sequence(row->position, text);
	add_plain_attribute(builder, "ce-sequence", text);
	add_partition_key(builder, row);
	add_attribute(builder, "ce-aggregatetype", row->aggregate_type);
	if (row->dataschema != NULL)
		add_attribute(builder, "ce-dataschema", row->dataschema);
	if (row->has_version)
	{
		snprintf(text, sizeof(text), "%lld", (long long) row->aggregate_version);
		add_plain_attribute(builder, "ce-aggregateversion", text);
	}
}

static void
add_own_headers(Builder *builder, const OutboxRow *row)
{
	char		id[37];

	outbox_encode_uuid(row->event_id.data, id);
	add_message_id(builder, row, id);
	builder->guard_at = builder->headers.length;
	add_header(builder, "Nats-Expected-Stream", builder->envelope->stream);
	builder->guard_len = builder->headers.length - builder->guard_at;
	if (builder->envelope->mode == OUTBOX_ENVELOPE_STRUCTURED)
		add_header(builder, "Content-Type", "application/cloudevents+json");
	if (builder->envelope->mode != OUTBOX_ENVELOPE_BARE)
		add_attributes(builder, row, id);
	add_replay_headers(builder, id);
}

/* No two events have one subject there: the stream has one schedule for each. */
static void
add_schedule(Builder *builder, const OutboxRow *row)
{
	char		text[40];

	builder->schedule = builder->strings.length;
	outbox_buffer_put_text(&builder->strings, "@at ");
	outbox_encode_time(row->not_before, text);
	(void) add_string(builder, text);
	builder->schedule_subject = builder->strings.length;
	outbox_buffer_put_text(&builder->strings, builder->envelope->schedule_prefix);
	outbox_encode_uuid(row->event_id.data, text);
	(void) add_string(builder, text);
}

/*
 * A header of the user's. "ce-name" is an extension attribute, which in bare
 * mode is a header like all others. The trace context is an attribute as well as
 * a header: receivers look for one or the other. The time to live is up to the
 * stream, and counts from when an event is stored first; so is the schedule.
 */
static void
add_user_header(Builder *builder, const OutboxRow *row, const char *key, const char *value)
{
	if (!broker_header_key_valid(key))
	{
		builder->error = "a header has a name that can't be sent";
		return;
	}
	if (outbox_attribute_has_prefix(key))
	{
		if (builder->envelope->mode == OUTBOX_ENVELOPE_STRUCTURED)
			add_member(builder, key + strlen(OUTBOX_ATTRIBUTE_PREFIX), value);
		else
			add_encoded_header(builder, key, value);
		return;
	}
	if (strcmp(key, OUTBOX_TTL_HEADER) == 0)
	{
		if (builder->envelope->replay_id == NULL)
			builder->ttl = add_string(builder, value);
		return;
	}
	if (strcmp(key, OUTBOX_SCHEDULE_HEADER) == 0)
	{
		if (builder->envelope->schedule_prefix != NULL && row->not_before != 0 && row->not_before < END_OF_SCHEDULES_US)
			add_schedule(builder, row);
		return;
	}
	add_header(builder, key, value);
	if (outbox_encode_same_header_key(key, "traceparent"))
		add_plain_attribute(builder, "ce-traceparent", value);
	else if (outbox_encode_same_header_key(key, "tracestate") && builder->has_traceparent)
		add_attribute(builder, "ce-tracestate", value);
}

static bool
has_traceparent(const char *headers)
{
	OutboxJson	json;
	char		key[32];

	outbox_json_begin(&json, headers, strlen(headers));
	if (!outbox_json_enter(&json))
		return false;
	while (outbox_json_copy_key(&json, key, sizeof(key)) && outbox_json_skip(&json, 1, false))
	{
		if (outbox_encode_same_header_key(key, "traceparent"))
			return true;
	}
	return false;
}

/* They were checked when they were enqueued: an object of strings. */
static void
add_user_headers(Builder *builder, OutboxRow *row)
{
	OutboxJson	json;
	char	   *key;
	char	   *value;

	if (row->headers == NULL)
		return;
	builder->has_traceparent = has_traceparent(row->headers);
	outbox_json_begin(&json, row->headers, strlen(row->headers));
	if (outbox_json_enter(&json))
	{
		while (outbox_json_key(&json, &key) && outbox_json_string(&json, &value, NULL))
			add_user_header(builder, row, key, value);
	}
	if (!outbox_json_ended(&json))
		builder->error = "headers are not a JSON object of strings";
}

/*
 * The data of a structured event, its last member. JSON is embedded byte for
 * byte, if the content type says that it is JSON, and it is; other text becomes
 * a string. Whatever is neither arrives in base64, and so unchanged.
 */
static void
add_data(Builder *builder, const OutboxRow *row)
{
	OutboxBuffer *body = &builder->body;
	size_t		length = (size_t) row->payload_len;
	bool		is_json = outbox_attribute_is_json(content_type(row));

	if (is_json && (row->payload_kind == PAYLOAD_JSONB || outbox_attribute_valid_json(row->payload, length)))
	{
		outbox_buffer_put_text(body, ",\"data\":");
		outbox_buffer_put(body, row->payload, length);
	}
	else if (!is_json && row->payload_kind != PAYLOAD_BYTES)
	{
		outbox_buffer_put_text(body, ",\"data\":");
		outbox_buffer_put_json(body, row->payload, length);
	}
	else
	{
		outbox_buffer_put_text(body, ",\"data_base64\":");
		outbox_buffer_put_base64(body, row->payload, length);
	}
	outbox_buffer_put(body, "}", 1);
}

const char *
outbox_envelope_subject(const OutboxEnvelope *envelope, const OutboxRow *row, char *out)
{
	const OutboxRoute *route;

	if (row->subject != NULL)
		return row->subject;
	route = outbox_route_choose(&envelope->routes, row->aggregate_type, row->aggregate_id);
	if (outbox_encode_subject(route != NULL ? route->subject_template : envelope->subject_template, row->aggregate_type, row->aggregate_id,
							  row->event_type, out, OUTBOX_SUBJECT_BUFFER) < 0)
		return NULL;
	return out;
}

static void
add_subject(Builder *builder, const OutboxRow *row)
{
	char		buffer[OUTBOX_SUBJECT_BUFFER];
	const char *subject = outbox_envelope_subject(builder->envelope, row, buffer);

	if (subject == NULL)
	{
		builder->error = "subject is too long";
		return;
	}
	if (builder->envelope->subject_prefix != NULL)
	{
		outbox_buffer_put_text(&builder->strings, builder->envelope->subject_prefix);
		outbox_buffer_put(&builder->strings, ".", 1);
	}
	(void) add_string(builder, subject);
}

bool
outbox_envelope_mode(const char *name, OutboxEnvelopeMode *mode)
{
	static const char *const names[] = {"binary", "structured", "bare"};

	for (int i = 0; i < 3; i++)
	{
		if (strcmp(name, names[i]) != 0)
			continue;
		*mode = (OutboxEnvelopeMode) i;
		return true;
	}
	return false;
}

void
outbox_envelope_source(const char *database, char *out, size_t size)
{
	static const char prefix[] = "/outbox/";

	memcpy(out, prefix, sizeof(prefix));
	(void) outbox_encode_token(database, out + sizeof(prefix) - 1, size - sizeof(prefix) + 1);
}

/* Lays the block out: head, headers, strings, body. NULL: out of memory. */
static char *
assemble(const Builder *builder, size_t head, const char *body, int body_len, BrokerMessage *message, size_t *size)
{
	char	   *block;
	char	   *strings;

	*size = head + builder->headers.length + builder->strings.length + (size_t) body_len;
	block = malloc(*size);
	if (block == NULL)
		return NULL;
	memset(block, 0, head);
	memcpy(block + head, builder->headers.data, builder->headers.length);
	strings = block + head + builder->headers.length;
	memcpy(strings, builder->strings.data, builder->strings.length);
	memcpy(strings + builder->strings.length, body, (size_t) body_len);

	message->subject = strings;
	message->headers = block + head;
	message->headers_len = (int) builder->headers.length;
	message->guard_at = (int) builder->guard_at;
	message->guard_len = (int) builder->guard_len;
	message->ttl = builder->ttl != 0 ? strings + builder->ttl : NULL;
	message->schedule = builder->schedule != 0 ? strings + builder->schedule : NULL;
	message->schedule_subject = builder->schedule != 0 ? strings + builder->schedule_subject : NULL;
	message->data = strings + builder->strings.length;
	message->data_len = body_len;
	return block;
}

static void
empty(OutboxBuffer *buffer)
{
	buffer->length = 0;
	buffer->no_memory = false;
}

void *
outbox_envelope_make(const OutboxEnvelope *envelope, OutboxRow *row, size_t head, BrokerMessage *message, size_t *size,
					 const char **error)
{
	static Builder builder;
	char	   *block = NULL;

	builder.envelope = envelope;
	builder.ttl = 0;
	builder.schedule = 0;
	builder.error = NULL;
	empty(&builder.headers);
	empty(&builder.strings);
	empty(&builder.body);
	empty(&builder.joined);
	add_subject(&builder, row);
	add_own_headers(&builder, row);
	add_user_headers(&builder, row);
	if (envelope->mode == OUTBOX_ENVELOPE_STRUCTURED)
		add_data(&builder, row);

	if (builder.error == NULL && !builder.headers.no_memory && !builder.strings.no_memory && !builder.body.no_memory && !builder.joined.no_memory)
		block = envelope->mode == OUTBOX_ENVELOPE_STRUCTURED ?
			assemble(&builder, head, builder.body.data, (int) builder.body.length, message, size) :
			assemble(&builder, head, row->payload, row->payload_len, message, size);
	*error = builder.error != NULL ? builder.error : block == NULL ? "out of memory" :
																	 NULL;
	return block;
}
