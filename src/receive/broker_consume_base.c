/*
 * broker_consume_base.c
 *	  What all files of a receiving connection need: asking for messages, waiting,
 *	  ending the connection, and freeing it.
 */
#include "receive/broker_consume_internal.h"

#include <stdio.h>
#include <stdlib.h>

/* Silence for so long after a request has expired means that the server has forgotten it. */
#define PULL_GRACE_US INT64_C(5000000)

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
	while (consumer->finished != NULL)
	{
		BrokerReceived *next = consumer->finished->next_in_queue;

		broker_consume_free(consumer->finished);
		consumer->finished = next;
	}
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
