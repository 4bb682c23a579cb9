/*
 * broker_consume_base.c
 *	  What all files of a receiving connection need: asking the server, waiting,
 *	  ending the connection, and freeing it.
 */
#include "receive/broker_consume_internal.h"

#include <stdio.h>
#include <stdlib.h>

/* Silence for so long after a request has expired means that the server has forgotten it. */
#define PULL_GRACE_US INT64_C(5000000)

/* A replica may answer for a consumer that was just created, so the question is repeated. */
#define INFO_TRIES 10
#define INFO_PAUSE_US 100000

void
broker_consume_free(BrokerReceived *message)
{
	free(message->reply);
	free(message);
}

static void
free_list(BrokerReceived *message)
{
	while (message != NULL)
	{
		BrokerReceived *next = message->next;

		broker_consume_free(message);
		message = next;
	}
}

void
broker_consume_release(BrokerConsumer *consumer)
{
	if (atomic_fetch_sub(&consumer->holders, 1) > 1)
		return;
	free_list(consumer->unfinished);
	free_list(consumer->finished);
	free((char *) consumer->config.durable);
	free((char *) consumer->config.filter);
	pthread_cond_destroy(&consumer->work);
	pthread_mutex_destroy(&consumer->lock);
	if (consumer->settings != NULL)
		broker_settings_release(consumer->settings);
	if (consumer->post != NULL)
		broker_post_release(consumer->post);
	free(consumer);
}

/* Any thread. The first reason is the one that counts. */
void
broker_consume_end(BrokerConsumer *consumer, const char *reason)
{
	pthread_mutex_lock(&consumer->lock);
	if (!consumer->dead && !consumer->stop)
		broker_text(consumer->status.text, "%s", reason);
	consumer->dead = true;
	pthread_cond_signal(&consumer->work);
	pthread_mutex_unlock(&consumer->lock);
}

/* Asks for up to so many messages. A request for one message has no limit of bytes, so that the largest one can come. */
void
broker_consume_pull(BrokerConsumer *consumer, int batch, int wait_ms)
{
	char		subject[BROKER_API_SUBJECT_SIZE];
	char		request[128];
	int64_t		wait_ns = (int64_t) wait_ms * 1000000;
	natsStatus	status;

	snprintf(subject, sizeof(subject), "%s.CONSUMER.MSG.NEXT.%s.%s", consumer->settings->api, consumer->settings->config.stream, consumer->config.durable);
	pthread_mutex_lock(&consumer->lock);
	if (batch > consumer->max_batch)
		batch = consumer->max_batch;
	consumer->pull_left = consumer->next_is_large ? 1 : batch;
	consumer->pull_bytes_left = consumer->pull_left == 1 ? 0 : consumer->max_bytes;
	if (wait_ns > consumer->max_wait_ns)
		wait_ns = consumer->max_wait_ns;
	consumer->pull_until_us = broker_now_us() + wait_ns / 1000 + PULL_GRACE_US;
	consumer->next_is_large = false;
	consumer->exhausted = false;
	snprintf(request, sizeof(request), "{\"batch\":%d,\"max_bytes\":%lld,\"expires\":%lld}", consumer->pull_left,
			 (long long) consumer->pull_bytes_left, (long long) wait_ns);
	pthread_mutex_unlock(&consumer->lock);
	status = natsConnection_PublishRequestString(consumer->nc, subject, consumer->inbox, request);
	if (status != NATS_OK)
		broker_consume_end(consumer, broker_nats_error(status));
}

/* The caller holds the lock. */
void
broker_consume_wait(BrokerConsumer *consumer, int64_t until_us)
{
	struct timespec until = {.tv_sec = until_us / 1000000, .tv_nsec = (until_us % 1000000) * 1000};

	pthread_cond_timedwait(&consumer->work, &consumer->lock, &until);
}

/* Returns early if the connection ends. */
void
broker_consume_pause(BrokerConsumer *consumer, int64_t us)
{
	int64_t until_us = broker_now_us() + us;

	pthread_mutex_lock(&consumer->lock);
	while (!consumer->stop && !consumer->dead && broker_now_us() < until_us)
		broker_consume_wait(consumer, until_us);
	pthread_mutex_unlock(&consumer->lock);
}

