/*
 * broker_life.c
 *	  When the broker connects, and to whom; main thread only. The state of the
 *	  connection:
 *
 *		OFFLINE --(reconnect)--> CONNECTING --(attempt done)--> ONLINE
 *		   ^                          |                            |
 *		   +------(attempt failed)----+------(connection ended)----+
 *
 * While ONLINE at a server that is about to leave, an attempt looks for another
 * one; its connection takes over between messages.
 */
#include "publish/broker_publish_internal.h"

/* Attempts that hang in a place without a bound are given up, but not without end. */
#define MAX_HUNG_ATTEMPTS 4

/* The back-off stops here while the stream waits for the end of a pause or for a consumer, so that publishing soon follows. */
#define PAUSED_RECHECK_US INT64_C(1000000)

static void
set_state(Broker *broker, BrokerState state)
{
	if (broker->state == state)
		return;
	broker->state = state;
	broker->since_us = broker_wall_us();
}

static uint64_t
next_random(Broker *broker)
{
	broker->random ^= broker->random << 13;
	broker->random ^= broker->random >> 7;
	broker->random ^= broker->random << 17;
	return broker->random;
}

/* Plans the next try after a failed one. Half of the pause is jitter. */
static void
back_off(Broker *broker, BrokerBackOff *back_off)
{
	const BrokerConfig *config = &broker->settings->config;
	int64_t		base_us = (int64_t) config->reconnect_base_ms * 1000;
	int64_t		max_us = (int64_t) config->reconnect_max_ms * 1000;
	int64_t		pause_us;

	back_off->pause_us = back_off->pause_us == 0 ? base_us : 2 * back_off->pause_us;
	back_off->pause_us = earlier(back_off->pause_us, max_us);
	pause_us = back_off->pause_us / 2;
	pause_us += (int64_t) (next_random(broker) % (uint64_t) (pause_us + 1));
	back_off->next_at_us = broker_now_us() + pause_us;
}

static void
go_offline(Broker *broker, const char *text)
{
	broker_text(broker->offline_text, "%s", text);
	broker->glance_at_us = BROKER_NEVER;
	set_state(broker, BROKER_OFFLINE);
}

/*
 * Where to begin in the list of servers: a look at the stream happens where we
 * are; a server that leaves, or where the last attempt has got stuck, comes last;
 * else chance spreads the load.
 */
static unsigned int
first_server(Broker *broker, bool connect)
{
	if (broker->link != NULL)
		return (unsigned int) broker->link->server_index + (connect ? 1 : 0);
	if (broker->begin_with >= 0)
		return (unsigned int) broker->begin_with;
	return (unsigned int) next_random(broker) >> 1;
}

/* An attempt is over, without a result for us. */
static void
attempt_failed(Broker *broker, bool connect, const char *text)
{
	if (connect && broker->link == NULL)
		go_offline(broker, text);
	back_off(broker, connect ? &broker->reconnect : &broker->recheck);
}

/* Starts connecting, or (connect false) only a look at the stream. */
void
broker_life_start(Broker *broker, bool connect)
{
	const BrokerConfig *config = &broker->settings->config;
	const BrokerMark *mark = broker->mark;
	BrokerBackOff *schedule = connect ? &broker->reconnect : &broker->recheck;
	BrokerErrand errand = {
		.glance = !connect && broker_now_us() < broker->recheck.next_at_us,
		.suspect_line = broker->suspect_line,
		.named = broker_mark_claim(broker, connect),
		.paused = config->stream_create && config->paused != NULL && *config->paused,
		.known = broker->stream,
	};

	if (mark != NULL)
		errand.known.reached = mark->sequence > mark->witness.sequence ? mark->sequence : mark->witness.sequence;
	if (errand.paused || broker->stream.facts.awaits_consumer)
		broker->recheck.pause_us = earlier(broker->recheck.pause_us, PAUSED_RECHECK_US / 2);
	if (!errand.glance)
		schedule->next_at_us = BROKER_NEVER;
	broker->glance_at_us = BROKER_NEVER;
	broker->acked_bytes = 0;
	broker->attempt = NULL;
	/* An attempt and its link each hold their settings, so those that hang never keep other settings from being tried. */
	if (atomic_load(&broker->settings->holders) <= 2 * MAX_HUNG_ATTEMPTS)
		broker->attempt = broker_attempt_start(broker->post, broker->settings, connect,
											   first_server(broker, connect), &errand);
	if (broker->attempt == NULL)
		attempt_failed(broker, connect, "could not start a thread to connect");
	else if (connect && broker->link == NULL)
		set_state(broker, BROKER_CONNECTING);
}

