/*
 * broker_outcome.c
 *	  What became of each message: answered, denied, timed out, lost. Main thread
 *	  only; the connection's life is broker.c's.
 */
#include <stdlib.h>
#include <string.h>

#include "publish/broker_publish_internal.h"

/* Exchanges the used-up replies for the link's new ones. */
static void
fetch_replies(Broker *broker)
{
	BrokerLink *link = broker->link;
	BrokerReply *empty = broker->replies;
	int			empty_capacity = broker->reply_capacity;

	pthread_mutex_lock(&link->gate);
	broker->replies = link->replies;
	broker->reply_count = link->reply_count;
	broker->reply_capacity = link->reply_capacity;
	link->replies = empty;
	link->reply_count = 0;
	link->reply_capacity = empty_capacity;
	pthread_mutex_unlock(&link->gate);
	broker->replies_at = 0;
}

/*
 * Denies the messages in flight to the subject that the server names. It does so
 * once for each of them: what was said for the first needs no look for the rest.
 */
static void
take_denial(Broker *broker, const char *text)
{
	char		subject[BROKER_TEXT_SIZE];
	bool		cut;
	int			len;

	if (text == NULL)
		return;
	if (broker_duplicate_is_denied(text))
	{
		broker_duplicate_deny(broker);
		return;
	}
	if (broker->denial_begun == broker->flight.begun && strcmp(text, broker->denial) == 0)
		return;
	len = broker_denial_subject(text, subject, &cut);
	if (len == 0 || broker_flight_deny(&broker->flight, subject, len, cut) == 0)
		broker_link_complain(broker->link, text);
	broker->denial_begun = broker->flight.begun;
	strncpy(broker->denial, text, sizeof(broker->denial) - 1);
}

/*
 * Returns an upper bound for the answer to STREAM.MSG.GET. It has headers and payload in base64, and JSON can take six
 * bytes for each byte of the subject.
 */
static int64_t
read_back_size(int64_t stored_size, int64_t wire_size)
{
	const int other_fields = 256;

	return wire_size * 4 / 3 + (stored_size - wire_size) * 6 + other_fields;
}

/* Stores the outcome of a message's own reply; false when it came too late for it, or is not the last one. */
static bool
report_reply(Broker *broker, const BrokerReply *reply, BrokerOutcome *outcome)
{
	uint32_t	slot;
	uint32_t	generation;
	int64_t		sent_us;
	int64_t		size;

	if (!broker_reply_token(broker->link, reply, &slot, &generation) ||
		!broker_flight_waits(&broker->flight, slot, generation))
		return false;
	size = broker->flight.slots[slot].size;
	sent_us = broker_flight_report(&broker->flight, slot, outcome, BROKER_BAD_REPLY);
	if (outcome->duplicate)
	{
		if (reply->msg != NULL)
			outbox_stored_message_types(broker_payload(reply->msg), (size_t) natsMsg_GetDataLength(reply->msg),
										outcome->stored_types, sizeof(outcome->stored_types));
		return true;
	}
	broker_reply_read(broker->link, reply, outcome);
	if (outcome->kind == BROKER_ACKED)
	{
		outcome->round_trip_us = (int) (reply->at_us - sent_us);
		outcome->is_large = read_back_size(size, broker->flight.slots[slot].wire_size) > atomic_load(&broker->link->max_payload);
		broker->reconnect.pause_us = 0;
		broker->recheck.pause_us = 0;
		broker_watch_acked(broker, size * outcome->count);
		if (broker->mark != NULL)
			broker_mark_acked(broker, broker->flight.slots[slot].number, outcome);
		return !broker_duplicate_ask(broker, outcome);
	}
	if (outcome->kind == BROKER_REFUSED && outcome->code != JSStreamNotMatchErr)
		broker_watch_refused(broker, size, broker->flight.slots[slot].wire_size, outcome);
	else
	{
		broker_watch_foreign_answer(broker);
		broker_life_suspect_stream(broker);
	}
	return true;
}

/* Whether the reply brought an outcome. */
static bool
settle_reply(Broker *broker, const BrokerReply *reply, BrokerOutcome *outcome)
{
	bool		reported = false;

	if (reply->kind == BROKER_REPLY_DENIED)
		take_denial(broker, reply->text);
	else if (reply->kind == BROKER_REPLY_UNHEARD)
	{
		broker_flight_note_unheard(&broker->flight);
		broker_life_suspect_stream(broker);
	}
	else
		reported = report_reply(broker, reply, outcome);
	broker_trash_add(&broker->trash, reply->msg);
	free(reply->text);
	return reported;
}

