/*
 * broker_consume_claim.c
 *	  Waits until the durable consumer is the subscription's to use.
 *
 * A subscription names its database in the consumer's description. A dump and pg_upgrade
 * change that name, so a subscription that has run before adopts a consumer with another
 * name once it has been quiet. So does a sidecar with that of another sidecar of its source.
 * Any other subscription cannot tell an owner that is away from one that is gone, and
 * waits for outbox.take_over_consumer().
 *
 * An idle user has a request waiting. One with a backlog has none, but it receives,
 * acknowledges or reports progress within the ack wait. This file only reads from NATS.
 */
#include "receive/broker_consume_internal.h"

#include <stdio.h>
#include <string.h>

#define QUIET_US INT64_C(1000000)

/* The server can count the request of a closed connection for two more seconds. */
#define STALE_REQUEST_US INT64_C(3000000)

/* outbox.subscription_findings() knows a waiting subscription by these words, and also looks for "by another database". */
#define WAITS "waits for its NATS consumer, "

/* One answer of the server. A consumer that does not exist has zeros. */
typedef struct Usage
{
	bool exists;
	bool is_ours;
	bool is_of_subscription;
	bool is_adoptable; /* without an order to take it over */
	int64_t ack_wait_us;
	int64_t requests;
	int64_t unacknowledged;
	int64_t last_active_ns;
	char user[BROKER_TEXT_SIZE];
} Usage;

/* Returns whether some subscription has written the description. */
static bool
is_described(const jsConsumerInfo *info)
{
	const char *description = info->Config->Description;

	return description != NULL && strncmp(description, BROKER_DESCRIPTION_PREFIX, strlen(BROKER_DESCRIPTION_PREFIX)) == 0;
}

bool
broker_consume_names_us(const BrokerConsumer *consumer, const jsConsumerInfo *info)
{
	const char *description = info->Config->Description;

	return strcmp(description == NULL ? "" : description, consumer->config.description) == 0;
}

bool
broker_consume_names_another(const BrokerConsumer *consumer, const jsConsumerInfo *info)
{
	return is_described(info) && !broker_consume_names_us(consumer, info);
}

/*
 * Returns whether an owner without a position would skip messages that it wants, because a subscription has taken them
 * that it has no record of. The description cannot tell whose that was, because a restored database keeps its name.
 */
bool
broker_consume_inherits(const BrokerConsumer *consumer, const jsConsumerInfo *info)
{
	const BrokerConsumeConfig *config = &consumer->config;

	if (!config->wants_own_past || !is_described(info) || (config->start_new && !config->seen_in_use))
		return false;
	if (config->left_at_delivery >= 0)
		return info->AckFloor.Consumer > (uint64_t) config->left_at_delivery;
	return info->AckFloor.Consumer > 0 || info->Config->OptStartSeq > 0;
}

/* Returns whether a subscription on another sidecar of the owner's source has written the description. */
static bool
names_our_source(const BrokerConsumer *consumer, const jsConsumerInfo *info)
{
	const char *ours = strstr(consumer->config.description, BROKER_DESCRIPTION_SOURCE);
	const char *theirs = is_described(info) ? strstr(info->Config->Description, BROKER_DESCRIPTION_SOURCE) : NULL;

	return ours != NULL && theirs != NULL && strcmp(ours, theirs) == 0;
}

/* A rewind takes the position away, but leaves the record of the stream. */
static bool
has_run_before(const BrokerConsumeConfig *config)
{
	return config->has_position || config->stream_created_ns != 0;
}

/* Returns false if the server gives no answer, or if no subscription could use the consumer. */
static bool
ask_usage(BrokerConsumer *consumer, Usage *usage, char *error)
{
	jsConsumerInfo *info = NULL;
	BrokerSight sight = broker_consume_ask_durable(consumer, &info, error);
	bool is_push;

	*usage = (Usage) {.is_adoptable = true, .ack_wait_us = (int64_t) consumer->config.ack_wait_ms * 1000, .user = "another client"};
	if (sight != BROKER_SIGHT_SEEN)
		return sight == BROKER_SIGHT_ABSENT;
	usage->exists = true;
	usage->is_of_subscription = is_described(info);
	/* Releases before 1.4.0 wrote no description, so a position is their only record. */
	usage->is_ours = broker_consume_names_us(consumer, info) || (has_run_before(&consumer->config) && !usage->is_of_subscription);
	/* A probe that was left behind keeps nobody's position. */
	usage->is_adoptable = usage->is_ours || has_run_before(&consumer->config) || names_our_source(consumer, info) || broker_consume_is_probe(info);
	/* The longer one counts, because a subscription shortens its consumer's ack wait while it recovers messages. */
	if (info->Config->AckWait / 1000 > usage->ack_wait_us)
		usage->ack_wait_us = info->Config->AckWait / 1000;
	usage->requests = info->NumWaiting;
	/* Nobody works on the message of a probe. */
	usage->unacknowledged = broker_consume_is_probe(info) ? 0 : info->NumAckPending;
	usage->last_active_ns = info->Delivered.Last;
	if (usage->is_of_subscription)
		broker_text(usage->user, "another database (%s)", info->Config->Description + strlen(BROKER_DESCRIPTION_PREFIX));
	is_push = info->Config->DeliverSubject != NULL && info->Config->DeliverSubject[0] != '\0';
	jsConsumerInfo_Destroy(info);
	if (is_push)
		broker_text(error, "consumer \"%s\" is push based", consumer->config.durable);
	return !is_push;
}