BrokerLook
broker_look(Broker *broker, uint64_t *ticket, OutboxStreamExtent *extent)
{
	if (broker->stream.hidden)
		return BROKER_LOOK_HIDDEN;
	if (broker->link == NULL || broker->attempt != NULL)
		return BROKER_LOOK_PENDING;
	if (*ticket == 0)
	{
		*ticket = broker->looks + 1;
		broker->recheck.next_at_us = 0;
		broker_life_start(broker, false);
		return BROKER_LOOK_PENDING;
	}
	if (broker->looks < *ticket || (broker->sight == BROKER_SIGHT_NONE && broker->stream.facts.seen))
	{
		*ticket = 0;
		return BROKER_LOOK_FAILED;
	}
	*extent = broker->sight == BROKER_SIGHT_SEEN ? broker->stream.extent : (OutboxStreamExtent) {0};
	return broker->sight == BROKER_SIGHT_SEEN || broker->sight == BROKER_SIGHT_ABSENT ? BROKER_LOOK_DONE : BROKER_LOOK_HIDDEN;
}

bool
broker_widen(Broker *broker, const char *subjects, uint64_t *ticket)
{
	OutboxStreamExtent extent;

	broker->stream.wider = *ticket == 0 ? subjects : NULL;
	return broker_look(broker, ticket, &extent) != BROKER_LOOK_PENDING;
}

/* Forgets the attempt under way and the connection that was to follow. */
void
broker_life_abandon(Broker *broker)
{
	if (broker->attempt != NULL)
		broker_attempt_abandon(broker->attempt);
	broker->attempt = NULL;
	if (broker->successor != NULL)
		broker_attempt_free(broker->successor);
	broker->successor = NULL;
}

/* All that waits for an answer will get none, and the replies that are left are nobody's. */
static void
lose_waiting(Broker *broker, const char *reason)
{
	for (int i = broker->replies_at; i < broker->reply_count; i++)
		broker_reply_free(&broker->replies[i]);
	broker->reply_count = 0;
	broker->replies_at = 0;
	broker_flight_lose(&broker->flight);
	broker_text(broker->lost_text, "connection lost before an acknowledgement: %s", reason);
}

/* Ends the connection and leaves the state to the caller. */
void
broker_life_drop(Broker *broker, const char *reason)
{
	if (broker->link == NULL)
		return;
	broker->max_payload = atomic_load(&broker->link->max_payload);
	/* A connection that held for a while, or worked, starts the back-off anew. */
	if (broker_now_us() - broker->online_since_us >
		(int64_t) broker->settings->config.reconnect_max_ms * 1000)
		broker->reconnect.pause_us = 0;
	/* A line that is too long ends a connection, and the server's words for that may be lost. */
	if (broker->flight.waiting.head >= 0 && broker->link->longest_line > BROKER_SAFE_LINE)
		broker->suspect_line = broker->link->longest_line;
	lose_waiting(broker, reason);
	broker_trash_empty(&broker->trash);
	broker_link_drop(broker->link);
	broker->link = NULL;
	broker->stream_text[0] = '\0';
	broker->stream.account_denied = false;
	broker->line_measured_us = 0;
	broker->glance_at_us = BROKER_NEVER;
	broker->recheck.next_at_us = BROKER_NEVER;
	broker->reconnect.next_at_us = BROKER_NEVER;
	/* A look at the stream must not hold up the next connection. */
	if (broker->successor == NULL)
		broker_life_abandon(broker);
}

static void
go_online(Broker *broker, BrokerLink *link)
{
	if (!broker_link_adopt(link, broker->epoll_fd))
	{
		broker_link_drop(link);
		go_offline(broker, "could not watch the connection");
		back_off(broker, &broker->reconnect);
		return;
	}
	broker->link = link;
	broker->online_since_us = broker_now_us();
	broker->connects++;
	broker->begin_with = -1;
	set_state(broker, BROKER_ONLINE);
}

