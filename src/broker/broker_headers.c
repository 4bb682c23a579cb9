/*
 * broker_headers.c
 *	  The headers of a received message, as bytes.
 */
#include <string.h>

#include "broker/broker_internal.h"

/* New in libnats 3.14; NULL with an older one. */
extern int	natsMsgHeader_EncodedLength(const natsMsg *msg) __attribute__((weak));

/*
 * Finds the headers as they came, which libnats keeps between the reply subject and the data.
 * Its own parser takes the line after an empty header for that header's value, or
 * gives up on all headers. Returns false if the layout is another one.
 */
bool
broker_find_headers(const natsMsg *msg, const char **block, size_t *size)
{
	const char *subject = natsMsg_GetSubject(msg);
	const char *reply = natsMsg_GetReply(msg);
	uintptr_t data = (uintptr_t) natsMsg_GetData(msg);

	*block = reply + strlen(reply) + 1;
	if (reply != subject + strlen(subject) + 1)
		return false;
	/* Since 3.14 an empty payload has no address, but the library tells the size. */
	if (data == 0 && natsMsgHeader_EncodedLength != NULL)
	{
		*size = (size_t) natsMsgHeader_EncodedLength(msg);
		return true;
	}
	*size = data > (uintptr_t) *block ? data - (uintptr_t) *block - 1 : 0;
	return data >= (uintptr_t) *block && *size <= INT32_MAX;
}
