/*
 * outcome.c
 *	  What becomes of an event after the broker's answer, or without one.
 *
 * An ack frees the successor at once. A failure is classified by
 * error_class.c: it waits for a retry, which may use up one of the event's
 * attempts; or it is final, and then the event stays in flight until
 * store_settle.c has recorded the verdict. Runs in the relay's main thread,
 * outside of transactions.
 */
#include "postgres.h"

#include "common/pg_prng.h"

#include "relay/claims.h"
#include "relay/count.h"
#include "relay/doubt.h"
#include "relay/outcome.h"
#include "relay/stray.h"
#include "runtime/meter.h"
#include "runtime/settings.h"
#include "wire/error_class.h"
#include "wire/sighting.h"

#define SETTLE_DELAY_US 5000

/*
 * Failures that don't count are recorded only so that outbox.events can show
 * them; at most so many in a second, because an outage may bring any number.
 */
#define NOTES_PER_SECOND 256

/* A stream may recover for some subjects only. So the more events wait, the less often all of them are tried. */
#define RECOVERY_US_PER_EVENT 100

/* A denied event's next attempt can be this late, for example while the bridge offers its lease. */
#define LATE_RETRY_US (10 * USECS_PER_SEC)

static void
settle_soon(OutboxRelay *relay, int64 now)
{
	if (relay->settle_at == PG_INT64_MAX)
		relay->settle_at = now + SETTLE_DELAY_US;
}

static OutboxBackoff
backoff(void)
{
	OutboxBackoff result = {
		.base = outbox_retry_base_delay * INT64CONST(1000),
		.max = outbox_retry_max_delay * INT64CONST(1000),
		.jitter = pg_prng_double(&pg_global_prng_state),
		.ack_timeout = outbox_ack_timeout * INT64CONST(1000),
	};

	return result;
}

/* When to try again after so many failures in a row. */
int64
outbox_outcome_retry_time(int failures, int64 now)
{
	OutboxBackoff delays = backoff();

	return now + outbox_schedule_backoff(failures, delays.base, delays.max, delays.jitter);
}

/* Whether the broker's next outcomes would find a place. If not, settle first. */
bool
outbox_outcome_has_room(const OutboxRelay *relay)
{
	return relay->failure_count <= OUTBOX_FAILURE_BATCH - OUTBOX_POLL_BATCH &&
		relay->acked_count < OUTBOX_SETTLE_BATCH;
}

/* An event has arrived after a failure that was not its own, so the others that wait may arrive too. */
static void
note_recovery(OutboxDestination *destination, int64 now)
{
	if (now >= destination->next_recovery)
		destination->next_recovery = now + USECS_PER_SEC + outbox_schedule_retry_now(destination->schedule) * RECOVERY_US_PER_EVENT;
}

static void
acked(OutboxRelay *relay, OutboxEvent *event, int64 now)
{
	OutboxAcked *entry = &relay->acked[relay->acked_count++];

	entry->position = event->schedule.position;
	entry->home = event->home;
	entry->claim = event->claim;
	entry->has_delivery = event->has_delivery;
	entry->at = now;
	entry->destination = event->destination;
	outbox_destination_of(relay, event)->acks++;
	outbox_destination_of(relay, event)->refused_until = 0;
	if (event->schedule.failures > event->attempts)
		note_recovery(outbox_destination_of(relay, event), now);
	outbox_doubt_forget(relay, entry->position);
	outbox_count_published(relay, event, now);
	settle_soon(relay, now);
	outbox_schedule_done(outbox_schedule_of(relay, event), &event->schedule, now);
}

/* The stream has just stored the event. A later connection looks whether it is still in that place. */
static void
name_in_mark(OutboxDestination *destination, const OutboxEvent *event, const BrokerOutcome *outcome)
{
	BrokerNamed *named = &destination->mark.named;

	/* This is an answer from before a loss. */
	if (outcome->sequence > destination->mark.sequence)
		return;
	/* To ask for this message would close the link of a leaf node, so the mark keeps an earlier one. */
	if (outcome->is_large)
		return;
	named->sequence = outcome->sequence;
	memcpy(named->id, event->event_id, sizeof(named->id) - 1);
}

