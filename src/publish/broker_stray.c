/*
 * broker_stray.c
 *	  Keeps messages whose subject is not among the stream's from filling the window. Main thread only.
 *
 * Such a message must be sent, because the server may map its subject to one of the stream's. Otherwise the server
 * answers "no responders" at once, unless a plain subscriber listens. Then the message waits for its whole timeout.
 * After that has happened, only one message for such silent subjects is in flight, and the others fail unsent.
 *
 * There may be a subject for each aggregate, so they are known only by a hash of their first token.
 */
#include "publish/broker_publish_internal.h"

/* The subject's bit in BrokerLink.silent; 0 if the stream takes it, or may. A replay has nothing else to send. */
uint64_t
broker_stray_bit(const Broker *broker, const char *subject)
{
	const OutboxSubjectList *subjects = &broker->stream.subjects;
	uint64_t hash = 0;

	if (subject == NULL || subjects->length == 0 || !broker->settings->config.stream_watch || outbox_subject_list_covers(subjects, subject))
		return 0;
	for (; *subject != '\0' && *subject != '.'; subject++)
		hash = (hash + (unsigned char) *subject) * UINT64_C(0x9E3779B97F4A7C15);
	return UINT64_C(1) << (hash >> 58);
}

bool
broker_stray_is_silent(const Broker *broker, const char *subject)
{
	return broker->link->silent != 0 && (broker->link->silent & broker_stray_bit(broker, subject)) != 0;
}

/* Whether the message that has taken this slot may be sent. */
bool
broker_stray_may_send(Broker *broker, const char *subject, int slot)
{
	BrokerLink *link = broker->link;

	if (!broker_stray_is_silent(broker, subject))
		return true;
	if (broker_flight_waits(&broker->flight, link->stray_slot, link->stray_generation))
		return false;
	link->stray_slot = (uint32_t) slot;
	link->stray_generation = broker->flight.slots[slot].generation;
	return true;
}

/* Takes note of an outcome. "No responders" can be assigned only after all older messages, so beside silence it is as slow. */
void
broker_stray_note(Broker *broker, uint64_t bit, BrokerOutcome *outcome)
{
	BrokerLink *link = broker->link;

	if (bit == 0 || link == NULL)
		return;
	if (outcome->kind == BROKER_ACKED || outcome->kind == BROKER_REFUSED)
		link->silent &= ~bit;
	else if (outcome->kind == BROKER_TIMED_OUT || (outcome->kind == BROKER_NO_RESPONDERS && link->silent != 0))
		link->silent |= bit;
	outcome->is_stray = outcome->kind == BROKER_TIMED_OUT || outcome->kind == BROKER_NO_RESPONDERS || outcome->kind == BROKER_BAD_REPLY;
	if (outcome->kind == BROKER_TIMED_OUT)
		broker_text(outcome->text, "%s; the stream does not list the subject", outcome->text);
}
