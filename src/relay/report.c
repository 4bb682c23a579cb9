/*
 * report.c
 *	  Shows and logs the state of a relay's connections and streams.
 *
 * The log and stream_status.c tell of each destination. The relay's own status is
 * that of the first destination in trouble, or else that of outbox.stream.
 */
#include "relay/report.h"

#include "pgstat.h"

#include "broker/remedy.h"
#include "runtime/clock.h"
#include "runtime/meter.h"
#include "runtime/relays.h"
#include "runtime/settings.h"
#include "runtime/stream_checks.h"

static OutboxRelayState
relay_state(const OutboxRelay *relay, const OutboxDestination *destination, const BrokerStatus *broker)
{
	if (broker->state != BROKER_ONLINE)
		return OUTBOX_RELAY_CONNECTING;
	if (broker->text[0] != '\0')
		return OUTBOX_RELAY_STREAM_TROUBLE;
	if (destination->flow.open)
		return OUTBOX_RELAY_BROKER_TROUBLE;
	return relay->pauses.all ? OUTBOX_RELAY_PAUSED : OUTBOX_RELAY_ACTIVE;
}

static void
log_change(const OutboxDestination *destination, const BrokerStatus *broker, OutboxRelayState state, int failures)
{
	switch (state)
	{
		case OUTBOX_RELAY_ACTIVE:
			ereport(LOG,
					(errmsg("outbox relay publishes to stream \"%s\" at %s", destination->stream, broker->server)));
			break;
		case OUTBOX_RELAY_STREAM_TROUBLE:
			ereport(LOG,
					(errmsg("outbox relay can't use stream \"%s\": %s", destination->stream, broker->text),
					 errhint("%s", outbox_remedy(OUTBOX_TROUBLE_STREAM, broker->text))));
			break;
		case OUTBOX_RELAY_BROKER_TROUBLE:
			ereport(LOG,
					(errmsg("outbox relay gets no acknowledgements: %s", destination->last_error),
					 errhint("Check JetStream's storage, limits and leader. See docs/failures.md, \"No acknowledgements\".")));
			break;
		case OUTBOX_RELAY_PAUSED:
			ereport(LOG, (errmsg("outbox relay is paused")));
			break;
		default:
			ereport(LOG,
					(errmsg("outbox relay is not connected to NATS: %s", broker->text),
					 failures > 1 ? errdetail("%d attempts have failed since the last message.", failures) : 0,
					 errhint("%s", outbox_remedy(OUTBOX_TROUBLE_CONNECTION, broker->text))));
	}
}

/* A change of state is logged, and within a state other words for it, at doubling intervals. */
static void
log_news(OutboxDestination *destination, const BrokerStatus *broker, OutboxRelayState state)
{
	OutboxReported *reported = &destination->reported;
	int			failures;

	if (state != reported->state)
		outbox_complaint_begin(&reported->complaint);
	if (broker->state == BROKER_OFFLINE && broker->since_us != reported->offline_since)
	{
		reported->offline_since = broker->since_us;
		outbox_complaint_failed(&reported->complaint);
	}
	/* What an attempt to connect finds is known at its end. */
	if (state == OUTBOX_RELAY_CONNECTING && (broker->state == BROKER_CONNECTING || broker->text[0] == '\0'))
		return;
	if (outbox_complaint_is_due(&reported->complaint, broker->text, outbox_clock_now(), &failures))
		log_change(destination, broker, state, failures);
}

/* Another stream, or this one with other settings, is to be warned of anew. */
static bool
is_news_of_stream(OutboxWarned *warned, const BrokerStatus *broker, int64 window_ms, int64 gap)
{
	/* Offline or not permitted to look, nothing is known of it. */
	if (window_ms == 0 && !broker->facts.interest_retention)
		return false;
	if (warned->window == window_ms && warned->gap == gap && warned->discards == broker->facts.interest_retention)
		return false;
	warned->window = window_ms;
	warned->gap = gap;
	warned->discards = broker->facts.interest_retention;
	return true;
}

