/*
 * delivery.c
 *	  Reads the subject and the reply subject of a message that JetStream delivers:
 *
 *		$JS.ACK.[<domain>.<account>.]<stream>.<consumer>.<attempt>.<sequence>.<number>.<time>.<pending>
 *
 * Servers pass both to each other as "<reply>@<subject>". Before 2.11.2, they split
 * that at the last "@", so a part of the subject can arrive in the reply subject, which
 * libnats then cannot read. So the two are joined again, and split as later servers do it.
 */
#include "wire/delivery.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* A reply subject has so many dots. The form with a domain has two more, and may get further tokens at its end. */
#define DOTS 8
#define MAX_DOTS (DOTS + 2)

bool
outbox_delivery_read(const char *subject, const char *reply, const char *inbox, OutboxDelivery *delivery)
{
	size_t size = strlen(reply) + strlen(subject) + 2;
	char *at = delivery->reply = malloc(size);
	const char *dots[MAX_DOTS];
	int count = 0;

	if (at == NULL)
		return false;
	/* If the subject ends in "@", such a server splits nothing, and names the inbox as the subject. */
	snprintf(at, size, strcmp(subject, inbox) == 0 ? "%s" : "%s@%s", reply, subject);
	for (; *at != '\0' && (*at != '@' || count < DOTS); at++)
	{
		if (*at == '.' && count < MAX_DOTS)
			dots[count++] = at;
	}
	if (*at != '@' || count == DOTS + 1)
		return false;
	*at = '\0';
	delivery->subject = at + 1;
	return sscanf(dots[count - 4], ".%19" SCNu64 ".%19" SCNu64 ".%19" SCNd64 ".%19" SCNu64, &delivery->sequence, &delivery->number, &delivery->stored_ns, &delivery->pending) == 4;
}