/* Reads the server's own JSON, because libnats 3.4 does not know "filter_subjects". Returns false without an answer. */
static bool
compare_filter(BrokerConsumer *consumer, bool *is_same, char *error)
{
	BrokerSide side = {.settings = consumer->settings, .nc = consumer->nc, .borrowed = true};
	const BrokerConfig *connection = &consumer->settings->config;
	char name[BROKER_TEXT_SIZE];
	natsMsg *answer;
	natsStatus status;

	snprintf(name, sizeof(name), "%s.%s", connection->stream, consumer->config.durable);
	status = broker_side_ask(&side, "CONSUMER.INFO.", name, "", connection->connect_timeout_ms, &answer);
	if (status != NATS_OK)
		return broker_consume_complain(error, "look up consumer", consumer->config.durable, status, 0);
	*is_same = outbox_consumer_has_filter(broker_payload(answer), (size_t) natsMsg_GetDataLength(answer), consumer->config.filter);
	natsMsg_Destroy(answer);
	return true;
}

/* Tells the owner why the connection waits. */
static void
report(BrokerConsumer *consumer, const Usage *usage)
{
	BrokerConsumeStatus *status = &consumer->status;

	pthread_mutex_lock(&consumer->lock);
	status->seen_in_use = consumer->config.seen_in_use;
	if (!usage->is_adoptable)
		broker_text(status->waits_because, WAITS "which belongs to %s", usage->user);
	else if (status->seen_in_use)
		broker_text(status->waits_because, WAITS "which is in use by %s", usage->user);
	else
		broker_text(status->waits_because, WAITS "which may still be in use by %s", usage->user);
	pthread_mutex_unlock(&consumer->lock);
	broker_wake(consumer->post->wake_fd);
}

/* Returns for how long the consumer must have been quiet. */
static int64_t
quiet_needed_us(const Usage *usage, bool seen_in_use)
{
	return (seen_in_use || usage->unacknowledged > 0) && usage->ack_wait_us > QUIET_US ? usage->ack_wait_us : QUIET_US;
}

/* A consumer that disappears must stay away for as long, because its user may be creating it again. */
static bool
wait_until_quiet(BrokerConsumer *consumer, Usage *usage, char *error)
{
	BrokerConsumeConfig *config = &consumer->config;
	int64_t began_us = broker_now_us();
	int64_t quiet_since_us = began_us;

	while (!consumer->stop && !consumer->dead)
	{
		Usage before = *usage;
		int64_t now_us = broker_now_us();
		bool is_early = now_us - began_us < STALE_REQUEST_US;
		bool has_moved;

		if (!ask_usage(consumer, usage, error))
			return false;
		has_moved = usage->unacknowledged != before.unacknowledged || usage->last_active_ns != before.last_active_ns;
		if ((has_moved && usage->exists) || (usage->requests > 0 && !is_early))
			config->seen_in_use = true;
		if (has_moved || usage->requests > 0 || usage->exists != before.exists || !usage->is_adoptable)
			quiet_since_us = broker_now_us();
		if (now_us - quiet_since_us >= quiet_needed_us(usage, config->seen_in_use))
			return true;
		report(consumer, usage);
		broker_consume_pause(consumer, is_early ? QUIET_US / 4 : QUIET_US);
	}
	broker_text(error, "the connection was closed");
	return false;
}

/*
 * Decides whether an order to take the consumer over must replace it. Only a deletion ends the requests of its former
 * user. An idle one that was made outside with the owner's filter stays, because the NATS user may not be permitted to
 * create another.
 */
static bool
decide_eviction(BrokerConsumer *consumer, const Usage *usage, char *error)
{
	bool has_our_filter = false;

	if (usage->exists && !usage->is_of_subscription && usage->requests == 0 && !compare_filter(consumer, &has_our_filter, error))
		return false;
	consumer->evicts = !has_our_filter;
	return true;
}

/*
 * Returns true once the caller may create, change or replace the durable consumer, and false if the connection ends first.
 * After a wait, what the caller knows of the stream is out of date.
 */
bool
broker_consume_claim(BrokerConsumer *consumer, bool *has_waited, char *error)
{
	const BrokerConsumeConfig *config = &consumer->config;
	Usage usage;

	*has_waited = false;
	if (!ask_usage(consumer, &usage, error))
		return false;
	if (config->takes_over)
		return decide_eviction(consumer, &usage, error);
	*has_waited = !usage.is_ours && (usage.exists || config->seen_in_use);
	return !*has_waited || wait_until_quiet(consumer, &usage, error);
}
