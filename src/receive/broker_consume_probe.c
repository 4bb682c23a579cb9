/*
 * broker_consume_probe.c
 *	  Finds out which sequence a stream had at some time.
 *
 * A probe is a consumer with the durable one's name that exists for a moment, so it needs
 * no further permission. The server says where a probe by time begins, but that can be too
 * early. A replica that lags names its own end. And if the next messages were deleted,
 * nats-server up to 2.12.0 at least can name the stream's beginning.
 *
 * A delivered message, however, has the same sequence and time on every replica. So the
 * beginning counts only if the probe's first message bears it out. Otherwise further
 * probes find the place by bisection.
 */
#include "receive/broker_consume_internal.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "wire/ack.h"
#include "wire/delivery.h"

#define PROBE BROKER_DESCRIPTION_PREFIX "finds out where to begin"

/* The server's clock is known well enough after such a quick probe, or after so many. */
#define GOOD_PROBE_US 20000
#define MAX_CLOCK_PROBES 5

/* Each probe gets a random replica. The search fails if so many in a row get one that lags. */
#define MAX_LAGGING_PROBES 8

#define POLICY_SIZE 96

/* What a probe has shown. */
typedef struct Probe
{
	int64_t created_ns; /* by the server's clock */
	uint64_t position; /* it begins after this sequence */
	uint64_t sequence; /* of its first message; 0: it has none, or that was not read */
	int64_t stored_ns;
} Probe;

/* ---------------------------------------------------------------- one probe */

bool
broker_consume_is_probe(const jsConsumerInfo *info)
{
	const char *description = info->Config->Description;

	return description != NULL && strcmp(description, PROBE) == 0;
}

/*
 * The request is JetStream's own JSON, because the library (3.4 to 3.14, nats_EncodeTimeUTC())
 * writes fractions of a second without their leading zeros, so that .05 s becomes .5 s.
 */
static bool
create_probe(BrokerConsumer *consumer, const char *policy, char *error)
{
	const char *stream = consumer->settings->config.stream;
	const char *durable = consumer->config.durable;
	char subject[BROKER_API_SUBJECT_SIZE];
	char json[4 * BROKER_TEXT_SIZE];
	natsMsg *answer = NULL;
	natsStatus status;
	AckReply reply;

	snprintf(subject, sizeof(subject), "%s.CONSUMER.DURABLE.CREATE.%s.%s", consumer->settings->api, stream, durable);
	snprintf(json, sizeof(json),
			 "{\"stream_name\":\"%s\",\"config\":{\"durable_name\":\"%s\",\"description\":\"" PROBE
			 "\",\"ack_policy\":\"explicit\",\"replay_policy\":\"instant\",\"headers_only\":true,%s}}",
			 stream, durable, policy);
	status = natsConnection_RequestString(&answer, consumer->nc, subject, json, consumer->bounds.Wait);
	if (status != NATS_OK)
		return broker_consume_complain(error, "create consumer", durable, status, 0);
	ack_parse(natsMsg_GetData(answer), (size_t) natsMsg_GetDataLength(answer), &reply);
	natsMsg_Destroy(answer);
	if (reply.kind == ACK_ERROR)
		broker_text(error, "could not create consumer \"%s\": %s (%d)", durable, reply.description, reply.error_code);
	return reply.kind != ACK_ERROR;
}

