/*
 * broker_side.c
 *	  The short-lived connection on which an attempt's thread asks the server.
 *
 * It is a connection of its own because a synchronous request needs somebody else
 * to drive the socket, and the link's driver would be the one that waits. A
 * question may cost the connection, so the next question opens another one.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/broker_internal.h"

/*
 * A request that is not permitted is answered by a bare "-ERR" and would wait
 * for its timeout. Closing the connection ends the wait, and the connection
 * still remembers the error.
 */
static void
end_denied_request(natsConnection *nc, natsSubscription *sub, natsStatus status, void *closure)
{
	(void) sub;
	(void) closure;
	if (status == NATS_NOT_PERMITTED)
		natsConnection_Close(nc);
}

/*
 * The connection goes first, which ends its reading thread. Before 3.6.1 that thread
 * may use a subscription that was freed while a late answer came in. This is why
 * natsConnection_Request() is not used: its subscription is freed too early.
 */
void
broker_side_close(BrokerSide *side)
{
	natsConnection_Destroy(side->nc);
	side->nc = NULL;
	while (side->questions > 0)
		natsSubscription_Destroy(side->answers[--side->questions]);
}

/* Makes sure of a connection without an error. If that fails, side->error says why. */
bool
broker_side_open(BrokerSide *side)
{
	const BrokerConfig *config = &side->settings->config;
	const char *unused;
	char name[BROKER_TEXT_SIZE];
	natsOptions *options;
	natsStatus status;

	atomic_store(side->limit_us, broker_now_us() + BROKER_VISIT_US(config));
	if (side->nc != NULL && side->questions < BROKER_SIDE_QUESTIONS && !natsConnection_IsClosed(side->nc) &&
		natsConnection_GetLastError(side->nc, &unused) == NATS_OK)
		return true;
	broker_side_close(side);
	options = broker_options_create(side->settings, side->server, side->error);
	if (options == NULL)
		return false;
	snprintf(name, sizeof(name), "%s (stream check)", config->client_name);
	status = natsOptions_SetName(options, name);
	if (status == NATS_OK)
		status = natsOptions_SetErrorHandler(options, end_denied_request, NULL);
	if (status == NATS_OK)
		status = natsOptions_SetWriteDeadline(options, config->connect_timeout_ms);
	if (status == NATS_OK)
		status = broker_connect(&side->nc, options, side->settings, side->server);
	if (status != NATS_OK)
	{
		broker_options_error(side->settings, status, side->error);
		broker_side_close(side);
	}
	natsOptions_Destroy(options);
	return status == NATS_OK;
}

/* Subscribes to the answer of one more question, and writes its subject. */
static natsStatus
expect_answer(BrokerSide *side, char subject[BROKER_REPLY_SUBJECT_SIZE])
{
	natsStatus status = broker_name_inbox(side->settings->config.inbox_prefix, ".0", subject);

	if (status == NATS_OK)
		status = natsConnection_SubscribeSync(&side->answers[side->questions], side->nc, subject);
	return status == NATS_OK ? natsSubscription_AutoUnsubscribe(side->answers[side->questions++], 1) : status;
}

static natsStatus
exchange(BrokerSide *side, const BrokerQuestion *question, natsMsg **answer)
{
	char reply[BROKER_REPLY_SUBJECT_SIZE];
	natsMsg *request = NULL;
	natsStatus status = expect_answer(side, reply);

	if (status == NATS_OK)
		status = natsMsg_Create(&request, question->subject, reply, question->json, (int) strlen(question->json));
	if (status == NATS_OK && question->expected_stream != NULL)
		status = natsMsgHeader_Set(request, "Nats-Expected-Stream", question->expected_stream);
	if (status == NATS_OK)
		status = natsConnection_PublishMsg(side->nc, request);
	natsMsg_Destroy(request);
	return status == NATS_OK ? natsSubscription_NextMsg(answer, side->answers[side->questions - 1], question->timeout_ms) : status;
}

/* The caller destroys *answer. Without one, side->error says why. */
natsStatus
broker_side_request(BrokerSide *side, const BrokerQuestion *question, natsMsg **answer)
{
	const char *denial = NULL;
	natsStatus status;

	*answer = NULL;
	side->denied = false;
	if (side->borrowed)
		status = natsConnection_RequestString(answer, side->nc, question->subject, question->json, question->timeout_ms);
	else if (broker_side_open(side))
		status = exchange(side, question, answer);
	else
		return NATS_CONNECTION_CLOSED;
	if (status == NATS_OK)
		return status;
	broker_text(side->error, "%s", status == NATS_NO_RESPONDERS ? "JetStream is not available" : broker_nats_error(status));
	/* The last error of a borrowed connection may belong to an earlier request. */
	side->denied = !side->borrowed && natsConnection_GetLastError(side->nc, &denial) == NATS_NOT_PERMITTED && denial != NULL;
	if (!side->denied)
		return status;
	broker_text(side->error, "%s", denial);
	return NATS_NOT_PERMITTED;
}

