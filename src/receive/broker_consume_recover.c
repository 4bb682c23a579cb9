/*
 * broker_consume_recover.c
 *	  Fetches again what an earlier connection received and did not acknowledge.
 *
 * A stream with interest or work-queue retention drops messages that no consumer
 * wants, so its durable consumer is kept across connections. The server delivers
 * the open messages again only after their ack wait, and after newer ones. So
 * the ack wait is cut short for a moment, and the owner gets nothing until every
 * message that the server counts as open is here. Then it gets them in order.
 */
#include "receive/broker_consume_internal.h"

/* This is the ack wait during the recovery, and the time for which each request waits. */
#define ROUND_MS 100

/* nats-server 2.9 goes on counting an open message that was removed from the middle of the stream. */
#define MAX_FRUITLESS_ROUNDS 30

/*
 * Asks for so many messages, until none comes. Returns how many are here now, or -1 if the connection is over.
 * Each has a request of its own: nats-server 2.9 puts off a redelivery that does not fit a request's bytes, perhaps for ever.
 */
static int
fetch(BrokerConsumer *consumer, int count)
{
	bool came = true;
	int held = 0;

	for (int i = 0; i < count && came && held >= 0; i++)
	{
		int64_t until_us = broker_now_us() + (ROUND_MS + consumer->bounds.Wait) * 1000;

		broker_consume_pull(consumer, 1, ROUND_MS);
		pthread_mutex_lock(&consumer->lock);
		while (consumer->pull_left > 0 && !consumer->stop && !consumer->dead && broker_now_us() < until_us)
			broker_consume_wait(consumer, until_us);
		held = consumer->stop || consumer->dead ? -1 : consumer->unfinished_count;
		came = consumer->exhausted;
		consumer->pull_left = 0;
		consumer->exhausted = true;
		pthread_mutex_unlock(&consumer->lock);
	}
	return held;
}

/*
 * The server counts open messages that do not come. Returns whether they are gone. A replica that lags cannot deliver
 * them either, and would do so only after newer ones, which the owner would take for a gap.
 */
static bool
rest_is_gone(BrokerConsumer *consumer, uint64_t delivered, char *error)
{
	uint64_t after;

	pthread_mutex_lock(&consumer->lock);
	after = consumer->last_sequence > consumer->config.position ? consumer->last_sequence : consumer->config.position;
	pthread_mutex_unlock(&consumer->lock);
	return broker_consume_leader_has_none(consumer, consumer->config.filter, after, delivered, error);
}

/* Nothing is acknowledged meanwhile, so all open messages are here once the server counts no more than we hold. */
static bool
fetch_open_messages(BrokerConsumer *consumer, char *error)
{
	uint64_t delivered = 0;
	int held = 0;

	for (int fruitless = 0; fruitless < MAX_FRUITLESS_ROUNDS;)
	{
		jsConsumerInfo *info = NULL;
		int before = held;
		int open;

		if (broker_consume_ask_durable(consumer, &info, error) != BROKER_SIGHT_SEEN)
			return false;
		open = (int) info->NumAckPending;
		delivered = info->Delivered.Stream;
		jsConsumerInfo_Destroy(info);
		if (open <= held)
			return true;
		/* This lets the short ack wait run out. */
		broker_consume_pause(consumer, INT64_C(1500) * ROUND_MS);
		held = fetch(consumer, open);
		if (held < 0)
			return false;
		fruitless = held > before ? 0 : fruitless + 1;
	}
	return rest_is_gone(consumer, delivered, error);
}

/* The list is nearly in order, so most messages go straight to its end. The caller holds the lock. */
static void
sort_arrived(BrokerConsumer *consumer)
{
	BrokerReceived *rest = consumer->arrived_head;

	consumer->arrived_head = consumer->arrived_tail = NULL;
	while (rest != NULL)
	{
		BrokerReceived *message = rest;
		BrokerReceived *tail = consumer->arrived_tail;
		BrokerReceived **link = tail != NULL && tail->sequence < message->sequence ? &tail->next_in_queue : &consumer->arrived_head;

		rest = message->next_in_queue;
		while (*link != NULL && (*link)->sequence < message->sequence)
			link = &(*link)->next_in_queue;
		message->next_in_queue = *link;
		*link = message;
		if (message->next_in_queue == NULL)
			consumer->arrived_tail = message;
	}
}

/* Returns false if the connection is over. */
bool
broker_consume_recover(BrokerConsumer *consumer)
{
	char error[BROKER_TEXT_SIZE] = "";

	if (!consumer->recovering)
		return true;
	if (!broker_consume_adjust(consumer, ROUND_MS, error) || !fetch_open_messages(consumer, error) ||
		!broker_consume_adjust(consumer, consumer->config.ack_wait_ms, error))
	{
		broker_consume_end(consumer, error);
		return false;
	}
	pthread_mutex_lock(&consumer->lock);
	sort_arrived(consumer);
	pthread_mutex_unlock(&consumer->lock);
	return true;
}