/* The request can expire although the server counts a message, because it passes over damaged ones. */
static bool
read_first_message(BrokerConsumer *consumer, Probe *probe, char *error)
{
	const char *durable = consumer->config.durable;
	char subject[BROKER_API_SUBJECT_SIZE];
	char json[64];
	OutboxDelivery delivery = {0};
	natsMsg *answer = NULL;
	const char *code = "";
	natsStatus status;
	const char *inbox;
	bool is_answer;

	if (consumer->probe_inbox == NULL)
		consumer->probe_inbox = broker_inbox_open(consumer->nc, consumer->settings->config.inbox_prefix, 1, error);
	if (consumer->probe_inbox == NULL)
		return false;
	inbox = broker_inbox_subject(consumer->probe_inbox);
	snprintf(subject, sizeof(subject), "%s.CONSUMER.MSG.NEXT.%s.%s", consumer->settings->api, consumer->settings->config.stream, durable);
	snprintf(json, sizeof(json), "{\"batch\":1,\"expires\":%lld}", (long long) consumer->bounds.Wait * 1000000);
	status = natsConnection_PublishRequestString(consumer->nc, subject, inbox, json);
	if (status == NATS_OK)
		status = broker_inbox_take(consumer->probe_inbox, &answer, 2 * consumer->bounds.Wait);
	if (status != NATS_OK)
		return broker_consume_complain(error, "read consumer", durable, status, 0);
	if (natsMsg_GetReply(answer) == NULL)
		is_answer = natsMsgHeader_Get(answer, "Status", &code) == NATS_OK && strcmp(code, "408") == 0;
	else
		is_answer = outbox_delivery_read(natsMsg_GetSubject(answer), natsMsg_GetReply(answer), inbox, &delivery) && delivery.number == 1;
	probe->sequence = delivery.sequence;
	probe->stored_ns = delivery.stored_ns;
	free(delivery.reply);
	natsMsg_Destroy(answer);
	if (!is_answer)
		broker_text(error, "could not read consumer \"%s\": it is not available, has moved, or is in use", durable);
	return is_answer;
}

/* Creates a probe and deletes it again. Its first message is read only if it begins before the sequence read_before. */
static bool
run_probe(BrokerConsumer *consumer, const char *policy, uint64_t read_before, Probe *probe, char *error)
{
	const char *durable = consumer->config.durable;
	jsConsumerInfo *info = NULL;
	bool is_ours;
	bool reads;

	if (!create_probe(consumer, policy, error) || broker_consume_ask_durable(consumer, &info, error) != BROKER_SIGHT_SEEN)
		return false;
	*probe = (Probe) {.created_ns = info->Created, .position = info->Delivered.Stream};
	is_ours = broker_consume_is_probe(info);
	reads = probe->position < read_before && info->NumPending > 0;
	jsConsumerInfo_Destroy(info);
	if (!is_ours)
	{
		broker_text(error, "another client has just created consumer \"%s\"", durable);
		return false;
	}
	return (!reads || read_first_message(consumer, probe, error)) && broker_consume_delete(consumer, durable, error);
}

/* -------------------------------------------------------------- the search */

static void
write_time_policy(char policy[POLICY_SIZE], int64_t time_ns)
{
	time_t seconds = (time_t) (time_ns / 1000000000);
	struct tm utc;
	char text[20];

	gmtime_r(&seconds, &utc);
	strftime(text, sizeof(text), "%Y-%m-%dT%H:%M:%S", &utc);
	snprintf(policy, POLICY_SIZE, "\"deliver_policy\":\"by_start_time\",\"opt_start_time\":\"%s.%09dZ\"", text, (int) (time_ns % 1000000000));
}

/* A probe has delivered nothing after one sequence. Returns whether the stream really has no message from there up to another. */
static bool
is_really_empty(BrokerConsumer *consumer, uint64_t after, uint64_t last, char *error)
{
	broker_text(error, "could not read to the end of stream \"%s\": " BROKER_REPLICA_LAGS, consumer->settings->config.stream);
	return (consumer->stream.facts.replicas <= 1 || broker_consume_may_be_gone(consumer, after, last)) &&
		broker_consume_leader_has_none(consumer, "", after, last, error);
}