/* Brings consumer->stream up to date. The question takes the way of the messages, so it also notices a silent server. */
BrokerSight
broker_consume_ask_stream(BrokerConsumer *consumer, const char *request, char *error)
{
	BrokerSide side = {.settings = consumer->settings, .nc = consumer->nc, .borrowed = true};

	return broker_stream_ask(&side, request, &consumer->stream, error);
}

/*
 * Hands out only the answer of the durable consumer's leader, which the caller destroys. A replica that is starting
 * answers too, with an old or an empty state, and names no leader.
 */
BrokerSight
broker_consume_ask_durable(BrokerConsumer *consumer, jsConsumerInfo **info, char *error)
{
	const char *durable = consumer->config.durable;

	for (int i = 0; i < INFO_TRIES; i++)
	{
		jsErrCode code = 0;
		natsStatus status = js_GetConsumerInfo(info, consumer->js, consumer->settings->config.stream, durable, &consumer->bounds, &code);

		if (status != NATS_OK)
		{
			(void) broker_consume_complain(error, "look up consumer", durable, status, code);
			return status == NATS_NOT_FOUND || code == JSConsumerNotFoundErr ? BROKER_SIGHT_ABSENT : BROKER_SIGHT_NONE;
		}
		if (consumer->stream.facts.replicas <= 1 || ((*info)->Cluster != NULL && (*info)->Cluster->Leader != NULL))
			return BROKER_SIGHT_SEEN;
		jsConsumerInfo_Destroy(*info);
		broker_consume_pause(consumer, INFO_PAUSE_US);
	}
	broker_text(error, "could not look up consumer \"%s\": its leader does not answer", durable);
	return BROKER_SIGHT_NONE;
}

/* Whether the stream's own counts allow that all messages after one sequence, up to another, are gone. */
bool
broker_consume_may_be_gone(const BrokerConsumer *consumer, uint64_t after, uint64_t last)
{
	const BrokerStream *stream = &consumer->stream;
	uint64_t beginning = stream->extent.first_sequence;
	uint64_t first = after < beginning ? beginning : after + 1;

	return stream->facts.messages == 0 || last < first || last + 1 - first <= stream->extent.last_sequence + 1 - beginning - stream->facts.messages;
}

/*
 * A consumer has delivered no message with this filter after one sequence, up to another. Returns whether the stream's
 * leader has none either. For a user who cannot ask, the consumer's word counts. A denial costs a timeout, so it is remembered.
 */
bool
broker_consume_leader_has_none(BrokerConsumer *consumer, const char *filter, uint64_t after, uint64_t last, char *error)
{
	BrokerSide side = {.settings = consumer->settings, .nc = consumer->nc, .borrowed = true};
	BrokerSight sight;
	uint64_t next;

	if (consumer->stream.facts.replicas <= 1 || after >= last || consumer->cannot_get_messages)
		return true;
	consumer->was_denied = false;
	consumer->may_be_denied = true;
	sight = broker_stream_ask_next(&side, filter, after, &next, error);
	consumer->may_be_denied = false;
	consumer->cannot_get_messages = consumer->was_denied || sight == BROKER_SIGHT_NO_API;
	return sight == BROKER_SIGHT_ABSENT || (sight == BROKER_SIGHT_SEEN && next > last) || consumer->cannot_get_messages;
}

/* A consumer that does not exist counts as deleted. */
bool
broker_consume_delete(BrokerConsumer *consumer, const char *durable, char *error)
{
	jsErrCode	code = 0;
	natsStatus	status = js_DeleteConsumer(consumer->js, consumer->settings->config.stream, durable, &consumer->bounds, &code);

	return status == NATS_OK || code == JSConsumerNotFoundErr || broker_consume_complain(error, "remake consumer", durable, status, code);
}

bool
broker_consume_complain(char *error, const char *action, const char *what, natsStatus status, jsErrCode code)
{
	if (code != 0)
		broker_text(error, "could not %s \"%s\": %s (%d)", action, what, broker_nats_error(status), (int) code);
	else if (status == NATS_NO_RESPONDERS)
		broker_text(error, "could not %s \"%s\": JetStream is not available", action, what);
	else
		broker_text(error, "could not %s \"%s\": %s", action, what, broker_nats_error(status));
	return false;
}
