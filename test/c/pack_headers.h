/*
 * pack_headers.h
 *	  What BrokerMessage.headers is to be, from keys and values.
 */
#ifndef TEST_PACK_HEADERS_H
#define TEST_PACK_HEADERS_H

#include <stdlib.h>
#include <string.h>

#include "wire/message.h"

/* Sets the message's headers to memory that the caller frees. */
static inline void
pack_headers(BrokerMessage *message, const BrokerHeader *headers, int count)
{
	size_t		size = 1;
	char	   *text;
	char	   *at;

	for (int i = 0; i < count; i++)
		size += strlen(headers[i].key) + strlen(headers[i].value) + 4;
	at = text = malloc(size);
	for (int i = 0; i < count; i++)
		at = broker_header_write(at, headers[i].key, headers[i].value);
	message->headers = text;
	message->headers_len = (int) (at - text);
}

#endif /* TEST_PACK_HEADERS_H */
