/*
 * sighting.h
 *	  Tells from the headers of a stored message which event it carries.
 */
#ifndef OUTBOX_SIGHTING_H
#define OUTBOX_SIGHTING_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "wire/encode.h"

typedef enum OutboxCopyKind
{
	OUTBOX_COPY_PUBLISHED,		/* a relay has sent it */
	OUTBOX_COPY_REPLAYED,
	OUTBOX_COPY_WAITING,		/* the stream keeps it until its time */
	OUTBOX_COPY_RELEASED /* the stream has made it from such a message */
} OutboxCopyKind;

/* Messages, and the bytes that they count against a stream's max_bytes. */
typedef struct OutboxAmount
{
	int64_t messages;
	int64_t bytes;
} OutboxAmount;

/* A stream counts these bytes for each message with headers, beside its subject, headers and payload. */
#define OUTBOX_RECORD_BYTES(in_memory) ((in_memory) ? 16 : 34)

/* The headers begin with a line of their own, and end with an empty one. */
#define OUTBOX_HEADER_FRAME_BYTES 12

typedef struct OutboxSighting
{
	uint8_t event_id[16];
	int64_t position; /* 0: the message doesn't say */
	int64_t size; /* of its payload */
	bool structured; /* the payload may be an envelope around the event's */
	uint64_t source; /* the hash of ce-source */
	uint64_t time; /* the hash of ce-time */
	uint8_t batch_id[16]; /* of a replayed copy */
	int64_t sequence; /* these four are for the caller to set */
	OutboxAmount through; /* the stream's messages up to this one, and with it */
	int64_t stored_at; /* in microseconds, by the server's clock */
	uint64_t subject; /* its hash */
	OutboxCopyKind kind;
	bool has_attributes; /* it names an aggregate; only outbox_sighting_read_owner() sets these two */
	bool names_erased;
} OutboxSighting;

/* The block is as on the wire, and needs no NUL. Returns false if the message has no id in any form of ours. */
extern bool outbox_sighting_read(const char *block, size_t size, OutboxSighting *sighting);

extern uint64_t outbox_sighting_hash(const char *text, size_t len);

/* An aggregate's type or id in UTF-8, where a byte of the database's encoding may become four. */
#define OUTBOX_OWNER_SIZE (4 * OUTBOX_MAX_AGGREGATE_ID + 1)

/* Compares the aggregate in the headers, or else in a structured body, with one that is encoded as in headers. */
extern void outbox_sighting_read_owner(const char *block, size_t size, const char *body, size_t body_size,
									   const char *type, const char *id, OutboxSighting *sighting);

/* Writes the aggregate type and the event type, encoded as in headers, with a blank between them. Empty: the message does not name both. */
extern void outbox_sighting_types(const char *block, size_t size, const char *body, size_t body_size, char *types, size_t types_size);

/* Returns the size of the payload that a consumer for headers only has left out, or 0. */
extern int64_t outbox_sighting_payload_size(const char *block, size_t size);

#endif /* OUTBOX_SIGHTING_H */
