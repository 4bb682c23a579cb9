/*
 * broker.c
 *	  The broker's public functions. Everything in struct Broker belongs to the
 *	  main thread and needs no lock; what other threads leave is picked up in
 *	  broker_poll().
 */
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "publish/broker_publish_internal.h"
#include "wire/subject.h"

/* A look at the stream is fresh for this long. */
#define FRESH_US INT64_C(100000)

/* For ten seconds after its start, a replica may answer in place of a leader that is at work. */
#define REPLICA_START_US (15 * INT64_C(1000000))

uint32_t
broker_library_version(void)
{
	return nats_GetVersionNumber();
}

uint32_t
broker_library_known_up_to(void)
{
	return BROKER_LIBRARY_KNOWN_UP_TO;
}

Broker *
broker_create(void)
{
	Broker	   *broker = calloc(1, sizeof(Broker));
	struct epoll_event event = {.events = EPOLLIN};

	if (broker == NULL)
		return NULL;
	broker->state = BROKER_OFFLINE;
	broker->since_us = broker_wall_us();
	broker->random = (uint64_t) broker->since_us ^ (uint64_t) getpid() << 40;
	broker->reconnect.next_at_us = BROKER_NEVER;
	broker->recheck.next_at_us = BROKER_NEVER;
	broker->glance_at_us = BROKER_NEVER;

	broker->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
	broker->post = broker_post_create();
	if (broker_flight_create(&broker->flight) && broker->epoll_fd >= 0 && broker->post != NULL &&
		epoll_ctl(broker->epoll_fd, EPOLL_CTL_ADD, broker->post->wake_fd, &event) == 0 &&
		nats_Open(-1) == NATS_OK)
		return broker;

	if (broker->epoll_fd >= 0)
		close(broker->epoll_fd);
	if (broker->post != NULL)
		broker_post_release(broker->post);
	broker_flight_free(&broker->flight);
	free(broker);
	return NULL;
}

bool
broker_configure(Broker *broker, const BrokerConfig *config)
{
	BrokerSettings *settings;

	if (broker->settings != NULL && broker_settings_equal(broker->settings, config))
	{
		if (broker->state == BROKER_OFFLINE)
			broker_life_start(broker, true);
		else if (broker->state == BROKER_CONNECTING)
			broker->glance_at_us = broker_now_us(); /* The attempt may have looked already. */
		else
			broker_watch_glance_soon(broker);
		return true;
	}
	settings = broker_settings_create(config);
	if (settings == NULL)
		return false;
	broker_life_abandon(broker);
	broker_life_drop(broker, "the configuration changed");
	broker_settings_release(broker->settings);
	broker->settings = settings;
	broker->mark = config->mark;
	broker->stream = (BrokerStream) {0};
	broker->suspect_line = 0;
	broker->begin_with = -1;
	broker->reconnect.pause_us = 0;
	broker->recheck.pause_us = 0;
	broker_life_start(broker, true);
	return true;
}

int
broker_fd(const Broker *broker)
{
	return broker->epoll_fd;
}

/* Moves bytes and empties the eventfd. */
static void
run_events(Broker *broker)
{
	struct epoll_event events[4];
	int			count = epoll_wait(broker->epoll_fd, events, 4, 0);
	uint64_t	wakes;

	for (int i = 0; i < count; i++)
	{
		if (events[i].data.ptr == NULL)
		{
			ssize_t		got = read(broker->post->wake_fd, &wakes, sizeof(wakes));

			(void) got;
		}
		else if (events[i].data.ptr == broker->link)
			broker_link_process(broker->link, events[i].events);
	}
	/* A PING or PONG may wait for its way out without any event. */
	if (broker->link != NULL && atomic_load(&broker->link->write_wanted))
		broker_link_flush(broker->link);
}

