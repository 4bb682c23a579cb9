/*
 * broker_create.c
 *	  Creates a stream, on an attempt's thread.
 *
 * No API tells a client how many servers can hold a stream, or which fields a
 * server knows. So we ask for the best stream, and give up our own defaults one
 * at a time when the server refuses them. The user's fields are never given up.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/broker_internal.h"
#include "wire/stream_config.h"

/* JetStream's err_codes. Older versions of libnats don't name them all. */
#define ERR_ACCOUNT_RESOURCES 10002
#define ERR_NO_PEERS 10005
#define ERR_INVALID_JSON 10025
#define ERR_MEMORY_RESOURCES 10028
#define ERR_STORAGE_RESOURCES 10047
#define ERR_INVALID_CONFIG 10052
#define ERR_NAME_IN_USE 10058
#define ERR_NOT_CLUSTERED 10074
#define ERR_MAX_BYTES_REQUIRED 10113
#define ERR_NO_TIER 10120
#define ERR_MAX_STREAM_BYTES 10122

#define REPLICAS 3

/* That of nats-server 2.12. Some older ones, such as 2.10.27 and 2.11.0, empty a stream with "first_seq" at each restart. */
#define FIRST_SEQ_API_LEVEL 2

/* A cluster that has just started needs a moment before it can place a stream on all of its servers. */
#define CLUSTER_PATIENCE_US (30 * INT64_C(1000000))

/* Whether a cluster that has too few peers now is expected to have enough of them later. */
static bool
expects_peers(BrokerSide *side, const AckReply *refusal, BrokerStream *stream)
{
	if (strstr(refusal->description, "offline") != NULL)
		return true;
	if (stream->few_peers_since_us == 0)
		stream->few_peers_since_us = broker_now_us();
	return broker_side_known_servers(side) >= REPLICAS && broker_now_us() - stream->few_peers_since_us < CLUSTER_PATIENCE_US;
}

static bool
refuses_replicas(BrokerSide *side, const AckReply *refusal, BrokerStream *stream)
{
	switch (refusal->error_code)
	{
		case ERR_NO_PEERS: return !expects_peers(side, refusal, stream);
		case ERR_NOT_CLUSTERED:
		case ERR_NO_TIER:
		/* Even a single server multiplies max_bytes by the replicas before it looks at their number. */
		case ERR_ACCOUNT_RESOURCES:
		case ERR_MEMORY_RESOURCES:
		case ERR_STORAGE_RESOURCES: return true;
		/* The oldest servers have no err_code. */
		default: return refusal->error_code == 500;
	}
}

/* Gives up a default that may have caused the refusal. False if there is none. */
static bool
ask_for_less(BrokerSide *side, const AckReply *refusal, OutboxStreamDefaults *defaults, BrokerStream *stream)
{
	bool invalid = refusal->error_code == ERR_INVALID_CONFIG;

	if (defaults->replicas > 1 && !outbox_stream_config_has(side->settings->config.stream_config, "num_replicas") &&
		(refuses_replicas(side, refusal, stream) || (invalid && strstr(refusal->description, "replica") != NULL)))
		defaults->replicas = 1;
	else if (invalid && defaults->duplicate_window_ms != 0 && strstr(refusal->description, "duplicate") != NULL)
		defaults->duplicate_window_ms = 0;
	else if (defaults->abilities && (invalid || refusal->error_code == ERR_INVALID_JSON))
		defaults->abilities = false;
	else
		return false;
	return true;
}

static const char *
advice(const BrokerConfig *config, int code)
{
	if (code == ERR_MAX_BYTES_REQUIRED || code == ERR_MAX_STREAM_BYTES)
		return "; set \"max_bytes\" in outbox.stream_config";
	if (code == ERR_NO_PEERS || code == ERR_NOT_CLUSTERED)
		return "; see \"num_replicas\" and \"placement\" in outbox.stream_config";
	if (config->stream_config[0] != '\0' && (code == ERR_INVALID_CONFIG || code == ERR_INVALID_JSON || code == ERR_STORAGE_RESOURCES))
		return "; see outbox.stream_config";
	return "";
}

/* Without an answer from JetStream, refusal has the code 0 and the reason. */
static bool
request_stream(BrokerSide *side, const OutboxStreamDefaults *defaults, AckReply *refusal)
{
	OutboxBuffer request = {0};
	natsMsg *answer = NULL;
	bool created;

	outbox_stream_config_merge(side->settings->config.stream_config, defaults, &request);
	if (request.no_memory)
		broker_text(side->error, "out of memory");
	else
		(void) broker_side_ask(side, "STREAM.CREATE.", defaults->name, request.data, side->settings->config.connect_timeout_ms, &answer);
	free(request.data);
	created = !broker_side_read_refusal(side, answer, refusal);
	natsMsg_Destroy(answer);
	return created;
}

/* True if the stream exists now, whoever created it. Otherwise text says why it doesn't. */
bool
broker_create_stream(BrokerSide *side, BrokerStream *stream, char *text)
{
	const BrokerConfig *config = &side->settings->config;
	OutboxStreamDefaults defaults = {
		.name = config->stream,
		.subjects = config->stream_subjects,
		.replicas = REPLICAS,
		.duplicate_window_ms = config->duplicate_window_ms,
		/* Mirrors and sources of a lost stream take only sequences above those that they have. */
		.first_sequence = stream->reached > 0 && stream->facts.api_level >= FIRST_SEQ_API_LEVEL ? (int64_t) stream->reached + BROKER_SEQUENCE_GAP : 0,
		.abilities = true,
		.description = config->for_replay ? OUTBOX_REPLAY_DESCRIPTION : NULL,
	};
	AckReply refusal;

	do
	{
		if (request_stream(side, &defaults, &refusal) || refusal.error_code == ERR_NAME_IN_USE)
			return true;
	} while (ask_for_less(side, &refusal, &defaults, stream));
	broker_side_describe(side, text, "create", &refusal, advice(config, refusal.error_code));
	return false;
}