/* Asks JetStream's API: what is "STREAM.INFO." and name a stream's, for example. */
natsStatus
broker_side_ask(BrokerSide *side, const char *what, const char *name, const char *json, int timeout_ms, natsMsg **answer)
{
	char subject[BROKER_API_SUBJECT_SIZE];
	BrokerQuestion question = {.subject = subject, .json = json, .timeout_ms = timeout_ms};

	snprintf(subject, sizeof(subject), "%s.%s%s", side->settings->api, what, name);
	return broker_side_request(side, &question, answer);
}

/* Whether the answer, which may be NULL, is anything but a success. Without an error from JetStream, the code is 0. */
bool
broker_side_read_refusal(const BrokerSide *side, natsMsg *answer, AckReply *refusal)
{
	*refusal = (AckReply) {.kind = ACK_MALFORMED};
	if (answer == NULL)
	{
		snprintf(refusal->description, sizeof(refusal->description), "%.*s", ACK_DESCRIPTION_SIZE - 1, side->error);
		return true;
	}
	ack_parse(broker_payload(answer), (size_t) natsMsg_GetDataLength(answer), refusal);
	return refusal->kind == ACK_ERROR;
}

void
broker_side_describe(const BrokerSide *side, char *text, const char *action, const AckReply *refusal, const char *advice)
{
	const char *name = side->settings->config.stream;

	if (refusal->error_code == JSNotEnabledErr)
		broker_text(text, "could not %s stream \"%s\": JetStream is not available", action, name);
	else if (refusal->error_code != 0)
		broker_text(text, "could not %s stream \"%s\": %s (%d)%s", action, name, refusal->description, refusal->error_code, advice);
	else
		broker_text(text, "could not %s stream \"%s\": %s", action, name, refusal->description);
}

/* How many servers are known of: from the list of URLs, or from what the server says of its cluster. */
int
broker_side_known_servers(BrokerSide *side)
{
	char **urls = NULL;
	int count = 0;

	if (side->nc != NULL && natsConnection_GetServers(side->nc, &urls, &count) == NATS_OK)
	{
		for (int i = 0; i < count; i++)
			free(urls[i]);
		free((void *) urls);
	}
	return count > side->settings->server_count ? count : side->settings->server_count;
}

/* ------------------------------------------------- the longest protocol line */

typedef enum LineVerdict
{
	LINE_PASSES,
	LINE_TOO_LONG,
	LINE_UNKNOWN
} LineVerdict;

/* Publishes an empty message to an inbox that nobody has. A server that denies it has read the line, too. */
static LineVerdict
try_line(BrokerSide *side, int length)
{
	const BrokerConfig *config = &side->settings->config;
	int subject_len = length - (int) strlen(" 0");
	char *subject = broker_side_open(side) ? malloc((size_t) subject_len + 1) : NULL;
	const char *words = NULL;
	natsStatus status;
	int prefix_len;

	if (subject == NULL)
		return LINE_UNKNOWN;
	prefix_len = snprintf(subject, (size_t) subject_len, "%s.", config->inbox_prefix[0] != '\0' ? config->inbox_prefix : "_INBOX");
	memset(subject + prefix_len, 'x', (size_t) (subject_len - prefix_len));
	subject[subject_len] = '\0';
	status = natsConnection_Publish(side->nc, subject, NULL, 0);
	free(subject);
	if (status == NATS_OK)
		status = natsConnection_FlushTimeout(side->nc, config->connect_timeout_ms);
	if (status == NATS_OK || natsConnection_GetLastError(side->nc, &words) == NATS_NOT_PERMITTED)
		return LINE_PASSES;
	return words != NULL && strcasestr(words, "control line") != NULL ? LINE_TOO_LONG : LINE_UNKNOWN;
}

/*
 * The server tells nobody its max_control_line. It closes the connection of a
 * client that exceeds it, and a client that is still writing may never read why.
 * So the limit is found by trial, beginning with a suspected length. Returns the
 * shortest length that is known to be too long, or 0. known is the last result.
 */
int
broker_side_measure_line(BrokerSide *side, int suspect, int known)
{
	LineVerdict verdict = try_line(side, suspect);
	int passes = BROKER_SAFE_LINE;
	int too_long = suspect;

	if (verdict != LINE_TOO_LONG)
		return verdict == LINE_PASSES && known <= suspect ? 0 : known;
	/* As a rule the limit is what it was, and then one more trial proves that. */
	if (known == suspect && try_line(side, known - 1) == LINE_PASSES)
		return known;
	while (too_long - passes > 1 && verdict != LINE_UNKNOWN)
	{
		int length = passes + (too_long - passes) / 2;

		verdict = try_line(side, length);
		if (verdict == LINE_PASSES)
			passes = length;
		else if (verdict == LINE_TOO_LONG)
			too_long = length;
	}
	return too_long;
}