int
broker_poll(Broker *broker, BrokerOutcome *outcomes, int max)
{
	int64_t		now_us;
	int			count = 0;

	run_events(broker);
	now_us = broker_now_us();
	broker_life_collect(broker, now_us);

	/* Answers first: what has arrived by now is neither lost nor late. */
	count += broker_outcome_report_replies(broker, outcomes, max);
	if (count < max)
	{
		broker_life_run(broker, now_us);
		count += broker_outcome_report(broker, now_us, outcomes + count, max - count);
	}
	if (count == max)
		broker_wake(broker->post->wake_fd);
	return count;
}

int
broker_poll_within(const Broker *broker)
{
	int64_t		at_us = BROKER_NEVER;
	int64_t		wait_us;

	if (broker->settings == NULL)
		return -1;
	if (broker_flight_any_ended(&broker->flight))
		return 0;
	if (broker->attempt != NULL)
		at_us = atomic_load(&broker->attempt->limit_us);
	else
		at_us = earlier(broker->reconnect.next_at_us, earlier(broker->recheck.next_at_us, broker->glance_at_us));
	if (broker->link != NULL)
	{
		int64_t		timeout_us = (int64_t) broker->settings->config.ack_timeout_ms * 1000;
		int64_t		writing_since_us = atomic_load(&broker->link->writing_since_us);
		int64_t		asked_us = atomic_load(&broker->link->asked_us);

		at_us = earlier(at_us, atomic_load(&broker->link->last_read_us) + BROKER_STALE_US);
		if (asked_us != 0)
			at_us = earlier(at_us, asked_us + BROKER_PONG_US);
		if (writing_since_us != 0)
			at_us = earlier(at_us, writing_since_us + timeout_us);
		at_us = earlier(at_us, broker_outcome_timeout_us(broker));
	}
	if (at_us == BROKER_NEVER)
		return -1;
	wait_us = at_us - broker_now_us();
	return wait_us <= 0 ? 0 : (int) earlier(wait_us / 1000 + 1, INT32_MAX);
}

/*
 * A stream that has appeared since the last look would store Nats-Expected-Stream, for which its mirrors refuse
 * a message, and would get no time to live. So while nothing is known of it, messages go out only just after a look.
 * If a pause kept that look from creating the stream, they wait for the one that does.
 */
static bool
needs_look(const Broker *broker)
{
	const BrokerStream *stream = &broker->stream;

	if (stream->facts.seen || stream->acks_unseen || broker->sight == BROKER_SIGHT_NO_API)
		return false;
	if (broker->is_put_off || (stream->leaderless && broker_now_us() - broker->online_since_us < REPLICA_START_US))
		return true;
	return stream->subjects.length == 0 && broker_now_us() - broker->looked_us > FRESH_US;
}

/* Whether so many messages would be taken now. */
static BrokerPublishResult
find_room(Broker *broker, int count)
{
	if (broker->link == NULL)
		return BROKER_PUBLISH_OFFLINE;
	/* The last answers from a server that we leave are awaited. */
	if (broker->successor != NULL)
		return BROKER_PUBLISH_FULL;
	/* Such a stream would store a copy of each sending, and none would ever count. */
	if (broker->stream.facts.no_ack)
		return BROKER_PUBLISH_FULL;
	/* A full look may be creating the stream again, without its consumers. */
	if (broker->stream.facts.awaits_consumer || (broker->stream.facts.interest_retention && broker->attempt != NULL && !broker->attempt->errand.glance))
		return BROKER_PUBLISH_FULL;
	if (needs_look(broker))
	{
		broker_watch_glance_soon(broker);
		return BROKER_PUBLISH_FULL;
	}
	if (broker->flight.count + count > broker->settings->config.max_in_flight ||
		broker->flight.count + count > BROKER_MAX_SLOTS)
		return BROKER_PUBLISH_FULL;
	return BROKER_PUBLISH_OK;
}

