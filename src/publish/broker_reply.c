/*
 * broker_reply.c
 *	  The answers: the token that says whose an answer is, the way to the main
 *	  thread if another one has read it, and what an answer means.
 *
 * natsMsg_Destroy() leaves a message to the library's garbage collector, a thread
 * that it wakes for each. So messages are freed here where the library allows
 * it; else broker_trash_*() saves them up and destroys them together.
 */
#include <stdlib.h>
#include <string.h>

#include "publish/broker_publish_internal.h"
#include "wire/ack.h"
#include "wire/encode.h"

/* More unread answers than this are not answers to us. */
#define MAX_UNREAD_REPLIES (1 << 20)

/* A stream can gain replicas at any time, so their number is trusted only for this long. */
#define STREAM_FRESH_US (10 * INT64_C(1000000))

/* Exported by libnats, but no part of its interface: NULL in a build that hides it. */
extern void natsMsg_free(void *msg) __attribute__((weak));

static const char token_digits[] = "0123456789abcdef";

/* False: not a token of ours. */
static bool
parse_token(const char *token, uint32_t *slot, uint32_t *generation)
{
	uint64_t	value = 0;

	for (int i = 0; i < BROKER_TOKEN_LEN; i++)
	{
		int			digit = outbox_decode_hex_digit(token[i]);

		if (digit < 0 || token[i] != token_digits[digit])
			return false;
		value = value << 4 | (uint64_t) digit;
	}
	if (token[BROKER_TOKEN_LEN] != '\0')
		return false;
	*slot = (uint32_t) (value >> 32);
	*generation = (uint32_t) value;
	return true;
}

void
broker_token_write(char *target, uint32_t slot, uint32_t generation)
{
	uint64_t	value = (uint64_t) slot << 32 | generation;

	for (int i = BROKER_TOKEN_LEN - 1; i >= 0; i--)
	{
		target[i] = token_digits[value & 15];
		value >>= 4;
	}
	target[BROKER_TOKEN_LEN] = '\0';
}

/*
 * Any thread. Leaves a reply for broker_poll(), which owns its message and text
 * from then on. True: it is the first one there, so the main thread is to be
 * woken by whoever isn't it. A reply that finds no memory is dropped; its message
 * then times out, which is a true outcome.
 */
bool
broker_reply_push(BrokerLink *link, const BrokerReply *reply)
{
	bool		first;
	bool		pushed;

	pthread_mutex_lock(&link->gate);
	first = link->reply_count == 0;
	if (link->reply_count == link->reply_capacity && link->reply_count < MAX_UNREAD_REPLIES)
	{
		int			capacity = link->reply_capacity == 0 ? 1024 : 2 * link->reply_capacity;
		BrokerReply *grown = realloc(link->replies, (size_t) capacity * sizeof(BrokerReply));

		if (grown != NULL)
		{
			link->replies = grown;
			link->reply_capacity = capacity;
		}
	}
	pushed = link->reply_count < link->reply_capacity;
	if (pushed)
		link->replies[link->reply_count++] = *reply;
	pthread_mutex_unlock(&link->gate);

	if (!pushed)
		broker_reply_free(reply);
	return pushed && first;
}

void
broker_reply_free(const BrokerReply *reply)
{
	natsMsg_Destroy(reply->msg);
	free(reply->text);
}

/* nats-server names the stream in each of its refusals, and only the configured stream can refuse a message. Any other error stays a bad reply. */
static void
read_error(const BrokerLink *link, const AckReply *ack, BrokerOutcome *outcome)
{
	const char *reason = ack->description[0] != '\0' ? ack->description : "no reason was given";

	if (ack->stream[0] == '\0')
		broker_text(outcome->text, "answered with an error that names no stream: %s", reason);
	else if (ack->error_code == 0)
		broker_text(outcome->text, "answered with an error without a code: %s", reason);
	else if (strcmp(ack->stream, link->settings->config.stream) != 0 && ack->error_code != JSStreamNotMatchErr)
	{
		outcome->kind = BROKER_NO_RESPONDERS;
		broker_text(outcome->text, "another stream, \"%s\", takes the subject and answered with error %d: %s",
					ack->stream, ack->error_code, reason);
	}
	else
	{
		outcome->kind = BROKER_REFUSED;
		outcome->code = ack->error_code;
		outcome->status = ack->status;
		broker_text(outcome->text, "%s", reason);
		if (strcmp(ack->stream, link->settings->config.stream) != 0)
			broker_text(outcome->text, "%s: these subjects belong to stream \"%s\"", reason, ack->stream);
	}
}

