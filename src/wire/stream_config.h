/*
 * stream_config.h
 *	  The configuration of a stream that we create: the user's JSON object in
 *	  NATS's own format, merged over our defaults.
 */
#ifndef OUTBOX_STREAM_CONFIG_H
#define OUTBOX_STREAM_CONFIG_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "wire/buffer.h"

#define OUTBOX_STREAM_COMPLAINT_SIZE 200

/* What a stream gets where the user's object says nothing. */
typedef struct OutboxStreamDefaults
{
	const char *name;
	const char *subjects;
	int replicas;
	int64_t duplicate_window_ms; /* 0 leaves it to the server */
	int64_t first_sequence; /* so does 0 here */
	bool abilities; /* atomic batches and times to live, which older servers don't know */
	const char *description;	/* may be NULL */
} OutboxStreamDefaults;

/* An empty text is valid. If the result is false, complaint has a sentence that names the field. */
extern bool outbox_stream_config_check(const char *config, char complaint[OUTBOX_STREAM_COMPLAINT_SIZE]);

/*
 * The other functions take a valid configuration. Those with a buffer append to it, with a NUL that isn't counted,
 * and write durations and sizes as plain numbers.
 */
extern bool outbox_stream_config_has(const char *config, const char *field);
extern void outbox_stream_config_merge(const char *config, const OutboxStreamDefaults *defaults, OutboxBuffer *request);

/* Lists the configuration's fields that an answer to STREAM.INFO doesn't have, as many as fit. */
extern void outbox_stream_config_find_lacking(const char *config, const char *answer, size_t len, char *lacking, size_t size);

/* For the target of a replay, which shares no subjects with the stream, and refuses messages instead of removing any. */
extern void outbox_stream_config_for_sibling(const char *config, OutboxBuffer *result);

/* Gives a route's own fields, and the others of the configuration, except those that say where messages come from and go to. */
extern void outbox_stream_config_for_route(const char *config, const char *own, OutboxBuffer *result);

#endif /* OUTBOX_STREAM_CONFIG_H */
