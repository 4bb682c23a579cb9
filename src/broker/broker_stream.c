/*
 * broker_stream.c
 *	  The one place that asks a stream about itself; and a publisher's look at it:
 *	  who else takes its subjects, and whether it must be created.
 *
 * Only the answer of the stream's leader is handed out. Another replica can be
 * behind by any number of messages, so its answer counts as little as silence.
 *
 * A stream may take our messages although the API doesn't show it: it is in another
 * domain or account, or the user may only publish. So where the API shows nothing,
 * a probe asks whoever listens to the subjects. The probe expects a stream with an
 * impossible name. Every stream refuses it, and gives its own name in the refusal.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/broker_internal.h"
#include "wire/stream_config.h"

#define PROBE_TOKEN "_probe"
#define IMPOSSIBLE_NAME "*"

/* A cluster without a leader doesn't answer for the account, and publishing must not wait long for that. */
#define ACCOUNT_TIMEOUT_MS 500

/* Returns why the answer can't be used, or NULL after reading it into the stream. */
static const char *
read_answer(const BrokerConfig *config, const natsMsg *answer, BrokerStream *stream)
{
	const char *json = broker_payload(answer);
	size_t len = (size_t) natsMsg_GetDataLength(answer);
	OutboxStreamExtent extent;
	bool is_info = outbox_stream_extent_read(json, len, &extent);

	stream->leaderless = is_info && extent.leaderless;
	if (stream->leaderless)
		return "its leader does not answer";
	if (!is_info || !outbox_stream_info_read(json, len, &stream->facts, &stream->subjects))
		return "the answer is not from JetStream";
	stream->extent = extent;
	outbox_stream_config_find_lacking(config->stream_config, json, len, stream->facts.lacking, sizeof(stream->facts.lacking));
	return NULL;
}

/* Whether the list of the stream's holes would fit into so many bytes, even if their number doubles until it is asked for. */
static bool
holes_fit(const BrokerStream *stream, int64_t room)
{
	const OutboxStreamExtent *extent = &stream->extent;
	int entry_size = snprintf(NULL, 0, "%lld,", (long long) extent->last_sequence);

	return extent->last_sequence - extent->first_sequence - room / entry_size / 2 < stream->facts.messages;
}

/* The request is JSON, or "". If the stream isn't seen, text says why, and its facts, extent and subjects are as they were. */
BrokerSight
broker_stream_ask(BrokerSide *side, const char *request, BrokerStream *stream, char *text)
{
	const BrokerConfig *config = &side->settings->config;
	natsMsg *answer;
	natsStatus status = broker_side_ask(side, "STREAM.INFO.", config->stream, request, config->connect_timeout_ms, &answer);
	AckReply refusal;
	const char *reason = broker_side_read_refusal(side, answer, &refusal) ? refusal.description : read_answer(config, answer, stream);

	if (reason == NULL)
		stream->holes_fit = holes_fit(stream, natsConnection_GetMaxPayload(side->nc) - natsMsg_GetDataLength(answer));
	natsMsg_Destroy(answer);
	stream->info_denied = side->denied;
	if (reason == NULL)
		return BROKER_SIGHT_SEEN;
	if (refusal.error_code == JSStreamNotFoundErr)
	{
		broker_text(text, "stream \"%s\" does not exist", config->stream);
		return BROKER_SIGHT_ABSENT;
	}
	if (reason != refusal.description)
		snprintf(refusal.description, sizeof(refusal.description), "%s", reason);
	broker_side_describe(side, text, "look up", &refusal, "");
	if (side->denied)
		return BROKER_SIGHT_NO_API;
	if (status != NATS_NO_RESPONDERS && refusal.error_code != JSNotEnabledErr && refusal.error_code != JSNotEnabledForAccountErr)
		return BROKER_SIGHT_NONE;
	broker_add_api_advice(side->settings, text);
	return BROKER_SIGHT_NO_API;
}

/*
 * Asks the leader for the first message with this filter ("": any) after a sequence. The answer has the whole message
 * and can exceed max_payload, so ask only where a replica has shown none. Unless there is none, text says what is wrong.
 */
