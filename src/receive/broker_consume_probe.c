/*
 * broker_consume_probe.c
 *	  Finds out which sequence a stream had at some time.
 *
 * A probe is a consumer with the durable one's name that exists for a moment, so it needs
 * no further permission. It begins at a sequence, and delivers one message.
 *
 * The server's own search by time is of no use. A replica that lags names its own end.
 * Among deleted messages, a server can name too early or too late a sequence, or crash.
 * A delivered message, however, has the same sequence and time on every replica. So probes
 * find the place by bisection.
 *
 * A message has its time from the replica that led the stream when it was stored. So such a
 * time is compared only with that of another message, or with the earliest clock of all replicas.
 */
#include "receive/broker_consume_internal.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "wire/ack.h"
#include "wire/delivery.h"

#define PROBE BROKER_DESCRIPTION_PREFIX "finds out where to begin"

/* A clock is known well enough after such a quick reading. After so many probes, a slow one counts too. */
#define GOOD_READING_US 20000
#define MAX_SLOW_READINGS 4

/* Each probe gets a random replica. The search fails if so many in a row get one that lags, or if so many leave a clock unread. */
#define MAX_LAGGING_PROBES 8
#define MAX_CLOCK_PROBES 40

/* NATS needs minutes to call a crashed server offline. After so many probes, it is enough that a probe has not heard from it. */
#define MAX_PROBES_FOR_SILENT 8

/* NATS allows five replicas, and has up to twice as many while it moves a stream. */
#define MAX_REPLICAS 10

/* An election of nats-server begins within nine seconds. */
#define ELECTION_US INT64_C(10000000)
#define ELECTION_PAUSE_US 200000

/* The place is usually near the end. So the search begins there, and each step back is so many times as long as the last. */
#define STEP_FACTOR 16

/* What a probe has shown. */
typedef struct Probe
{
	uint64_t sequence; /* of its first message; 0: it has none */
	int64_t stored_ns;
} Probe;

/* The clocks that have been read. */
typedef struct Clocks
{
	char servers[MAX_REPLICAS][BROKER_TEXT_SIZE];
	int count;
	int probes;
	bool is_complete;
	int64_t start_ns; /* none of them showed less at start_at_us */
} Clocks;

/* ---------------------------------------------------------------- one probe */

bool
broker_consume_is_probe(const jsConsumerInfo *info)
{
	const char *description = info->Config->Description;

	return description != NULL && strcmp(description, PROBE) == 0;
}

/*
 * Before nats-server 2.12, a cluster can choose a stopped server to lead a new consumer, and then answers only after
 * an election. A search needs too many probes to begin again each time. Returns whether the probe has got a leader.
 */
static bool
await_election(BrokerConsumer *consumer)
{
	int64_t until_us = broker_now_us() + ELECTION_US;
	BrokerSight sight = BROKER_SIGHT_NONE;
	jsConsumerInfo *info = NULL;
	char error[BROKER_TEXT_SIZE];

	while (sight == BROKER_SIGHT_NONE && broker_now_us() < until_us && !consumer->stop && !consumer->dead)
	{
		broker_consume_pause(consumer, ELECTION_PAUSE_US);
		sight = broker_consume_ask_durable(consumer, &info, error);
	}
	if (sight == BROKER_SIGHT_SEEN)
		jsConsumerInfo_Destroy(info);
	return sight == BROKER_SIGHT_SEEN;
}

static bool
request_probe(BrokerConsumer *consumer, uint64_t after, char *error)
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
			 "\",\"ack_policy\":\"explicit\",\"replay_policy\":\"instant\",\"headers_only\":true,"
			 "\"deliver_policy\":\"by_start_sequence\",\"opt_start_seq\":%llu}}",
			 stream, durable, (unsigned long long) after + 1);
	status = natsConnection_RequestString(&answer, consumer->nc, subject, json, consumer->bounds.Wait);
	if (status != NATS_OK)
	{
		(void) broker_consume_complain(error, "create consumer", durable, status, 0);
		return status == NATS_TIMEOUT && consumer->stream.facts.replicas > 1 && await_election(consumer);
	}
	ack_parse(natsMsg_GetData(answer), (size_t) natsMsg_GetDataLength(answer), &reply);
	natsMsg_Destroy(answer);
	if (reply.kind == ACK_ERROR)
		broker_text(error, "could not create consumer \"%s\": %s (%d)", durable, reply.description, reply.error_code);
	return reply.kind != ACK_ERROR;
}

