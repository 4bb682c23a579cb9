/*
 * publisher.c
 *	  Between the schedule and the broker: sends ready heads, or runs of an
 *	  aggregate's events as batches, and takes outcomes.
 *
 * Every call into broker.c is made with all signals blocked, because the
 * library starts threads that would inherit the mask and then run our signal
 * handlers. Inside such a stretch nothing may raise an error.
 */
#include "postgres.h"

#include <signal.h>

#include "utils/memutils.h"

#include "broker/complaint.h"
#include "broker/signals.h"
#include "log/log.h"
#include "relay/claims.h"
#include "relay/membership.h"
#include "relay/outcome.h"
#include "relay/pace.h"
#include "relay/publisher.h"
#include "relay/stray.h"
#include "runtime/clock.h"
#include "runtime/nats_client.h"
#include "runtime/settings.h"
#include "wire/encode.h"

/* A batch is no larger, as the server holds all of it until it is complete. */
#define MAX_RUN_BYTES (1024 * 1024)

/* A sidecar's messages must have left before its lease can pass to another. */
#define BRIDGED_PAUSE_MS 5000

/* What is behind the events' own first tokens in such a subject. */
#define SCHEDULES "schedules."

/* Makes the brokers and starts connecting. */
void
outbox_publisher_start(OutboxRelay *relay)
{
	for (int i = 0; i < outbox_relay_connections(relay); i++)
	{
		OutboxDestination *destination = &relay->destinations[i];
		sigset_t	saved;

		outbox_flow_reset(&destination->flow, outbox_max_in_flight);
		outbox_nats_close_at_exit(&destination->broker);
		outbox_signals_block(&saved);
		destination->broker = broker_create();
		outbox_signals_restore(&saved);
		outbox_nats_require_started(destination->broker != NULL);
	}
	outbox_publisher_configure(relay);
}

/* The subjects of messages that the stream keeps until their time: beside the events', "outbox.schedules.*" with "outbox.>". */
static void
name_schedules(OutboxDestination *destination, const char *stream_subjects, char *schedules)
{
	size_t		length = strcspn(stream_subjects, ">");

	/* A template that is all literal has no dot at its end. */
	snprintf(destination->schedule_prefix, sizeof(destination->schedule_prefix), "%.*s%s" SCHEDULES, (int) length, stream_subjects,
			 stream_subjects[length] == '\0' ? "." : "");
	snprintf(schedules, sizeof(destination->schedule_prefix) + 1, "%s*", destination->schedule_prefix);
}

static void
configure(OutboxDestination *destination, bool is_former, bool is_bridged)
{
	const OutboxRoute *route = destination->route;
	char		subjects[OUTBOX_MAX_TEMPLATE + 2];
	char		schedules[sizeof(destination->schedule_prefix) + 1];
	sigset_t	saved;
	bool		ok;
	BrokerConfig config = outbox_nats_config("outbox relay");

	config.stream = destination->stream;
	if (route != NULL)
		config.stream_config = route->stream_config;
	/* The subjects of a former stream are not known, so it gets no probe. */
	config.stream_subjects = is_former ? "" : subjects;
	config.stream_create &= !is_former;
	config.paused = &destination->paused;
	config.schedule_subjects = schedules;
	config.stream_watch = true;
	config.reads_duplicates = true;
	config.mark = &destination->mark;
	config.max_pause_ms = Min(outbox_lease_ttl / 2, is_bridged ? BRIDGED_PAUSE_MS : PG_INT32_MAX);
	if (outbox_encode_stream_subjects(route != NULL ? route->subject_template : outbox_subject_template, subjects, sizeof(subjects)) < 0)
		elog(ERROR, "subject template is too long");
	name_schedules(destination, subjects, schedules);
	outbox_signals_block(&saved);
	ok = broker_configure(destination->broker, &config);
	outbox_signals_restore(&saved);
	if (!ok)
		outbox_out_of_memory();
	outbox_flow_set_max(&destination->flow, outbox_max_in_flight);
}