/* A place in the list of failures; the caller fills in what is its own. */
OutboxFailure *
outbox_outcome_add_failure(OutboxRelay *relay, const OutboxEvent *event, int code, const char *text, int64 now)
{
	OutboxFailure *entry = &relay->failures[relay->failure_count++];

	entry->position = event->schedule.position;
	entry->agg_hash = event->agg_hash;
	entry->final = NULL;
	entry->counted = true;
	entry->retry_at = PG_INT64_MAX;
	entry->code = code;
	strlcpy(entry->text, text, OUTBOX_FAILURE_TEXT_SIZE);
	settle_soon(relay, now);
	return entry;
}

/* Not with the broker any more. An operator may have asked to discard it: that comes before it is sent again. */
static void
take_back(OutboxRelay *relay, const OutboxEvent *event)
{
	outbox_claims_release(relay, event->claim, event->schedule.position);
	if (relay->requests_at != PG_INT64_MAX)
		relay->requests_at = 0;
}

/* The event itself was refused: an attempt that counts, perhaps the last one. */
static void
refused(OutboxRelay *relay, OutboxEvent *event, OutboxErrorClass class, int code, const char *text, int64 now)
{
	OutboxFailure *entry = outbox_outcome_add_failure(relay, event, code, text, now);

	if (class == OUTBOX_ERROR_PERMANENT || event->attempts + 1 >= outbox_max_attempts)
	{
		entry->final = event;
		return;
	}
	entry->retry_at = outbox_outcome_retry_time(event->schedule.failures + 1, now);
	take_back(relay, event);
	outbox_schedule_postpone(outbox_schedule_of(relay, event), &event->schedule, entry->retry_at, event->schedule.failures + 1);
}

/*
 * Not the event's fault: the same id is sent again after a while. An answer that
 * proves nothing is recorded only where it hides no earlier cause.
 */
static void
put_off(OutboxRelay *relay, OutboxEvent *event, OutboxErrorClass class, const BrokerOutcome *outcome, bool is_stray, const char *text,
		int64 now)
{
	OutboxDestination *destination = outbox_destination_of(relay, event);
	bool		to_note = class == OUTBOX_ERROR_STREAM || ((outcome->kind == BROKER_BAD_REPLY || is_stray) && !event->has_delivery);
	int64		retry_at = outbox_outcome_retry_time(event->schedule.failures + 1, now);

	/* The refusal is no longer news when the next attempt should have been answered: the event may have been discarded or paused. */
	if (class == OUTBOX_ERROR_STREAM || is_stray)
		destination->refused_until = Max(destination->refused_until, retry_at + outbox_ack_timeout * INT64CONST(1000));
	if (now - relay->notes_from >= USECS_PER_SEC)
	{
		relay->notes_from = now;
		relay->notes_made = 0;
	}
	if (to_note && relay->notes_made < NOTES_PER_SECOND)
	{
		OutboxFailure *entry = outbox_outcome_add_failure(relay, event, outcome->code, text, now);

		entry->counted = false;
		entry->retry_at = retry_at;
		relay->notes_made++;
	}
	take_back(relay, event);
	outbox_schedule_retry(outbox_schedule_of(relay, event), &event->schedule, retry_at, event->schedule.failures + 1);
}

/* The client, or the relay itself, refused to send the event. It is in flight to the schedule. */
void
outbox_outcome_refused(OutboxRelay *relay, OutboxEvent *event, int code, const char *text, int64 now)
{
	const char *source = event->broken != NULL ? "outbox relay" : outbox_error_source(BROKER_REFUSED, code);
	char		full[OUTBOX_FAILURE_TEXT_SIZE];

	snprintf(full, sizeof(full), "%s: %s", source, text);
	outbox_count_failure(relay, event, OUTBOX_ERROR_PERMANENT, source, code, full);
	refused(relay, event, OUTBOX_ERROR_PERMANENT, code, full, now);
}

/*
 * The stream had the id of an event that was never sent before, so it holds
 * somebody else's message in its place. Another sending would change nothing
 * within the duplicate window. The event counts as published, and the record of
 * its acknowledgement closes a delivery row that says what happened.
 */