/* Finds the stream's first message after one sequence. It may report none if there is none up to another. */
static bool
find_next(BrokerConsumer *consumer, uint64_t after, uint64_t last, Probe *probe, char *error)
{
	char policy[POLICY_SIZE];

	snprintf(policy, sizeof(policy), "\"deliver_policy\":\"by_start_sequence\",\"opt_start_seq\":%llu", (unsigned long long) after + 1);
	for (int i = 0; i < MAX_LAGGING_PROBES; i++)
	{
		if (!run_probe(consumer, policy, UINT64_MAX, probe, error))
			return false;
		/* Before nats-server 2.11, a replica moves a beginning that it lacks back to its own end. */
		if (probe->sequence > after)
			return true;
		probe->sequence = 0;
		if (is_really_empty(consumer, after, last, error))
			return true;
	}
	return false;
}

/*
 * Sets position to the sequence before the first message that was stored at time_ns or later, or to high if that is
 * lower. The caller knows that the messages up to low are older.
 */
static bool
bisect(BrokerConsumer *consumer, int64_t time_ns, uint64_t low, uint64_t high, uint64_t *position, char *error)
{
	*position = high;
	while (low < high)
	{
		uint64_t middle = low + (high - low) / 2;
		Probe probe;

		if (!find_next(consumer, middle, high, &probe, error))
			return false;
		if (probe.sequence > 0 && probe.stored_ns < time_ns)
			low = probe.sequence;
		else
			high = middle;
		if (probe.sequence > 0 && probe.stored_ns >= time_ns && probe.sequence <= *position)
			*position = probe.sequence - 1;
	}
	return true;
}

/*
 * Sets position to the sequence before the first message that was stored at time_ns or later. The search may stop
 * at the sequence enough. The durable consumer must not exist.
 */
bool
broker_consume_find_time(BrokerConsumer *consumer, int64_t time_ns, uint64_t enough, uint64_t *position, char *error)
{
	uint64_t last = (uint64_t) consumer->stream.extent.last_sequence;
	uint64_t high = enough < last ? enough : last;
	char policy[POLICY_SIZE];
	Probe probe;

	write_time_policy(policy, time_ns);
	if (!run_probe(consumer, policy, high, &probe, error))
		return false;
	if (probe.position >= high)
		*position = probe.position;
	else if (probe.sequence > 0 && probe.stored_ns >= time_ns)
		*position = probe.sequence - 1;
	else
		return bisect(consumer, time_ns, probe.position, high, position, error);
	return true;
}

/*
 * The server's time at start_at_us, whatever clock it has. That is known but for
 * the time until the server's answer is here, and the earliest possible time is
 * taken: better a message too many than one too few. So a slow answer is asked for again.
 */
static bool
find_start_time(BrokerConsumer *consumer, int64_t *start_ns, char *error)
{
	int64_t		unsure_us = INT64_MAX;

	for (int i = 0; i < MAX_CLOCK_PROBES && unsure_us > GOOD_PROBE_US; i++)
	{
		int64_t		before_us = broker_now_us();
		int64_t		took_us;
		Probe probe;

		if (!run_probe(consumer, "\"deliver_policy\":\"new\"", 0, &probe, error))
			return false;
		took_us = broker_now_us() - before_us;
		if (took_us < unsure_us)
			*start_ns = probe.created_ns - (before_us + took_us - consumer->start_at_us) * 1000;
		unsure_us = earlier(unsure_us, took_us);
	}
	return true;
}

/* Sets the position of a new from_now subscription: behind what the stream had at start_at_us. */
bool
broker_consume_find_start(BrokerConsumer *consumer, char *error)
{
	const OutboxStreamExtent *extent = &consumer->stream.extent;
	uint64_t position = (uint64_t) extent->last_sequence;
	int64_t start_ns = 0;

	if (!find_start_time(consumer, &start_ns, error))
		return false;
	/* In most cases nothing was stored since then. */
	if (outbox_stream_time_ns(extent->last_time) >= start_ns && !broker_consume_find_time(consumer, start_ns, position, &position, error))
		return false;
	consumer->config.position = position;
	return true;
}
