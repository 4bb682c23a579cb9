/*
 * broker_consume_limits.c
 *	  Configures the durable consumer within the limits of the server, the account
 *	  and the stream, and learns from it how much a request may ask for.
 *
 * No request tells all of these limits, but a refusal names the one that was exceeded.
 */
#include "receive/broker_consume_internal.h"

#include <stdlib.h>
#include <string.h>

/* The server closes a connection for which it has more than its max_pending to send, and that is at least 1 MB by default. */
#define PULL_BYTES (INT64_C(512) * 1024)

static int64_t
within(int64_t wanted, int64_t limit)
{
	return limit > 0 && limit < wanted ? limit : wanted;
}

/* The window must fit, because a request that the server cannot serve would hide that messages wait. */
static void
learn(BrokerConsumer *consumer, const jsConsumerConfig *config)
{
	pthread_mutex_lock(&consumer->lock);
	consumer->window = (int) within(consumer->config.window, config->MaxAckPending);
	consumer->max_batch = (int) within(consumer->window, config->MaxRequestBatch);
	consumer->max_bytes = within(PULL_BYTES, config->MaxRequestMaxBytes);
	consumer->max_wait_ns = within(INT64_MAX, config->MaxRequestExpires);
	pthread_mutex_unlock(&consumer->lock);
}

/* Lowers what the server has refused. Returns false if the refusal has another reason. */
static bool
ask_for_less(jsConsumerConfig *wanted, natsStatus status, jsErrCode code)
{
	const char *last_word = strrchr(broker_nats_error(status), ' ');
	int64_t limit = last_word == NULL ? 0 : strtoll(last_word, NULL, 10);

	if (code == JSConsumerMaxPendingAckExcessErr && wanted->MaxAckPending > 1)
		wanted->MaxAckPending = limit > 0 && limit < wanted->MaxAckPending ? limit : wanted->MaxAckPending / 2;
	else if (code == JSConsumerMaxRequestBatchExceededErr && wanted->MaxRequestBatch != 0)
		wanted->MaxRequestBatch = 0;
	else
		return false;
	return true;
}

/* Creates the consumer, or updates the one that exists. */
bool
broker_consume_configure(BrokerConsumer *consumer, jsConsumerConfig *wanted, bool exists, char *error)
{
	const char *stream = consumer->settings->config.stream;
	jsConsumerInfo *info = NULL;
	jsErrCode code = 0;
	natsStatus status;

	do
	{
		if (exists)
			status = js_UpdateConsumer(&info, consumer->js, stream, wanted, &consumer->bounds, &code);
		else
			status = js_AddConsumer(&info, consumer->js, stream, wanted, &consumer->bounds, &code);
	} while (status != NATS_OK && ask_for_less(wanted, status, code));
	consumer->is_at_limit = status != NATS_OK && code == JSMaximumConsumersLimitErr;
	if (status != NATS_OK)
		return broker_consume_complain(error, exists ? "update consumer" : "create consumer", wanted->Durable, status, code);
	learn(consumer, info->Config);
	jsConsumerInfo_Destroy(info);
	return true;
}

/* Gives the durable consumer this ack wait and the owner's window and description, without moving it. */
bool
broker_consume_adjust(BrokerConsumer *consumer, int ack_wait_ms, char *error)
{
	jsConsumerInfo *info = NULL;
	jsConsumerConfig wanted;
	bool is_too_narrow;
	bool done = true;

	if (broker_consume_ask_durable(consumer, &info, error) != BROKER_SIGHT_SEEN)
		return false;
	learn(consumer, info->Config);
	wanted = *info->Config;
	wanted.AckWait = (int64_t) ack_wait_ms * 1000000;
	wanted.MaxAckPending = INT64_C(2) * consumer->config.window;
	wanted.Description = consumer->config.description;
	is_too_narrow = within(wanted.MaxAckPending, info->Config->MaxAckPending) < wanted.MaxAckPending;
	if (wanted.AckWait != info->Config->AckWait || broker_consume_names_another(consumer, info) ||
		(wanted.MaxAckPending != info->Config->MaxAckPending && !is_too_narrow))
		done = broker_consume_configure(consumer, &wanted, true, error);
	else if (is_too_narrow || !broker_consume_names_us(consumer, info))
	{
		/* A user who may only read a consumer that was made for it goes on with its window and description. */
		consumer->may_be_denied = true;
		(void) broker_consume_configure(consumer, &wanted, true, error);
		consumer->may_be_denied = false;
	}
	jsConsumerInfo_Destroy(info);
	return done;
}