/* Says what the stream's own settings make of the promises, once for each relay that sees it so. */
static void
warn_of_stream(OutboxDestination *destination, const BrokerStatus *broker)
{
	int64		window_ms = broker->facts.duplicate_window_ns / 1000000;
	/* So much later than its first copy an event may be sent again. */
	int64		gap = (int64) outbox_ack_timeout + outbox_retry_max_delay;

	if (!is_news_of_stream(&destination->warned, broker, window_ms, gap))
		return;
	if (window_ms != 0 && window_ms < gap)
		ereport(WARNING,
				(errcode(ERRCODE_WARNING),
				 errmsg("duplicate window of stream \"%s\" is shorter than the time between an event's repetitions", destination->stream),
				 errdetail("The window is %lld ms; \"outbox.ack_timeout\" and \"outbox.retry_max_delay\" are %lld ms together.",
						   (long long) window_ms, (long long) gap),
				 errhint("Make the window longer or the delay shorter, so that the stream does not store an event twice. See docs/failures.md, \"Duplicate window too short\".")));
	if (broker->facts.interest_retention)
		ereport(WARNING,
				(errcode(ERRCODE_WARNING),
				 errmsg("stream \"%s\" discards events that have no consumer", destination->stream),
				 errdetail("It has interest retention: it acknowledges an event and keeps it only while a consumer wants it."),
				 errhint("Create the consumers first, or make the stream with another retention policy. See docs/failures.md, \"Stream discards\".")));
}

/* For pg_stat_activity. */
static void
tell_activity(const OutboxDestination *destination, const BrokerStatus *broker, OutboxRelayState state)
{
	char		text[BROKER_TEXT_SIZE + 2 * OUTBOX_TEXT_SIZE];

	switch (state)
	{
		case OUTBOX_RELAY_ACTIVE:
			snprintf(text, sizeof(text), "outbox relay: publishes to stream \"%s\" at %s", destination->stream, broker->server);
			break;
		case OUTBOX_RELAY_STREAM_TROUBLE:
			snprintf(text, sizeof(text), "outbox relay: waits for stream \"%s\": %s", destination->stream, broker->text);
			break;
		case OUTBOX_RELAY_BROKER_TROUBLE:
			snprintf(text, sizeof(text), "outbox relay: gets no acknowledgements from %s, sends one probe at a time", broker->server);
			break;
		case OUTBOX_RELAY_PAUSED:
			snprintf(text, sizeof(text), "outbox relay: paused by outbox.pause()");
			break;
		default:
			snprintf(text, sizeof(text), "outbox relay: connects to NATS%s%s", broker->text[0] != '\0' ? ": " : "", broker->text);
	}
	pgstat_report_activity(STATE_IDLE, text);
}

static void
show_state(OutboxRelay *relay, const OutboxDestination *destination, const BrokerStatus *broker, OutboxRelayState state)
{
	OutboxRelayStatus *status = &relay->self->status;

	LWLockAcquire(&relay->database->status_lock, LW_EXCLUSIVE);
	if (status->state != state)
		status->since = GetCurrentTimestamp();
	status->state = state;
	strlcpy(status->server, broker->server, sizeof(status->server));
	strlcpy(status->stream, destination->stream, sizeof(status->stream));
	if (state != OUTBOX_RELAY_ACTIVE && broker->text[0] != '\0')
		strlcpy(status->last_error, broker->text, sizeof(status->last_error));
	else if (state == OUTBOX_RELAY_BROKER_TROUBLE)
		strlcpy(status->last_error, destination->last_error, sizeof(status->last_error));
	LWLockRelease(&relay->database->status_lock);
}

/* Returns the number of the destination's pending events. */
static int64
show_counts(const OutboxDestination *destination, const BrokerStatus *broker)
{
	ScheduleCounts counts;
	int64 pending;

	outbox_schedule_get_counts(destination->schedule, &counts);
	pending = counts.held + counts.deferred + destination->unread;
	pg_atomic_write_u64(&destination->status->pending, pending);
	pg_atomic_write_u64(&destination->status->in_flight, broker->in_flight);
	pg_atomic_write_u64(&destination->status->scheduled, counts.scheduled);
	if (pending == counts.scheduled)
		pg_atomic_write_u64(&destination->status->oldest_pending, 0);
	return pending;
}

/* For outbox.stream_status, lint() and health(). news: the broker's status has changed. */
static void
show_stream(OutboxRelay *relay, const OutboxDestination *destination, const BrokerStatus *broker, bool news)
{
	OutboxStreamStatus *status = destination->status;
	OutboxRelayState state = destination->reported.state;
	int64 pending = show_counts(destination, broker);

	if (state == OUTBOX_RELAY_ACTIVE && pending > 0 && destination->refused_until != 0 && outbox_clock_now() < destination->refused_until)
		state = OUTBOX_RELAY_REFUSED;
	if (!news && state == status->state)
		return;
	LWLockAcquire(&relay->database->status_lock, LW_EXCLUSIVE);
	if (status->state != state)
		status->since = GetCurrentTimestamp();
	status->state = state;
	if (news)
	{
		if (strcmp(status->stream, destination->stream) != 0)
			status->last_error[0] = '\0';
		strlcpy(status->stream, destination->stream, sizeof(status->stream));
		if (broker->text[0] != '\0')
			strlcpy(status->last_error, broker->text, sizeof(status->last_error));
		status->looked_at = broker->facts.seen || broker->hidden ? GetCurrentTimestamp() : 0;
		status->facts = broker->facts;
	}
	LWLockRelease(&relay->database->status_lock);
}