/* Hands the settings over; after a reload too. */
void
outbox_publisher_configure(OutboxRelay *relay)
{
	static char *url = NULL;	/* that the complaints are about */

	for (int i = 0; i < outbox_relay_connections(relay); i++)
		configure(&relay->destinations[i], i >= relay->destination_count, relay->is_bridged);
	if (url != NULL && strcmp(url, outbox_nats_url) == 0)
		return;
	/* Other servers, another trouble. */
	for (int i = 0; i < outbox_relay_connections(relay); i++)
		outbox_complaint_begin(&relay->destinations[i].reported.complaint);
	if (url != NULL)
		pfree(url);
	url = MemoryContextStrdup(TopMemoryContext, outbox_nats_url);
}

/* ------------------------------------------------------------- outcomes */

static void
poll_destination(OutboxRelay *relay, OutboxDestination *destination)
{
	BrokerOutcome outcomes[OUTBOX_POLL_BATCH];
	sigset_t	saved;
	int			count = OUTBOX_POLL_BATCH;

	while (count == OUTBOX_POLL_BATCH && outbox_outcome_has_room(relay))
	{
		int64		now;

		outbox_signals_block(&saved);
		count = broker_poll(destination->broker, outcomes, OUTBOX_POLL_BATCH);
		outbox_signals_restore(&saved);
		now = outbox_clock_now();
		for (int i = 0; i < count; i++)
			outbox_outcome_take(relay, &outcomes[i], now);
	}
}

/* Moves bytes and takes what came back, as long as there is room to keep acks. The destinations take turns at being first. */
void
outbox_publisher_poll(OutboxRelay *relay)
{
	static int	first = 0;

	first = (first + 1) % outbox_relay_connections(relay);
	for (int i = 0; i < outbox_relay_connections(relay); i++)
		poll_destination(relay, &relay->destinations[(first + i) % outbox_relay_connections(relay)]);
}

/* -------------------------------------------------------------- sending */

/* How many bytes may be in flight to one destination. */
static size_t
byte_budget(const OutboxRelay *relay)
{
	return (size_t) outbox_relay_memory * 1024 / 4 / relay->destination_count;
}

/* How many more events a destination may note as sent. One that doesn't answer must leave places to the others. */
static int
free_places(const OutboxRelay *relay, int in_flight)
{
	return Min(relay->claims.count - relay->claims.held, relay->claims.count / relay->destination_count - in_flight);
}

/* Whether one more event may go out: window, bytes, and a place to note that it is out. */
static bool
may_send(const OutboxRelay *relay, const OutboxDestination *destination, int in_flight, int64 now)
{
	return outbox_flow_may_send(&destination->flow, in_flight, now) && free_places(relay, in_flight) > 0 &&
		(in_flight == 0 || destination->in_flight_bytes < byte_budget(relay)) && !outbox_relay_lacks_lease(relay);
}

/*
 * Hands one head to the broker. If it didn't go out, it is
 * back in the schedule, or, if the client refused it (code and text say
 * why), the caller's to deal with after the signal-blocked stretch.
 */
static BrokerPublishResult
send_one(OutboxRelay *relay, OutboxDestination *destination, OutboxEvent *event, int *code, char *text)
{
	BrokerPublishResult result;

	event->claim = outbox_claims_take(relay, event->schedule.position);
	if (event->claim < 0)
	{
		outbox_schedule_return(destination->schedule, &event->schedule);
		return BROKER_PUBLISH_FULL;
	}
	if (event->broken != NULL)
	{
		*code = 0;
		strlcpy(text, event->broken, BROKER_TEXT_SIZE);
		return BROKER_PUBLISH_REFUSED;
	}
	result = broker_publish(destination->broker, &event->message, event, code, text);
	if (result == BROKER_PUBLISH_OK)
	{
		destination->in_flight_bytes += event->schedule.bytes;
		destination->silent_in_flight += event->is_silent;
		outbox_flow_sent(&destination->flow);
	}
	else if (result != BROKER_PUBLISH_REFUSED)
	{
		outbox_claims_release(relay, event->claim, event->schedule.position);
		outbox_schedule_return(destination->schedule, &event->schedule);
	}
	return result;
}

/* The number of a pause that holds the event, or 0. */
static int
pause_of(const OutboxRelay *relay, const OutboxEvent *event)
{
	if (event->broken != NULL || relay->pauses.count == 0)
		return 0;
	return outbox_pause_holds(&relay->pauses, event->aggregate_type, event->message.subject);
}

