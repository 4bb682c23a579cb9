/*
 * broker_watch.c
 *	  Keeps what is known of the stream and the server from going stale. Main
 *	  thread only.
 *
 * There are two kinds of look. When the stream seems to be gone, a full look is
 * repeated with back-off until the trouble has ended (broker_life.c). Otherwise a
 * glance follows a surprising answer, a reload, much publishing or much time. A
 * glance that sees nothing says nothing, so it never reports trouble by itself.
 */
#include <string.h>

#include "publish/broker_publish_internal.h"

#define SECOND_US INT64_C(1000000)

/* Each glance costs a connection, so surprises cause at most one in this time. */
#define SPACING_US SECOND_US

/* Between routine glances: the shorter time is for storage that can run full, and for a stream that is not seen. */
#define ROUTINE_US (120 * SECOND_US)
#define ATTENTIVE_US (20 * SECOND_US)

/* A glance is due when this fraction of the storage was published since the last one. */
#define STORAGE_FRACTION 50

/* A line is refused only by a limit that was measured so recently. */
#define LINE_FRESH_US (2 * SECOND_US)

/* A leader that has just stepped down answers with this status, and without an err_code. */
#define ERR_NOT_LEADER 503

/* The smaller of the limits at which the stream stops taking messages; 0 if there is none. */
static int64_t
storage_limit(const OutboxStreamFacts *facts)
{
	int64_t own = facts->discards_new ? facts->max_bytes : 0;

	return own != 0 && (facts->account_max_bytes == 0 || own < facts->account_max_bytes) ? own : facts->account_max_bytes;
}

void
broker_watch_glance_soon(Broker *broker)
{
	int64_t at_us = broker->looked_us + SPACING_US;

	if (broker->link != NULL && at_us < broker->glance_at_us)
		broker->glance_at_us = at_us;
}

static void
plan_glance(Broker *broker)
{
	const OutboxStreamFacts *facts = &broker->stream.facts;
	bool attentive = !facts->seen || storage_limit(facts) != 0 || (facts->discards_new && facts->max_messages != 0);
	int64_t at_us = broker->looked_us + (attentive ? ATTENTIVE_US : ROUTINE_US);

	if (broker->suspect_line != 0)
		at_us = broker->looked_us;
	else if (!broker->settings->config.stream_watch)
		return;
	if (at_us < broker->glance_at_us)
		broker->glance_at_us = at_us;
}

/* Takes the result of an attempt that has ended, or has been given up (NULL), while we are online. True if the stream seems to be gone. */
bool
broker_watch_note(Broker *broker, const BrokerAttempt *attempt)
{
	bool answered = attempt != NULL && attempt->error[0] == '\0';
	bool was_seen = broker->stream.facts.seen;

	broker->looked_us = broker_now_us();
	if (attempt == NULL || attempt->errand.suspect_line != 0)
	{
		broker->suspect_line = 0;
		broker->line_measured_us = broker->looked_us;
	}
	if (answered && (!attempt->errand.glance || attempt->sight == BROKER_SIGHT_SEEN))
	{
		memcpy(broker->stream_text, attempt->stream_text, BROKER_TEXT_SIZE);
		broker->stream = attempt->stream;
		broker->sight = attempt->sight;
		broker->is_put_off = attempt->errand.paused && attempt->sight == BROKER_SIGHT_ABSENT && attempt->stream_text[0] != '\0';
		broker->looks++;
	}
	if (answered)
	{
		broker->stream.too_long_line = attempt->stream.too_long_line;
		broker->stream.info_denied = attempt->stream.info_denied;
		broker->is_in_sight = attempt->sight == BROKER_SIGHT_SEEN;
	}
	broker->link->stream = broker->stream;
	plan_glance(broker);
	return answered && attempt->errand.glance && was_seen && (attempt->sight == BROKER_SIGHT_ABSENT || attempt->sight == BROKER_SIGHT_NO_API);
}

