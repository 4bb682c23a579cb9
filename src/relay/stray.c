/*
 * stray.c
 *	  Keeps events whose subject is not among their stream's from filling the window.
 *
 * Such an event must be sent, because the server may map its subject to one of the stream's. Otherwise the server
 * answers "no responders" at once, unless a plain subscriber listens. Then the event waits for its whole timeout.
 * After that, its type is silent until the stream answers one: only a few such events are in flight, and the others
 * wait for a retry unsent. Types stand for subjects here, of which there may be one for each aggregate or tenant.
 */
#include "relay/stray.h"

#include "common/hashfn.h"

#include "runtime/settings.h"

static int
type_of(const OutboxEvent *event)
{
	uint64 hash = hash_bytes_extended((const unsigned char *) event->aggregate_type, (int) strlen(event->aggregate_type), 0);

	return (int) (hash_bytes_extended((const unsigned char *) event->event_type, (int) strlen(event->event_type), hash) % OUTBOX_SILENT_TYPES);
}

bool
outbox_stray_is_silent(const OutboxDestination *destination, const OutboxEvent *event)
{
	return destination->silent_types > 0 && event->broken == NULL && destination->is_silent[type_of(event)] &&
		broker_is_stray(destination->broker, event->message.subject);
}

/* Whether another silent event may be sent. They get half of the smallest window, and half of the bytes. */
bool
outbox_stray_has_room(const OutboxDestination *destination, size_t byte_budget)
{
	return destination->silent_in_flight == 0 ||
		(destination->silent_in_flight < Min(OUTBOX_MIN_WINDOW, outbox_max_in_flight) / 2 && destination->in_flight_bytes < byte_budget / 2);
}

/* Takes note of each outcome. Returns true for a failure that says nothing of the stream, because of its subject. */
bool
outbox_stray_note(OutboxDestination *destination, const OutboxEvent *event, BrokerOutcomeKind kind)
{
	bool is_answered = kind == BROKER_ACKED || kind == BROKER_REFUSED;

	destination->silent_in_flight -= event->is_silent;
	if ((is_answered && destination->silent_types == 0) || !broker_is_stray(destination->broker, event->message.subject))
		return false;
	/* The client can assign "no responders" only after all older messages have ended, so beside silence it is as slow. */
	if (is_answered || kind == BROKER_TIMED_OUT || (kind == BROKER_NO_RESPONDERS && destination->silent_types > 0))
	{
		bool *is_silent = &destination->is_silent[type_of(event)];

		destination->silent_types += !is_answered - *is_silent;
		*is_silent = !is_answered;
	}
	return !is_answered;
}
