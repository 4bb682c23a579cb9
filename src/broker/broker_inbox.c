/*
 * broker_inbox.c
 *	  A subscription whose messages a thread takes one by one, with their headers untouched.
 *
 * The library's synchronous subscription won't do. It parses the headers of every
 * message without a payload, which is slow and spoils them, and it takes a stored
 * message with the header "Status: 503" for the server's "no responders".
 */
#include <stdlib.h>
#include <time.h>

#include "broker/broker_internal.h"

/* A waiting thread checks so often whether the connection has ended. */
#define LOOK_US 50000

/* The taker and the subscription each hold it. */
struct BrokerInbox
{
	atomic_int holders;
	natsConnection *nc;
	natsSubscription *sub;
	char subject[BROKER_REPLY_SUBJECT_SIZE];
	int capacity;

	pthread_mutex_t lock;
	pthread_cond_t arrived;
	/* guarded by lock */
	int first;
	int count;
	natsMsg *messages[];
};

static void
release(void *closure)
{
	BrokerInbox *inbox = closure;

	if (atomic_fetch_sub(&inbox->holders, 1) > 1)
		return;
	for (int i = 0; i < inbox->count; i++)
		natsMsg_Destroy(inbox->messages[(inbox->first + i) % inbox->capacity]);
	pthread_cond_destroy(&inbox->arrived);
	pthread_mutex_destroy(&inbox->lock);
	free(inbox);
}

/* A message that finds no room is dropped, so the taker must be able to notice gaps. */
static void
receive(natsConnection *nc, natsSubscription *sub, natsMsg *msg, void *closure)
{
	BrokerInbox *inbox = closure;
	bool fits;

	(void) nc;
	(void) sub;
	pthread_mutex_lock(&inbox->lock);
	fits = inbox->count < inbox->capacity;
	if (fits)
		inbox->messages[(inbox->first + inbox->count++) % inbox->capacity] = msg;
	pthread_mutex_unlock(&inbox->lock);
	pthread_cond_signal(&inbox->arrived);
	if (!fits)
		natsMsg_Destroy(msg);
}

static natsStatus
subscribe(BrokerInbox *inbox, const char *prefix)
{
	natsStatus status = broker_name_inbox(prefix, "", inbox->subject);

	if (status != NATS_OK)
		return status;
	atomic_store(&inbox->holders, 2);
	status = natsConnection_Subscribe(&inbox->sub, inbox->nc, inbox->subject, receive, inbox);
	if (status == NATS_OK)
		status = natsSubscription_SetOnCompleteCB(inbox->sub, release, inbox);
	if (status != NATS_OK)
		atomic_store(&inbox->holders, 1);
	return status;
}

/* Returns NULL, with an error, if that fails. */
BrokerInbox *
broker_inbox_open(natsConnection *nc, const char *prefix, int capacity, char *error)
{
	BrokerInbox *inbox = calloc(1, sizeof(BrokerInbox) + (size_t) capacity * sizeof(natsMsg *));
	pthread_condattr_t attributes;
	natsStatus status = NATS_NO_MEMORY;

	if (inbox != NULL)
	{
		atomic_init(&inbox->holders, 1);
		inbox->nc = nc;
		inbox->capacity = capacity;
		pthread_mutex_init(&inbox->lock, NULL);
		pthread_condattr_init(&attributes);
		pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC);
		pthread_cond_init(&inbox->arrived, &attributes);
		pthread_condattr_destroy(&attributes);
		status = subscribe(inbox, prefix);
	}
	if (status == NATS_OK)
		return inbox;
	broker_text(error, "could not subscribe to the reply subject: %s", broker_nats_error(status));
	if (inbox != NULL)
		broker_inbox_close(inbox);
	return NULL;
}

const char *
broker_inbox_subject(const BrokerInbox *inbox)
{
	return inbox->subject;
}

static natsMsg *
take_or_wait(BrokerInbox *inbox)
{
	natsMsg *msg = NULL;

	pthread_mutex_lock(&inbox->lock);
	if (inbox->count == 0)
	{
		int64_t until_us = broker_now_us() + LOOK_US;
		struct timespec until = {.tv_sec = until_us / 1000000, .tv_nsec = (until_us % 1000000) * 1000};

		(void) pthread_cond_timedwait(&inbox->arrived, &inbox->lock, &until);
	}
	if (inbox->count > 0)
	{
		msg = inbox->messages[inbox->first];
		inbox->first = (inbox->first + 1) % inbox->capacity;
		inbox->count--;
	}
	pthread_mutex_unlock(&inbox->lock);
	return msg;
}

/* The caller destroys *msg. The connection must still exist. */
natsStatus
broker_inbox_take(BrokerInbox *inbox, natsMsg **msg, int64_t timeout_ms)
{
	int64_t until_us = broker_now_us() + timeout_ms * 1000;

	while ((*msg = take_or_wait(inbox)) == NULL)
	{
		if (natsConnection_IsClosed(inbox->nc))
			return NATS_CONNECTION_CLOSED;
		if (broker_now_us() >= until_us)
			return NATS_TIMEOUT;
	}
	return NATS_OK;
}

void
broker_inbox_close(BrokerInbox *inbox)
{
	natsSubscription_Destroy(inbox->sub);
	release(inbox);
}