/* Logs what is new of one destination, and acts on it. Returns whether there is anything new to show. */
static bool
follow(OutboxRelay *relay, OutboxDestination *destination, const BrokerStatus *broker)
{
	OutboxReported *reported = &destination->reported;
	OutboxRelayState before = reported->state;
	OutboxRelayState state = relay_state(relay, destination, broker);
	bool		is_new_connection = broker->connects != reported->connects;

	if (is_new_connection)
	{
		outbox_meter_count(&relay->self->counts, OUTBOX_COUNT_CONNECTS, 1);
		outbox_flow_reset(&destination->flow, outbox_max_in_flight);
	}
	log_news(destination, broker, state);
	/* From a server in lame duck mode to another one: no other state was seen in between. */
	if (is_new_connection && state == OUTBOX_RELAY_ACTIVE && state == before)
		log_change(destination, broker, state, 0);
	warn_of_stream(destination, broker);
	if (state == before && broker->state == reported->broker_state && strcmp(broker->text, reported->text) == 0 && !is_new_connection &&
		broker->looks == reported->looks)
		return false;
	reported->state = state;
	reported->broker_state = broker->state;
	reported->connects = broker->connects;
	reported->looks = broker->looks;
	strlcpy(reported->text, broker->text, sizeof(reported->text));
	/* What waited for an answer of the broker need not wait any longer. */
	if (state == OUTBOX_RELAY_ACTIVE && before != state)
		outbox_schedule_retry_now(destination->schedule);
	return true;
}

static bool
is_in_trouble(const OutboxDestination *destination)
{
	return destination->reported.state != OUTBOX_RELAY_ACTIVE && destination->reported.state != OUTBOX_RELAY_PAUSED;
}

/* Once, when the destinations are known. */
void
outbox_report_start(OutboxRelay *relay)
{
	int missing = 0;

	for (int i = 0; i < relay->destination_count; i++)
	{
		OutboxDestination *destination = &relay->destinations[i];

		destination->status = outbox_stream_status_take(relay->database, relay->member.place, destination->stream, i > 0);
		missing += destination->status == NULL;
	}
	if (missing > 0)
		ereport(WARNING,
				(errcode(ERRCODE_CONFIGURATION_LIMIT_EXCEEDED),
				 errmsg("outbox relay has no shared memory to show the state of %d of its streams", missing),
				 errdetail("It still publishes to them, but outbox.health() and outbox.lint() may miss their problems."),
				 errhint("Raise \"outbox.max_databases\" and restart the server. See docs/reference/routes.md.")));
}

/* Tells retention which streams it must wait for. A loss holds it up by itself only once it is recorded. */
static void
show_unchecked(OutboxRelay *relay)
{
	const char *unchecked[lengthof(relay->destinations)] = {0};
	int count = 0;

	for (int i = 0; i < outbox_relay_connections(relay); i++)
	{
		const OutboxDestination *destination = &relay->destinations[i];
		BrokerStatus broker;

		if (destination->mark.loss[0] == '\0' && !destination->mark.absent && !broker_awaits_check(destination->broker))
			continue;
		broker_get_status(destination->broker, &broker);
		/* Retention waits for the first attempt to connect too, but that is no reason for a warning. */
		if (broker.state != BROKER_ONLINE && broker.text[0] == '\0')
		{
			outbox_stream_checks_forget(relay->database, relay->member.place);
			return;
		}
		unchecked[count++] = destination->stream;
	}
	outbox_stream_checks_report(relay->database, relay->member.place, unchecked, count);
}

void
outbox_report(OutboxRelay *relay)
{
	const OutboxDestination *shown = &relay->destinations[0];
	BrokerStatus broker;
	bool		news = false;
	int			in_flight = 0;

	show_unchecked(relay);
	for (int i = 0; i < relay->destination_count; i++)
	{
		OutboxDestination *destination = &relay->destinations[i];
		bool		has_news;

		broker_get_status(destination->broker, &broker);
		in_flight += broker.in_flight;
		has_news = follow(relay, destination, &broker);
		news |= has_news;
		if (destination->status != NULL)
			show_stream(relay, destination, &broker, has_news);
		if (is_in_trouble(destination) && !is_in_trouble(shown))
			shown = destination;
	}
	pg_atomic_write_u64(&relay->self->in_flight, in_flight);
	if (!news)
		return;
	broker_get_status(shown->broker, &broker);
	show_state(relay, shown, &broker, shown->reported.state);
	tell_activity(shown, &broker, shown->reported.state);
}
