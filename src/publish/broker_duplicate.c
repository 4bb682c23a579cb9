/*
 * broker_duplicate.c
 *	  Reads back the message that a stream names when it drops another as its duplicate. Main thread only.
 *
 * The request takes the dropped message's place in flight, and its answer completes the acknowledgement.
 * Without an answer the acknowledgement stands as it was.
 */
#include <stdio.h>
#include <string.h>

#include "publish/broker_publish_internal.h"

#define REQUEST "STREAM.MSG.GET."

static void
name_subject(const Broker *broker, char subject[BROKER_API_SUBJECT_SIZE])
{
	snprintf(subject, BROKER_API_SUBJECT_SIZE, "%s." REQUEST "%s", broker->settings->api, broker->settings->config.stream);
}

/* Sends the request, if the acknowledgement calls for one. True: the outcome is put off until its answer. */
bool
broker_duplicate_ask(Broker *broker, const BrokerOutcome *ack)
{
	char subject[BROKER_API_SUBJECT_SIZE];
	char json[48];
	char unused[BROKER_TEXT_SIZE];
	BrokerMessage request = {.subject = subject, .data = json};
	int slot;

	/* A large answer would close the link of a leaf node, and the server logs each denial. */
	if (!ack->duplicate || !broker->settings->config.reads_duplicates || !broker->stream.facts.seen || ack->sequence == 0 ||
		ack->is_large || broker->stream.message_denied)
		return false;
	name_subject(broker, subject);
	request.data_len = snprintf(json, sizeof(json), "{\"seq\":%llu}", (unsigned long long) ack->sequence);
	slot = broker_flight_take(&broker->flight);
	if (broker_message_publish(broker->link, &broker->trash, &request, (uint32_t) slot, broker->flight.slots[slot].generation,
							   unused) != BROKER_PUBLISH_OK)
	{
		broker_flight_give_back(&broker->flight, slot);
		return false;
	}
	broker_flight_begin(&broker->flight, slot, 1, ack->cookie, broker_now_us(), subject);
	broker->flight.slots[slot].duplicate_of = ack->sequence;
	broker_link_flush(broker->link);
	return true;
}

/* Whether the server's denial is about such a request. */
bool
broker_duplicate_is_denied(const char *text)
{
	return strstr(text, ".API." REQUEST) != NULL;
}

/* Ends the requests that wait. The denial names another subject than theirs if the server has mapped its domain. */
void
broker_duplicate_deny(Broker *broker)
{
	char subject[BROKER_API_SUBJECT_SIZE];

	name_subject(broker, subject);
	broker->stream.message_denied = true;
	(void) broker_flight_deny(&broker->flight, subject, (int) strlen(subject), false);
}