BrokerSight
broker_stream_ask_next(BrokerSide *side, const char *filter, uint64_t after, uint64_t *next, char *text)
{
	const BrokerConfig *config = &side->settings->config;
	const char *subjects = filter[0] == '\0' ? ">" : filter;
	OutboxBuffer json = {0};
	natsMsg *answer = NULL;
	natsStatus status = NATS_NO_MEMORY;
	AckReply refusal;

	outbox_buffer_put_text(&json, "{\"seq\":");
	outbox_buffer_put_integer(&json, (int64_t) after + 1);
	outbox_buffer_put_text(&json, ",\"next_by_subj\":");
	outbox_buffer_put_json(&json, subjects, strlen(subjects));
	outbox_buffer_put(&json, "}", sizeof("}"));
	broker_text(side->error, "out of memory");
	if (!json.no_memory)
		status = broker_side_ask(side, "STREAM.MSG.GET.", config->stream, json.data, config->connect_timeout_ms, &answer);
	free(json.data);
	*next = answer == NULL ? 0 : outbox_stored_message_sequence(broker_payload(answer), (size_t) natsMsg_GetDataLength(answer));
	if (!broker_side_read_refusal(side, answer, &refusal) || *next > 0)
		refusal = (AckReply) {.description = BROKER_REPLICA_LAGS};
	natsMsg_Destroy(answer);
	broker_side_describe(side, text, "read to the end of", &refusal, "");
	if (refusal.error_code == JSNoMessageFoundErr)
		return BROKER_SIGHT_ABSENT;
	/* Nobody responds if the account imports only other parts of the API. */
	if (side->denied || status == NATS_NO_RESPONDERS)
		return BROKER_SIGHT_NO_API;
	return *next > 0 ? BROKER_SIGHT_SEEN : BROKER_SIGHT_NONE;
}

/* If this fails, the message that needs the subjects is refused. */
static void
widen(BrokerSide *side, const char *subjects)
{
	const BrokerConfig *config = &side->settings->config;
	OutboxBuffer request = {0};
	natsMsg	   *info;
	natsMsg	   *answer = NULL;

	(void) broker_side_ask(side, "STREAM.INFO.", config->stream, "", config->connect_timeout_ms, &info);
	if (info != NULL && outbox_stream_info_widen(broker_payload(info), (size_t) natsMsg_GetDataLength(info), subjects, &request))
		(void) broker_side_ask(side, "STREAM.UPDATE.", config->stream, request.data, config->connect_timeout_ms, &answer);
	natsMsg_Destroy(info);
	natsMsg_Destroy(answer);
	free(request.data);
}

/* Asks the stream, and concludes from the answer what may be published to it. */
static BrokerSight
look_up(BrokerSide *side, BrokerStream *stream, char *text)
{
	const BrokerConfig *config = &side->settings->config;
	const OutboxStreamFacts *facts = &stream->facts;
	BrokerSight sight = broker_stream_ask(side, "", stream, text);

	if (sight != BROKER_SIGHT_SEEN)
		return sight;
	if (stream->wider != NULL && !outbox_subject_list_covers(&stream->subjects, stream->wider))
	{
		widen(side, stream->wider);
		(void) broker_stream_ask(side, "", stream, text);
	}
	stream->wider = NULL;
	stream->hidden = stream->elsewhere = stream->acks_unseen = false;
	stream->few_peers_since_us = 0;
	stream->single_interest_us = facts->interest_retention && facts->replicas <= 1 ? broker_now_us() : 0;
	stream->takes_schedules = facts->allows_schedules && outbox_subject_list_covers(&stream->subjects, config->schedule_subjects);
	text[0] = '\0';
	if (facts->no_ack)
		broker_text(text, "stream \"%s\" has \"no_ack\" set and acknowledges nothing, so publishing is paused", config->stream);
	return sight;
}

/* Finds the stream that takes our subjects; its name is empty if none answers. */
static void
probe(BrokerSide *side, char name[ACK_STREAM_SIZE])
{
	const BrokerConfig *config = &side->settings->config;
	size_t prefix_len = strcspn(config->stream_subjects, ">");
	char subject[4096];
	BrokerQuestion question = {subject, "", IMPOSSIBLE_NAME, config->connect_timeout_ms};
	natsMsg *answer = NULL;
	AckReply refusal;

	name[0] = '\0';
	snprintf(subject, sizeof(subject), "%.*s%s", (int) prefix_len, config->stream_subjects, config->stream_subjects[prefix_len] == '>' ? PROBE_TOKEN : "");
	if (!broker_subject_valid(subject))
		return;
	(void) broker_side_request(side, &question, &answer);
	if (broker_side_read_refusal(side, answer, &refusal))
		memcpy(name, refusal.stream, ACK_STREAM_SIZE);
	natsMsg_Destroy(answer);
}

/* Forgets what the API has said. What the stream has answered to a probe holds until another stream answers. */
static void
forget(BrokerStream *stream)
{
	if (stream->facts.seen)
		stream->subjects.length = 0;
	stream->facts = (OutboxStreamFacts) {0};
	stream->single_interest_us = 0;
	stream->hidden = stream->takes_schedules = false;
}