static void
report_duplicate(OutboxRelay *relay, OutboxEvent *event, uint64 sequence, int64 now)
{
	char		text[OUTBOX_FAILURE_TEXT_SIZE];
	OutboxFailure *entry;

	snprintf(text, sizeof(text), "JetStream: event %s was not stored: the stream already has a message with this id, at sequence " UINT64_FORMAT,
			 event->event_id, sequence);
	entry = outbox_outcome_add_failure(relay, event, 0, text, now);
	entry->counted = false;
	entry->retry_at = now;
	event->has_delivery = true;
	outbox_count_duplicate(relay, text);
	ereport(WARNING,
			(errcode(ERRCODE_WARNING),
			 errmsg("event %s was dropped as a duplicate at its first sending", event->event_id),
			 errdetail("Stream \"%s\" has this id at sequence " UINT64_FORMAT ". The event has position " INT64_FORMAT ".",
					   outbox_destination_of(relay, event)->stream, sequence, event->schedule.position),
			 errhint("Unless it repeats that event, give it an event_id of its own. "
					 "See docs/failures.md, \"Event id used before\".")));
}

/* Makes a dead letter of an event that the stream has dropped for a message of other types. False: that is not known. */
static bool
refuse_if_id_is_taken(OutboxRelay *relay, OutboxEvent *event, const BrokerOutcome *outcome, int64 now)
{
	const BrokerMessage *message = &event->message;
	char types[sizeof(outcome->stored_types)];
	char text[OUTBOX_FAILURE_TEXT_SIZE];

	if (!outcome->duplicate || outcome->stored_types[0] == '\0')
		return false;
	outbox_sighting_types(message->headers, message->headers_len, message->data, message->data_len, types, sizeof(types));
	if (types[0] == '\0' || strcmp(types, outcome->stored_types) == 0)
		return false;
	snprintf(text, sizeof(text), "JetStream: another event has this id: \"%.80s\" at sequence %llu; enqueue this one with a new id, and discard it",
			 outcome->stored_types, (unsigned long long) outcome->sequence);
	outbox_count_failure(relay, event, OUTBOX_ERROR_PERMANENT, "JetStream", 0, text);
	refused(relay, event, OUTBOX_ERROR_PERMANENT, 0, text, now);
	return true;
}

/* Whatever was sent with this outcome may be in the stream: one event, or all of a batch. */
static void
doubt_all(OutboxRelay *relay, const OutboxEvent *event)
{
	for (int left = Max(event->run, 1); left > 0; left--)
	{
		outbox_doubt_note(relay, event->schedule.position);
		event = (const OutboxEvent *) outbox_schedule_behind(&event->schedule);
	}
}

/* All of a batch is stored. */
static void
run_acked(OutboxRelay *relay, OutboxEvent *first, const BrokerOutcome *outcome, int64 now)
{
	OutboxDestination *destination = outbox_destination_of(relay, first);
	OutboxBackoff delays = backoff();
	int			count = first->run;
	OutboxEvent *event = first;

	outbox_flow_batch_outcome(&destination->flow, true, now, &delays);
	outbox_meter_count(&relay->self->counts, OUTBOX_COUNT_BATCHES, 1);
	for (int i = 0; i < count; i++)
	{
		OutboxEvent *behind = (OutboxEvent *) outbox_schedule_behind(&event->schedule);

		destination->in_flight_bytes -= event->schedule.bytes;
		(void) outbox_flow_outcome(&destination->flow, OUTBOX_ERROR_NONE, now, &delays);
		if (i == count - 1)
			name_in_mark(destination, event, outcome);
		acked(relay, event, now);
		event = behind;
	}
}

/*
 * A batch that isn't acknowledged says nothing of any event in it: they go one
 * by one, and each has an outcome of its own. Without an answer the batch may
 * be stored, and then the stream drops what is sent again. False: the first
 * event is still in flight, and what happened is to be taken as its outcome.
 */
static bool
run_failed(OutboxRelay *relay, OutboxEvent *first, const BrokerOutcome *outcome, int64 now)
{
	OutboxDestination *destination = outbox_destination_of(relay, first);
	OutboxBackoff delays = backoff();
	int			count = first->run;
	OutboxEvent *event = first;

	ereport(DEBUG1,
			(errmsg_internal("a batch of %d events was not acknowledged: %s", count, outcome->text)));
	if (outcome->kind != BROKER_LOST)
		outbox_flow_batch_outcome(&destination->flow, false, now, &delays);
	for (int i = 0; i < count; i++)
	{
		event->alone = true;
		if (event != first)
		{
			destination->in_flight_bytes -= event->schedule.bytes;
			outbox_claims_release(relay, event->claim, event->schedule.position);
		}
		event = (OutboxEvent *) outbox_schedule_behind(&event->schedule);
	}
	first->run = 0;
	/* Silence, or a lost connection, are the same for one event as for many. */
	if (outcome->kind == BROKER_TIMED_OUT || outcome->kind == BROKER_LOST)
		return false;
	destination->in_flight_bytes -= first->schedule.bytes;
	take_back(relay, first);
	outbox_schedule_return(outbox_schedule_of(relay, first), &first->schedule);
	return true;
}

