/*
 * delivery_fuzz.c
 *	  src/wire/delivery.c: any two texts are read safely, and every subject comes out whole,
 *	  wherever a server has split it.
 */
#include <string.h>

#include "fuzz.h"
#include "wire/delivery.h"

#define INBOX "_INBOX.a"

static void
check_arrival(const char *subject, const char *reply, const char *sent_subject, const char *sent_reply)
{
	OutboxDelivery delivery;

	property(outbox_delivery_read(subject, reply, INBOX, &delivery));
	property(strcmp(delivery.subject, sent_subject) == 0 && strcmp(delivery.reply, sent_reply) == 0);
	property(delivery.sequence == 2 && delivery.number == 3 && delivery.stored_ns == 4 && delivery.pending == 5);
	free(delivery.reply);
}

static void
check_sending(const char *subject, const char *reply)
{
	size_t size = strlen(reply) + strlen(subject) + 2;
	char *joined = malloc(size);
	char *last;

	check_arrival(subject, reply, subject, reply);
	snprintf(joined, size, "%s@%s", reply, subject);
	last = strrchr(joined, '@');
	if (last[1] != '\0')
		*last = '\0';
	check_arrival(last[1] != '\0' ? last + 1 : INBOX, joined, subject, reply);
	free(joined);
}

int
LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
	FuzzInput input = {data, size};
	char *reply = fuzz_take_text(&input);
	char *subject = fuzz_take_text(&input);
	OutboxDelivery delivery;

	if (outbox_delivery_read(subject, reply, INBOX, &delivery))
		property(strlen(delivery.reply) + strlen(delivery.subject) <= strlen(reply) + strlen(subject));
	free(delivery.reply);
	/* Nobody else knows the name of an inbox. */
	if (strstr(subject, INBOX) == NULL)
	{
		check_sending(subject, "$JS.ACK.S@.d@.1.2.3.4.5");
		check_sending(subject, "$JS.ACK._.hash.S@.d@.1.2.3.4.5");
		check_sending(subject, "$JS.ACK.hub.hash.S.d.1.2.3.4.5.more");
	}
	free(subject);
	free(reply);
	return 0;
}