/* A user who may not ask is not made to ask again: the server logs each denial. */
static void
look_at_account(BrokerSide *side, BrokerStream *stream, int timeout_ms)
{
	natsMsg *answer;

	stream->account_denied = broker_side_ask(side, "INFO", "", "", timeout_ms, &answer) == NATS_NOT_PERMITTED;
	if (answer != NULL)
		(void) outbox_account_info_read(broker_payload(answer), (size_t) natsMsg_GetDataLength(answer), &stream->facts);
	natsMsg_Destroy(answer);
}

/* The API has not shown the stream. Returns what is to be seen after the probe, and perhaps a creation. */
static BrokerSight
search(BrokerSide *side, BrokerSight sight, bool may_create, BrokerStream *stream, char *text)
{
	const BrokerConfig *config = &side->settings->config;
	char taker[ACK_STREAM_SIZE];
	bool creates = sight == BROKER_SIGHT_ABSENT && may_create;

	probe(side, taker);
	if (taker[0] != '\0')
		stream->subjects.length = 0;
	if (taker[0] != '\0' && strcmp(taker, config->stream) != 0)
	{
		if (creates)
			broker_text(text, "could not create stream \"%s\": its subjects overlap with those of stream \"%s\"", config->stream, taker);
		else if (sight != BROKER_SIGHT_NONE)
			broker_text(text, "%s; stream \"%s\" takes its subjects", text, taker);
		return sight;
	}
	/* The hub may only be out of reach. A stream created now would take its events from here on. */
	if (taker[0] == '\0' && creates && stream->elsewhere)
	{
		broker_text(text, "stream \"%s\" is in another domain or account, and does not answer now", config->stream);
		return sight;
	}
	if (creates && stream->reached > 0 && !stream->account_denied)
		look_at_account(side, stream, config->connect_timeout_ms);
	if (taker[0] == '\0')
		return creates && broker_create_stream(side, stream, text) ? look_up(side, stream, text) : sight;

	/* Only this answer shows that the subjects are the stream's. After silence, another stream may take some of them. */
	outbox_subject_list_add(&stream->subjects, config->stream_subjects);
	/* Another relay may have created it since we looked. */
	if (sight == BROKER_SIGHT_ABSENT)
		sight = look_up(side, stream, text);
	if (sight == BROKER_SIGHT_ABSENT || sight == BROKER_SIGHT_NO_API)
	{
		stream->hidden = true;
		stream->elsewhere = stream->elsewhere || sight == BROKER_SIGHT_ABSENT;
		text[0] = '\0';
	}
	return sight;
}

/*
 * Brings what is known of a stream up to date, and writes its trouble, or "", to
 * text. What was known stays if JetStream doesn't answer. A glance only asks the
 * API: it sends no probe and creates nothing.
 */
BrokerSight
broker_stream_look(BrokerSide *side, bool glance, bool may_create, BrokerStream *stream, char *text)
{
	BrokerSight sight = look_up(side, stream, text);

	if (sight != BROKER_SIGHT_SEEN && !glance)
	{
		if (sight != BROKER_SIGHT_NONE)
			forget(stream);
		if (sight != BROKER_SIGHT_NONE || stream->subjects.length == 0)
			sight = search(side, sight, may_create, stream, text);
	}
	if (sight == BROKER_SIGHT_SEEN && side->settings->config.stream_watch && !stream->account_denied)
		look_at_account(side, stream, ACCOUNT_TIMEOUT_MS);
	return sight;
}

/* Whether the stream, which was just seen, has another message in the place of this one. A denied user is not made to ask again. */
bool
broker_stream_has_replaced(BrokerSide *side, const BrokerNamed *named, BrokerStream *stream)
{
	const OutboxStreamExtent *extent = &stream->extent;
	char json[48];
	natsMsg *answer;
	bool replaced;

	if (named->sequence == 0 || stream->message_denied ||
		named->sequence < (uint64_t) extent->first_sequence || named->sequence > (uint64_t) extent->last_sequence)
		return false;
	snprintf(json, sizeof(json), "{\"seq\":%llu}", (unsigned long long) named->sequence);
	stream->message_denied = broker_side_ask(side, "STREAM.MSG.GET.", side->settings->config.stream, json, side->settings->config.connect_timeout_ms, &answer) == NATS_NOT_PERMITTED;
	replaced = answer != NULL && outbox_stored_message_lacks(broker_payload(answer), (size_t) natsMsg_GetDataLength(answer), named->id);
	natsMsg_Destroy(answer);
	return replaced;
}