/*
 * The next head that can go. Paused ones wait until the pauses change; what the
 * stream was to keep until its time waits here, if the stream doesn't do that.
 */
static OutboxEvent *
next_event(OutboxRelay *relay, OutboxDestination *destination, const BrokerStatus *status, int64 unread, int64 now)
{
	OutboxEvent *event;

	while ((event = (OutboxEvent *) outbox_schedule_next(destination->schedule, unread)) != NULL)
	{
		int pause = pause_of(relay, event);
		int failures = event->schedule.failures + 1;

		event->is_silent = outbox_stray_is_silent(destination, event);
		if (event->message.schedule != NULL && event->due <= now)
			event->message.schedule = NULL;
		if (event->message.schedule != NULL && !status->takes_schedules)
			outbox_schedule_delay(destination->schedule, &event->schedule, event->due);
		else if (pause != 0)
			outbox_schedule_pause(destination->schedule, &event->schedule, pause);
		else if (event->is_silent && !outbox_stray_has_room(destination, byte_budget(relay)))
			outbox_schedule_retry(destination->schedule, &event->schedule, outbox_outcome_retry_time(failures, now), failures);
		else
			return event;
	}
	return NULL;
}

/* Only what has never failed goes in a batch: a refusal there doesn't say whose it is. */
static bool
fits_run(const OutboxRelay *relay, const OutboxEvent *event, const OutboxEvent *first, int64 now)
{
	return !event->alone && !event->has_delivery && event->attempts == 0 && event->schedule.failures == 0 &&
		event->broken == NULL && event->schedule.not_before <= now && event->message.schedule == NULL &&
		event->schedule.priority == first->schedule.priority && !event->schedule.blocks && pause_of(relay, event) == 0 &&
		!outbox_stray_is_silent(&relay->destinations[event->destination], event);
}

/* How many events, from this head on, are to go as one batch; 1: it goes by itself. */
static int
run_length(const OutboxRelay *relay, const OutboxDestination *destination, const OutboxEvent *first, const BrokerStatus *status, int64 now)
{
	int			room = outbox_flow_max_run(&destination->flow, status->in_flight, status->batches_in_flight, now);
	int			places = free_places(relay, status->in_flight);
	size_t		bytes_left = Min(byte_budget(relay) - Min(byte_budget(relay), destination->in_flight_bytes), MAX_RUN_BYTES);
	const OutboxEvent *event = first;
	int			count = 0;

	if (!status->takes_batches || outbox_schedule_held(destination->schedule, &first->schedule) < OUTBOX_MIN_RUN)
		return 1;
	while (event != NULL && count < Min(room, places) && fits_run(relay, event, first, now) && event->schedule.bytes <= bytes_left)
	{
		bytes_left -= event->schedule.bytes;
		count++;
		event = (const OutboxEvent *) outbox_schedule_behind(&event->schedule);
	}
	return count < OUTBOX_MIN_RUN ? 1 : count;
}

/*
 * Hands a run of events to the broker as one batch. If it doesn't go out it is
 * back in the schedule; what the client refuses as part of a batch goes alone.
 */
static bool
send_run(OutboxRelay *relay, OutboxDestination *destination, OutboxEvent *first, int count, BrokerPublishResult *result)
{
	static const BrokerMessage *messages[OUTBOX_MAX_RUN];
	OutboxEvent *event = first;
	size_t		bytes = 0;
	int			taken;
	char		text[BROKER_TEXT_SIZE];

	for (taken = 0; taken < count; taken++)
	{
		event->claim = outbox_claims_take(relay, event->schedule.position);
		if (event->claim < 0)
			break;
		messages[taken] = &event->message;
		bytes += event->schedule.bytes;
		event = (OutboxEvent *) outbox_schedule_behind(&event->schedule);
	}
	*result = taken < count ? BROKER_PUBLISH_FULL : broker_publish_batch(destination->broker, messages, count, first, text);
	if (*result == BROKER_PUBLISH_OK)
	{
		first->run = count;
		outbox_schedule_take_run(destination->schedule, &first->schedule, count);
		destination->in_flight_bytes += bytes;
		outbox_flow_sent(&destination->flow);
		return true;
	}
	event = first;
	for (int i = 0; i < taken; i++)
	{
		outbox_claims_release(relay, event->claim, event->schedule.position);
		event->alone = *result == BROKER_PUBLISH_REFUSED;
		event = (OutboxEvent *) outbox_schedule_behind(&event->schedule);
	}
	outbox_schedule_return(destination->schedule, &first->schedule);
	return false;
}