/* What the server has answered. */
int
broker_outcome_report_replies(Broker *broker, BrokerOutcome *outcomes, int max)
{
	int			count = 0;

	while (count < max)
	{
		if (broker->replies_at == broker->reply_count)
		{
			if (broker->link == NULL)
				break;
			fetch_replies(broker);
			if (broker->reply_count == 0)
			{
				broker_flight_find_unheard(&broker->flight);
				break;
			}
		}
		if (settle_reply(broker, &broker->replies[broker->replies_at++], &outcomes[count]))
			count++;
	}
	return count;
}

/* Silence and "no responders" are only symptoms while the stream has known trouble, and must not hide it. */
static void
add_cause(const Broker *broker, BrokerOutcome *outcome)
{
	if (broker->stream_text[0] != '\0')
		broker_text(outcome->text, "%s: %s", outcome->text, broker->stream_text);
}

/*
 * No server listens to a stream's subjects during an election or a restart. So "no responders" is final only if
 * the leader has said that the subject is not its own, or if the API has answered and has never shown the stream.
 */
static bool
may_be_heard_later(const Broker *broker, const char *subject)
{
	if (subject == NULL || outbox_subject_list_covers(&broker->stream.subjects, subject) || broker->sight == BROKER_SIGHT_NONE)
		return true;
	return broker->sight != BROKER_SIGHT_SEEN && broker->stream.extent.created[0] != '\0';
}

static int
report_ended(Broker *broker, BrokerOutcome *outcomes, int max)
{
	int			count = 0;

	while (count < max && broker_flight_any_ended(&broker->flight))
	{
		const BrokerSlot *slot = &broker->flight.slots[broker->flight.ended.head];
		bool		may_pass = slot->ended == BROKER_NO_RESPONDERS && may_be_heard_later(broker, slot->subject);

		broker_flight_report_ended(&broker->flight, &outcomes[count]);
		outcomes[count].may_pass = may_pass;
		if (outcomes[count].kind == BROKER_LOST)
			memcpy(outcomes[count].text, broker->lost_text, BROKER_TEXT_SIZE);
		else if (outcomes[count].kind == BROKER_NO_RESPONDERS)
			add_cause(broker, &outcomes[count]);
		count++;
	}
	return count;
}

/* What the server has complained of since the publish may be the reason. */
static void
describe_timeout(const Broker *broker, int64_t sent_us, BrokerOutcome *outcome)
{
	int			timeout_ms = broker->settings->config.ack_timeout_ms;
	BrokerLink *link = broker->link;
	char		complaint[BROKER_TEXT_SIZE] = "";

	pthread_mutex_lock(&link->lock);
	if (link->complaint_us >= sent_us)
		memcpy(complaint, link->complaint, sizeof(complaint));
	pthread_mutex_unlock(&link->lock);
	if (complaint[0] != '\0')
		broker_text(outcome->text, "no acknowledgement within %d ms; the server reported: %s",
					timeout_ms, complaint);
	else
		broker_text(outcome->text, "no acknowledgement within %d ms", timeout_ms);
}

/* When the next message times out. */
int64_t
broker_outcome_timeout_us(const Broker *broker)
{
	int			oldest = broker->flight.waiting.head;

	if (oldest < 0)
		return BROKER_NEVER;
	return broker->flight.slots[oldest].sent_us + (int64_t) broker->settings->config.ack_timeout_ms * 1000;
}

static int
report_timeouts(Broker *broker, int64_t now_us, BrokerOutcome *outcomes, int max)
{
	int			count = 0;

	while (count < max && now_us >= broker_outcome_timeout_us(broker))
	{
		int64_t		sent_us = broker_flight_report(&broker->flight, (uint32_t) broker->flight.waiting.head, &outcomes[count], BROKER_TIMED_OUT);

		describe_timeout(broker, sent_us, &outcomes[count]);
		add_cause(broker, &outcomes[count]);
		broker_watch_glance_soon(broker);
		/* Something may have been on its way when it fell silent. */
		if (atomic_load(&broker->link->last_read_us) < (sent_us + now_us) / 2)
			broker_link_ask(broker->link, now_us);
		count++;
	}
	return count;
}

/* What will never be answered. */
int
broker_outcome_report(Broker *broker, int64_t now_us, BrokerOutcome *outcomes, int max)
{
	int			count = report_ended(broker, outcomes, max);

	return count + report_timeouts(broker, now_us, outcomes + count, max - count);
}