/* What an attempt has found out about the stream; one that didn't reach the server, or hangs (NULL), says nothing. */
static void
note_stream(Broker *broker, const BrokerAttempt *attempt)
{
	bool		seems_gone = broker_watch_note(broker, attempt);
	OutboxStreamFacts *facts = &broker->stream.facts;

	broker_mark_look(broker, attempt != NULL && attempt->error[0] == '\0' ? attempt : NULL);
	facts->awaits_consumer = facts->interest_retention && broker->stream.extent.consumers == 0 && broker->mark != NULL &&
		(broker->mark->alarmed || broker->mark->in_doubt);
	if (facts->awaits_consumer)
		broker_text(broker->stream_text, "stream \"%s\" has lost its consumers and would drop events, so they wait", broker->settings->config.stream);
	if (broker->stream_text[0] == '\0' && seems_gone)
		broker_life_suspect_stream(broker);
	else if (broker->stream_text[0] != '\0' && broker->recheck.next_at_us == BROKER_NEVER)
		back_off(broker, &broker->recheck);
}

/* Exchanges the connection to a leaving server for the one that is ready. */
static void
follow_successor(Broker *broker)
{
	BrokerAttempt *attempt = broker->successor;

	broker_life_drop(broker, "the server is shutting down");
	broker->successor = NULL;
	go_online(broker, attempt->link);
	attempt->link = NULL;
	if (broker->state == BROKER_ONLINE)
		note_stream(broker, attempt);
	broker_attempt_free(attempt);
}

/* Looks whether the attempt under way has ended, well or badly or not at all. */
void
broker_life_collect(Broker *broker, int64_t now_us)
{
	BrokerAttempt *attempt = broker->attempt;

	if (attempt == NULL)
		return;
	if (!atomic_load(&attempt->done))
	{
		if (now_us < atomic_load(&attempt->limit_us))
			return;
		broker->begin_with = atomic_load(&attempt->server_index) + 1;
		attempt_failed(broker, attempt->connect, "the attempt to connect hangs, another one will be made");
		broker_life_abandon(broker);
		if (broker->link != NULL)
			note_stream(broker, NULL);
		return;
	}

	broker->attempt = NULL;
	if (attempt->link != NULL && broker->link != NULL)
	{
		broker->successor = attempt;
		return;
	}
	if (attempt->link != NULL)
	{
		go_online(broker, attempt->link);
		attempt->link = NULL;
	}
	else if (attempt->connect)
		attempt_failed(broker, attempt->connect, attempt->error);
	if (broker->state == BROKER_ONLINE)
		note_stream(broker, attempt);
	broker_attempt_free(attempt);
}

/* Plans a look at the stream: at once for the first suspicion, else by back-off. */
void
broker_life_suspect_stream(Broker *broker)
{
	bool		first = broker->recheck.pause_us == 0;

	if ((broker->attempt != NULL && !broker->attempt->errand.glance) || broker->recheck.next_at_us != BROKER_NEVER)
		return;
	back_off(broker, &broker->recheck);
	if (first)
		broker->recheck.next_at_us = broker_now_us();
}

/* Why the connection can't go on; NULL: it can. */
static const char *
trouble_with_link(Broker *broker, int64_t now_us)
{
	BrokerLink *link = broker->link;

	if (atomic_load(&link->dead))
		return link->reason;
	/* Its complaint doesn't change any more. */
	if (atomic_load(&link->mute))
		return link->complaint;
	if (broker_link_stuck(link, now_us, (int64_t) broker->settings->config.ack_timeout_ms * 1000))
		return "the server does not respond";
	return NULL;
}

/* Deals with a connection that has ended or is about to. */
static void
check_link(Broker *broker, int64_t now_us)
{
	const char *trouble = trouble_with_link(broker, now_us);

	if (broker->successor != NULL && (trouble != NULL || broker->flight.waiting.head < 0))
		follow_successor(broker);
	else if (trouble != NULL)
	{
		go_offline(broker, trouble);
		broker_life_drop(broker, broker->offline_text);
		back_off(broker, &broker->reconnect);
	}
	else if (atomic_load(&broker->link->leaving) && broker->reconnect.next_at_us == BROKER_NEVER &&
			 broker->attempt == NULL && broker->successor == NULL)
		back_off(broker, &broker->reconnect);
}

/* Runs what is due: a dead or stuck connection, a retry, a look at the stream. */
void
broker_life_run(Broker *broker, int64_t now_us)
{
	if (broker->link != NULL)
		check_link(broker, now_us);
	if (broker->attempt != NULL)
		return;
	if (now_us >= broker->reconnect.next_at_us)
		broker_life_start(broker, true);
	else if (broker->link != NULL && now_us >= earlier(broker->recheck.next_at_us, broker->glance_at_us))
		broker_life_start(broker, false);
}
