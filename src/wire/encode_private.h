/*
 * encode_private.h
 *	  What the files encode_*.c and attributes.c share.
 *
 * Pure logic over caller's buffers; it must know neither PostgreSQL nor NATS,
 * allocates nothing, keeps no state and ignores the locale, so that any
 * process and any thread may call it. The rules are stricter than those of the
 * NATS server and client on purpose: what those accept silently (a literal
 * star, an empty token, a header key with a colon) surfaces later as a
 * dropped connection, a missing stream or a changed value, far from the
 * application that sent it.
 */
#ifndef OUTBOX_ENCODE_PRIVATE_H
#define OUTBOX_ENCODE_PRIVATE_H

#include <stdio.h>
#include <string.h>

#include "wire/encode.h"

#define DIGITS "0123456789"

/* Output that never overruns: the first byte that doesn't fit fails the whole. */
typedef struct Sink
{
	char	   *out;
	size_t		size;
	size_t		length;			/* counts the bytes that did not fit, too */
} Sink;

/* A limit from encode.h inside a phrase. */
#define LIMIT_TEXT(limit) LIMIT_DIGITS(limit)
#define LIMIT_DIGITS(digits) #digits

static inline void
sink_put(Sink *sink, char c)
{
	size_t		at = sink->length++;

	if (at < sink->size)
		sink->out[at] = c;
}

static inline void
sink_put_bytes(Sink *sink, const char *bytes, size_t length)
{
	for (size_t i = 0; i < length; i++)
		sink_put(sink, bytes[i]);
}

static inline void
sink_put_percent(Sink *sink, unsigned char byte)
{
	static const char digits[] = "0123456789ABCDEF";

	sink_put(sink, '%');
	sink_put(sink, digits[byte >> 4]);
	sink_put(sink, digits[byte & 0x0f]);
}

/* The length, or -1 with an empty string: half a subject must not look like one. */
static inline int
sink_close(Sink *sink)
{
	if (sink->length >= sink->size)
	{
		if (sink->size > 0)
			sink->out[0] = '\0';
		return -1;
	}
	sink->out[sink->length] = '\0';
	return (int) sink->length;
}

/* isalnum() and friends follow the locale, which in a backend is the database's. */
static inline bool
is_ascii_alnum(unsigned char c)
{
	return (c >= 'A' && c <= 'Z') || (c >= 'a' && c <= 'z') || (c >= '0' && c <= '9');
}

static inline char
ascii_lower(char c)
{
	return c >= 'A' && c <= 'Z' ? (char) (c - 'A' + 'a') : c;
}

static inline bool
starts_with_nocase(const char *text, const char *prefix)
{
	for (; *prefix != '\0'; text++, prefix++)
	{
		if (ascii_lower(*text) != ascii_lower(*prefix))
			return false;
	}
	return true;
}

static inline bool
is_control(unsigned char c)
{
	return c < 0x20 || c == 0x7f;
}

static inline bool
contains_control(const char *text)
{
	for (; *text != '\0'; text++)
	{
		if (is_control((unsigned char) *text))
			return true;
	}
	return false;
}

#endif /* OUTBOX_ENCODE_PRIVATE_H */