/*
 * Sequence 0 has two meanings. From nats-server 2.10.14 on, a replicated stream
 * remembers an id with it before the message is stored, and even if it never
 * is. Up to 2.10.18, a stream with interest retention remembers it for a message
 * that it has accepted and that no consumer wanted. The second meaning is
 * certain only for a stream that was just seen to have a single replica.
 */
static bool
is_accepted(const BrokerLink *link, const AckReply *ack, int64_t at_us)
{
	int64_t		seen_us = link->stream.single_interest_us;

	return ack->sequence != 0 || (seen_us != 0 && at_us - seen_us < STREAM_FRESH_US);
}

/* Main thread. Sets the outcome's kind and what belongs to it. */
void
broker_reply_read(const BrokerLink *link, const BrokerReply *reply, BrokerOutcome *outcome)
{
	AckReply	ack;

	if (reply->kind == BROKER_REPLY_REFUSED)
	{
		outcome->kind = BROKER_REFUSED;
		broker_text(outcome->text, "%s", reply->text != NULL ? reply->text : "out of memory");
		return;
	}
	ack_parse(broker_payload(reply->msg), (size_t) natsMsg_GetDataLength(reply->msg), &ack);
	outcome->kind = BROKER_BAD_REPLY;
	if (ack.kind == ACK_ERROR)
		read_error(link, &ack, outcome);
	else if (ack.kind == ACK_MALFORMED)
		broker_text(outcome->text, "the answer is not a JetStream acknowledgement");
	else if (strcmp(ack.stream, link->settings->config.stream) != 0)
		broker_text(outcome->text, "acknowledged by another stream, \"%s\"", ack.stream);
	else if (!is_accepted(link, &ack, reply->at_us))
		broker_text(outcome->text, "answered with sequence 0: the stream knows the message's id and has not confirmed that it is stored");
	else if (outcome->count > 1 && (ack.count != (uint64_t) outcome->count || ack.duplicate))
	{
		/* A server that doesn't know batches stores their messages one by one, each or not. */
		broker_text(outcome->text, "acknowledged, but not as a batch of %d messages", outcome->count);
	}
	else
	{
		outcome->kind = BROKER_ACKED;
		outcome->text[0] = '\0';
		outcome->duplicate = ack.duplicate;
		outcome->sequence = ack.sequence;
	}
}

/* Main thread. Finds out whose reply it is; false: nobody's. */
bool
broker_reply_token(const BrokerLink *link, const BrokerReply *reply,
				   uint32_t *slot, uint32_t *generation)
{
	const char *subject;

	if (reply->kind == BROKER_REPLY_REFUSED)
	{
		*slot = reply->slot;
		*generation = reply->generation;
		return true;
	}
	subject = natsMsg_GetSubject(reply->msg);
	return strncmp(subject, link->reply_subject, (size_t) link->prefix_len) == 0 &&
		parse_token(subject + link->prefix_len, slot, generation);
}

/* Any thread. False, and the message is as it was, with a library that isn't known to allow it. */
bool
broker_free_at_once(natsMsg *msg)
{
	if (natsMsg_free == NULL || nats_GetVersionNumber() > BROKER_LIBRARY_KNOWN_UP_TO)
		return false;
	natsMsg_free(msg);
	return true;
}

/* Destroys the messages saved up. */
void
broker_trash_empty(BrokerTrash *trash)
{
	for (int i = 0; i < trash->count; i++)
		natsMsg_Destroy(trash->messages[i]);
	trash->count = 0;
	trash->bytes = 0;
}

/* Frees a message, or saves it up for destruction, as long as the heap isn't too large. */
void
broker_trash_add(BrokerTrash *trash, natsMsg *msg)
{
	if (msg == NULL || broker_free_at_once(msg))
		return;
	trash->messages[trash->count++] = msg;
	trash->bytes += natsMsg_GetDataLength(msg);
	if (trash->count == BROKER_TRASH_SIZE || trash->bytes > BROKER_TRASH_BYTES)
		broker_trash_empty(trash);
}