bool
broker_awaits_check(const Broker *broker)
{
	const BrokerMark *mark = broker->mark;
	const BrokerStream *stream = &broker->stream;
	bool was_ever_seen = mark->witness.sequence != 0 || mark->witness.created_ns != 0;

	if (mark->sequence == 0 && !mark->refilled)
		return false;
	if (broker->state != BROKER_ONLINE)
		return true;
	if (broker->is_in_sight)
		return broker->claim.is_open;
	/* No check will come for a stream that the API does not show to this user. */
	return was_ever_seen && !stream->info_denied && !stream->hidden && !stream->acks_unseen;
}

/* An acknowledgement proves that a stream which the API doesn't show is there after all. */
void
broker_watch_acked(Broker *broker, int64_t size)
{
	int64_t limit = storage_limit(&broker->stream.facts);

	broker->acked_bytes += size;
	broker->stream.acks_unseen = !broker->stream.facts.seen;
	if (limit != 0 && broker->acked_bytes > limit / STORAGE_FRACTION && broker->settings->config.stream_watch)
		broker_watch_glance_soon(broker);
	if (broker->stream_text[0] != '\0' && broker->sight == BROKER_SIGHT_NO_API)
	{
		broker->stream_text[0] = '\0';
		broker->stream.hidden = true;
		broker->recheck.next_at_us = BROKER_NEVER;
		broker->looks++;
		broker_watch_glance_soon(broker);
	}
}

/* Somebody else has answered. Unless the API has shown that the subjects are our stream's, they may not be. */
void
broker_watch_foreign_answer(Broker *broker)
{
	if (!broker->stream.facts.seen && !broker->stream.hidden)
		broker->stream.subjects.length = broker->link->stream.subjects.length = 0;
}

/*
 * JetStream has the same codes for storage that is full for now and for a message
 * that would not fit into empty storage. The second is the message's own fault.
 */
void
broker_watch_refused(Broker *broker, int64_t size, int64_t wire_size, BrokerOutcome *outcome)
{
	const OutboxStreamFacts *facts = &broker->stream.facts;
	bool over_stream = outcome->code == JSStreamStoreFailedErr && facts->max_bytes != 0 && size > facts->max_bytes;
	bool over_account = outcome->code == JSAccountResourcesExceededErr && facts->account_max_bytes != 0 && size > facts->account_max_bytes;

	broker_watch_glance_soon(broker);
	outcome->may_pass = outcome->code == JSClusterNotAvailErr || outcome->code == ERR_NOT_LEADER ||
		(outcome->code == JSStreamStoreFailedErr && strstr(outcome->text, "closed") != NULL);
	if (outcome->count > 1)
		return;
	/* The limit may have been lowered since the last glance, and the answer does not name it. */
	if (outcome->code == JSStreamMessageExceedsMaximumErr && facts->max_message_size != 0 && wire_size > facts->max_message_size)
		broker_text(outcome->text, "%lld bytes with headers are over the stream's max_msg_size of %lld", (long long) wire_size,
					(long long) facts->max_message_size);
	else if (outcome->code == JSStreamMessageExceedsMaximumErr)
		broker_text(outcome->text, "%lld bytes with headers are over the stream's max_msg_size", (long long) wire_size);
	if (over_account || (over_stream && strstr(outcome->text, "maximum bytes") != NULL))
		broker_text(outcome->text, "%lld bytes can never be stored: the %s is %lld (JetStream error %d: %s)", (long long) size,
					over_stream ? "stream's max_bytes" : "account's limit", (long long) (over_stream ? facts->max_bytes : facts->account_max_bytes),
					outcome->code, outcome->text);
	/* Older servers spell it "message to large". */
	else if (outcome->code == JSStreamStoreFailedErr && strncmp(outcome->text, "message to", strlen("message to")) == 0 && strstr(outcome->text, " large") != NULL)
		broker_text(outcome->text, "%lld bytes can never be stored (JetStream error %d: %s)", (long long) size, outcome->code, outcome->text);
	else
		return;
	outcome->code = outcome->status = 0;
}

/* Whether the message that was just refused for its line must wait until the limit is measured again. */
bool
broker_watch_doubts_line(Broker *broker)
{
	int64_t now_us = broker_now_us();

	if (!broker->link->line_refused || now_us - broker->line_measured_us < LINE_FRESH_US)
		return false;
	broker->suspect_line = broker->stream.too_long_line;
	if (broker->attempt == NULL)
		broker->glance_at_us = now_us;
	return true;
}