/* Once for each stream. */
static void
warn_of_ttl(OutboxDestination *destination)
{
	if (destination->warned.ttl)
		return;
	destination->warned.ttl = true;
	ereport(WARNING,
			(errcode(ERRCODE_WARNING),
			 errmsg("stream \"%s\" does not allow a time to live for messages", destination->stream),
			 errdetail("Events are published without their header \"%s\", so only the stream's limits remove them.", OUTBOX_TTL_HEADER),
			 errhint("Use nats-server 2.11 or newer, and set \"allow_msg_ttl\" in the stream's configuration. See docs/failures.md, \"No time to live\".")));
}

static bool
holds_unsent(const OutboxDestination *destination)
{
	ScheduleCounts counts;

	outbox_schedule_get_counts(destination->schedule, &counts);
	return counts.held > counts.in_flight;
}

/* Sends ready heads until the window is full or none is left. */
static void
send_to(OutboxRelay *relay, OutboxDestination *destination)
{
	BrokerStatus status;
	BrokerPublishResult result;
	OutboxEvent *event = NULL;
	char		text[BROKER_TEXT_SIZE];
	int			code;
	bool		without_ttl = false;
	sigset_t	saved;

	/* Most rounds have nothing for most destinations, and blocking the signals takes two system calls. */
	if (!holds_unsent(destination))
		return;
	do
	{
		int64		now = outbox_clock_now();
		int64 unread = outbox_pace_unread(relay, destination);

		result = BROKER_PUBLISH_OK;
		outbox_signals_block(&saved);
		broker_get_status(destination->broker, &status);
		while (status.state == BROKER_ONLINE && !status.facts.no_ack && !status.facts.awaits_consumer && may_send(relay, destination, status.in_flight, now))
		{
			int			count;

			event = next_event(relay, destination, &status, unread, now);
			if (event == NULL)
				break;
			without_ttl = without_ttl || (event->message.ttl != NULL && !status.facts.allows_ttl);
			count = run_length(relay, destination, event, &status, now);
			if (count > 1)
			{
				if (send_run(relay, destination, event, count, &result))
				{
					status.in_flight += count;
					status.batches_in_flight++;
				}
				else if (result != BROKER_PUBLISH_REFUSED)
					break;
				result = BROKER_PUBLISH_OK;
			}
			else if ((result = send_one(relay, destination, event, &code, text)) == BROKER_PUBLISH_OK)
				status.in_flight++;
			else
				break;
		}
		broker_flush(destination->broker);
		outbox_signals_restore(&saved);

		if (without_ttl)
			warn_of_ttl(destination);
		if (result == BROKER_PUBLISH_REFUSED)
			outbox_outcome_refused(relay, event, code, text, now);
	} while (result == BROKER_PUBLISH_REFUSED && outbox_outcome_has_room(relay));
}

/* An event that was enqueued after a change of routes must not go the old way, so operators' requests come first. */
void
outbox_publisher_send(OutboxRelay *relay)
{
	relay->send_tried_at = outbox_clock_now();
	if (relay->pauses.all || relay->rerouted || outbox_relay_has_requests(relay))
		return;
	outbox_membership_check(relay);
	for (int i = 0; i < relay->destination_count && (i == 0 || outbox_outcome_has_room(relay)); i++)
		send_to(relay, &relay->destinations[i]);
}

/* Milliseconds that the relay may sleep as far as the broker is concerned; -1: no limit. */
int
outbox_publisher_wait_limit(OutboxRelay *relay)
{
	int			limit = -1;

	for (int i = 0; i < outbox_relay_connections(relay); i++)
	{
		int			within = broker_poll_within(relay->destinations[i].broker);

		if (limit < 0 || (within >= 0 && within < limit))
			limit = within;
	}
	return limit;
}