/* Creates a probe that begins after this sequence, and tells whether it has a message to deliver. The caller deletes it. */
static bool
create_probe(BrokerConsumer *consumer, uint64_t after, bool *has_message, char *error)
{
	jsConsumerInfo *info = NULL;
	bool is_ours;

	if (!request_probe(consumer, after, error) || broker_consume_ask_durable(consumer, &info, error) != BROKER_SIGHT_SEEN)
		return false;
	is_ours = broker_consume_is_probe(info);
	*has_message = info->NumPending > 0;
	jsConsumerInfo_Destroy(info);
	if (!is_ours)
		broker_text(error, "another client has just created consumer \"%s\"", consumer->config.durable);
	return is_ours;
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

/* Creates a probe that begins after this sequence, reads its first message, and deletes it again. */
static bool
run_probe(BrokerConsumer *consumer, uint64_t after, Probe *probe, char *error)
{
	bool has_message = false;

	*probe = (Probe) {0};
	return create_probe(consumer, after, &has_message, error) && (!has_message || read_first_message(consumer, probe, error)) &&
		broker_consume_delete(consumer, consumer->config.durable, error);
}

/* -------------------------------------------------------------- the search */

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
	for (int i = 0; i < MAX_LAGGING_PROBES; i++)
	{
		if (!run_probe(consumer, after, probe, error))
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
 * Sets position to the sequence before the first message that was stored at time_ns or later, or to the stream's end.
 * The search stops at the sequence enough. The durable consumer must not exist.
 */
bool
broker_consume_find_time(BrokerConsumer *consumer, int64_t time_ns, uint64_t enough, uint64_t *position, char *error)
{
	const BrokerStream *stream = &consumer->stream;
	uint64_t last = (uint64_t) stream->extent.last_sequence;
	uint64_t high = enough < last ? enough : last;
	uint64_t low = stream->facts.messages > 0 ? (uint64_t) stream->extent.first_sequence - 1 : high;
	uint64_t step = 1;

	*position = high;
	while (low < high)
	{
		uint64_t middle = low + (high - low) / 2;
		Probe probe;

		if (step < high - middle)
		{
			middle = high - step;
			step *= STEP_FACTOR;
		}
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

/* -------------------------------------------------------------- the clocks */

static bool
has_read(const Clocks *clocks, const char *server)
{
	for (int i = 0; i < clocks->count; i++)
	{
		if (server != NULL && strncmp(clocks->servers[i], server, BROKER_TEXT_SIZE - 1) == 0)
			return true;
	}
	return false;
}

static bool
is_down(const Clocks *clocks, const jsPeerInfo *replica)
{
	return replica->Offline || (replica->Active == 0 && clocks->probes >= MAX_PROBES_FOR_SILENT);
}

/* Notes that the probe's leader showed at least this time at start_at_us. A server without a cluster has no other clock to read. */
static void
note_clock(Clocks *clocks, const jsClusterInfo *cluster, int64_t start_ns)
{
	clocks->start_ns = earlier(clocks->start_ns, start_ns);
	clocks->is_complete = true;
	if (cluster == NULL || cluster->Leader == NULL)
		return;
	if (!has_read(clocks, cluster->Leader) && clocks->count < MAX_REPLICAS)
		broker_text(clocks->servers[clocks->count++], "%s", cluster->Leader);
	for (int i = 0; i < cluster->ReplicasLen; i++)
		clocks->is_complete &= has_read(clocks, cluster->Replicas[i]->Name) || is_down(clocks, cluster->Replicas[i]);
}

/*
 * Reads the clock of the replica that leads a new probe, by the time of its delivery. The time of its creation would
 * be that of the cluster's leader. The delivery is taken to be as recent as the answer: better a message too many than
 * one too few. So a slow answer is asked for again.
 */
static bool
read_clock(BrokerConsumer *consumer, Clocks *clocks, char *error)
{
	jsConsumerInfo *info = NULL;
	Probe probe = {0};
	bool has_message = false;
	int64_t asked_us;
	int64_t answered_us;

	if (!create_probe(consumer, 0, &has_message, error))
		return false;
	asked_us = broker_now_us();
	if ((has_message && !read_first_message(consumer, &probe, error)) || broker_consume_ask_durable(consumer, &info, error) != BROKER_SIGHT_SEEN)
		return false;
	answered_us = broker_now_us();
	clocks->probes++;
	if (info->Delivered.Last > 0 && (answered_us - asked_us <= GOOD_READING_US || clocks->probes > MAX_SLOW_READINGS))
		note_clock(clocks, info->Cluster, info->Delivered.Last - (answered_us - consumer->start_at_us) * 1000);
	jsConsumerInfo_Destroy(info);
	return broker_consume_delete(consumer, consumer->config.durable, error);
}

/* Finds the earliest time that a running replica's clock showed at start_at_us. Any of them may have led the stream since. */
static bool
find_start_time(BrokerConsumer *consumer, int64_t *start_ns, char *error)
{
	Clocks clocks = {.start_ns = INT64_MAX};

	while (!clocks.is_complete && clocks.probes < MAX_CLOCK_PROBES)
	{
		if (!read_clock(consumer, &clocks, error))
			return false;
	}
	if (!clocks.is_complete)
		broker_text(error, "could not find where from_now begins in stream \"%s\": one of its servers delivers no message", consumer->settings->config.stream);
	*start_ns = clocks.start_ns;
	return clocks.is_complete;
}

/* Sets the position of a new from_now subscription: behind what the stream had at start_at_us. */
bool
broker_consume_find_start(BrokerConsumer *consumer, char *error)
{
	const BrokerStream *stream = &consumer->stream;
	uint64_t position = (uint64_t) stream->extent.last_sequence;
	int64_t start_ns = INT64_MAX;

	if (stream->facts.messages > 0 && !find_start_time(consumer, &start_ns, error))
		return false;
	/* In most cases nothing was stored since then. */
	if (outbox_stream_time_ns(stream->extent.last_time) >= start_ns && !broker_consume_find_time(consumer, start_ns, position, &position, error))
		return false;
	consumer->config.position = position;
	return true;
}