BrokerPublishResult
broker_publish(Broker *broker, const BrokerMessage *message, void *cookie,
			   int *error_code, char *error_text)
{
	int64_t		now_us = broker_now_us();
	BrokerPublishResult result = find_room(broker, 1);
	int			slot;

	if (result != BROKER_PUBLISH_OK)
		return result;

	slot = broker_flight_take(&broker->flight);
	result = broker_message_publish(broker->link, &broker->trash, message, (uint32_t) slot,
									broker->flight.slots[slot].generation, error_text);
	broker->flight.slots[slot].size = broker->link->last_size;
	broker->flight.slots[slot].wire_size = broker->link->last_wire_size;
	if (result == BROKER_PUBLISH_REFUSED && broker_watch_doubts_line(broker))
		result = BROKER_PUBLISH_FULL;
	if (result == BROKER_PUBLISH_OK)
		broker_flight_begin(&broker->flight, slot, 1, cookie, now_us, broker_message_subject(broker->link, message));
	else
		broker_flight_give_back(&broker->flight, slot);
	if (result == BROKER_PUBLISH_REFUSED)
		*error_code = 0;
	return result;
}

BrokerPublishResult
broker_publish_batch(Broker *broker, const BrokerMessage *const *messages, int count, void *cookie, char *error_text)
{
	int64_t		now_us = broker_now_us();
	BrokerPublishResult result = find_room(broker, count);
	int			slot;

	if (result != BROKER_PUBLISH_OK)
		return result;
	slot = broker_flight_take(&broker->flight);
	result = broker_message_publish_batch(broker->link, &broker->trash, messages, count, (uint32_t) slot,
										  broker->flight.slots[slot].generation, error_text);
	broker->flight.slots[slot].size = broker->link->last_size;
	broker->flight.slots[slot].wire_size = broker->link->last_wire_size;
	if (result == BROKER_PUBLISH_OK)
		broker_flight_begin(&broker->flight, slot, count, cookie, now_us, broker_message_subject(broker->link, messages[count - 1]));
	else
		broker_flight_give_back(&broker->flight, slot);
	return result;
}

void
broker_announce(Broker *broker, const char *subject, const void *data, int len)
{
	BrokerMessage message = {.subject = subject, .data = data, .data_len = len};

	if (broker->link != NULL)
		broker_message_announce(broker->link, &broker->trash, &message);
}

void
broker_flush(Broker *broker)
{
	if (broker->link != NULL)
		broker_link_flush(broker->link);
}

bool
broker_is_stray(const Broker *broker, const char *subject)
{
	if (broker->stream.subjects.length == 0)
		return !outbox_pause_matches(broker->settings->config.stream_subjects, subject);
	return !outbox_subject_list_covers(&broker->stream.subjects, subject);
}

void
broker_get_status(const Broker *broker, BrokerStatus *status)
{
	memset(status, 0, sizeof(*status));
	status->state = broker->state;
	status->since_us = broker->since_us;
	status->connects = broker->connects;
	status->max_payload = broker->link != NULL ? atomic_load(&broker->link->max_payload) : broker->max_payload;
	status->looks = broker->looks;
	status->in_flight = broker->flight.count;
	status->batches_in_flight = broker->flight.batches;
	if (broker->state == BROKER_ONLINE && broker->link != NULL)
	{
		memcpy(status->server, broker->link->server, BROKER_TEXT_SIZE);
		memcpy(status->text, broker->stream_text, BROKER_TEXT_SIZE);
		status->hidden = broker->stream.hidden;
		status->facts = broker->stream.facts;
		/* A republished message keeps the headers of its batch, and the stream that gets it would refuse it for them. */
		status->takes_batches = status->facts.allows_atomic && !status->facts.republishes;
		status->takes_schedules = broker->stream.takes_schedules;
	}
	else
		memcpy(status->text, broker->offline_text, BROKER_TEXT_SIZE);
}

bool
broker_destroy(Broker *broker, int grace_ms)
{
	BrokerPost *post = broker->post;
	bool		alone;

	broker_life_abandon(broker);
	broker_life_drop(broker, "the broker is being closed");
	alone = broker_post_wait(post, grace_ms);
	close(broker->epoll_fd);
	broker_settings_release(broker->settings);
	free(broker->replies);
	broker_flight_free(&broker->flight);
	free(broker);
	broker_post_release(post);
	return alone;
}