/* Records for bridge/denial.c since when NATS has answered with nothing but denials. Silence changes nothing. */
static void
track_denials(OutboxRelays *relays, BrokerOutcomeKind kind, int64 now)
{
	bool was_denied = now < (int64) pg_atomic_read_u64(&relays->denied_until);

	if (kind == BROKER_DENIED)
	{
		if (!was_denied)
			pg_atomic_write_u64(&relays->denied_since, now);
		pg_write_barrier();
		pg_atomic_write_u64(&relays->denied_until, now + outbox_retry_max_delay * INT64CONST(1000) + LATE_RETRY_US);
	}
	else if (was_denied && kind != BROKER_TIMED_OUT && kind != BROKER_LOST)
		pg_atomic_write_u64(&relays->denied_until, 0);
}

/* What the broker reports about one message that it had accepted, or about a batch. */
void
outbox_outcome_take(OutboxRelay *relay, const BrokerOutcome *outcome, int64 now)
{
	OutboxEvent *event = outcome->cookie;
	OutboxDestination *destination = outbox_destination_of(relay, event);
	OutboxErrorClass class = outbox_error_class(outcome->kind, outcome->code, outcome->status);
	const char *source = outbox_error_source(outcome->kind, outcome->code);
	bool is_stray = outbox_stray_note(destination, event, outcome->kind);
	OutboxBackoff delays = backoff();
	char		text[OUTBOX_FAILURE_TEXT_SIZE];

	if (relay->is_bridged)
		track_denials(relay->database->relays, outcome->kind, now);
	/* A leader that is shutting down refuses messages that its replicas have, and that they store later. */
	if (class == OUTBOX_ERROR_UNKNOWN || (outcome->kind == BROKER_REFUSED && outcome->may_pass))
		doubt_all(relay, event);
	if (event->run > 0 && class == OUTBOX_ERROR_NONE)
	{
		run_acked(relay, event, outcome, now);
		return;
	}
	if (event->run > 0 && run_failed(relay, event, outcome, now))
		return;
	destination->in_flight_bytes -= event->schedule.bytes;
	if (class == OUTBOX_ERROR_NONE)
	{
		(void) outbox_flow_outcome(&destination->flow, class, now, &delays);
		if (refuse_if_id_is_taken(relay, event, outcome, now))
			return;
		if (!outcome->duplicate)
			name_in_mark(destination, event, outcome);
		else if (!outbox_doubt_exists(relay, event->schedule.position))
			report_duplicate(relay, event, outcome->sequence, now);
		acked(relay, event, now);
		return;
	}
	if (outcome->code != 0)
		snprintf(text, sizeof(text), "%s error %d: %s", source, outcome->code, outcome->text);
	else
		snprintf(text, sizeof(text), "%s: %s%s", source, outcome->text,
				 is_stray && outcome->kind == BROKER_TIMED_OUT ? "; check that the stream takes the subject" : "");
	outbox_count_failure(relay, event, class, source, outcome->code, text);
	if (outcome->kind == BROKER_LOST)
	{
		take_back(relay, event);
		outbox_schedule_return(outbox_schedule_of(relay, event), &event->schedule);
		return;
	}
	/* A wrong subject must not slow the others, not even if it was the probe of an open circuit. */
	if (!is_stray || destination->flow.open)
		(void) outbox_flow_outcome(&destination->flow, is_stray ? OUTBOX_ERROR_STREAM : class, now, &delays);
	if (class == OUTBOX_ERROR_TRANSIENT || class == OUTBOX_ERROR_PERMANENT)
		refused(relay, event, class, outcome->code, text, now);
	else
		put_off(relay, event, class, outcome, is_stray, text, now);
}
