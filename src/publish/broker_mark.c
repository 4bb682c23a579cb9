/*
 * broker_mark.c
 *	  Notices that a stream no longer has what it has acknowledged. Main thread only.
 *
 * The mark says how far the stream has got. Acknowledgements and looks at the
 * stream are held against it. A look counts only against the claim, which is the
 * mark from before the look began. The claim of a new connection stays until it is
 * decided, because that connection's acknowledgements would cover the traces.
 *
 * A new time of creation proves nothing by itself: nats-server 2.9 and 2.10 report the
 * time of their previous start for a stream that was updated since then.
 *
 * Nor does "stream not found": a member of a cluster says so until it has applied its
 * log or recovered the stream, however long that takes. So an absence is noted, and
 * the stream is judged when it is there again.
 */
#include "publish/broker_publish_internal.h"

/* The time between the looks at a claim that is not decided. */
#define AGAIN_US (2 * INT64_C(1000000))

/* The owner has put another mark in place. */
void
broker_mark_replaced(Broker *broker)
{
	broker->claim = (BrokerClaim) {0};
	broker->mark_begun = broker->flight.begun;
	broker_watch_glance_soon(broker);
}

/* The stream has acknowledged this sequence, perhaps to somebody else. */
void
broker_mark_raise(Broker *broker, uint64_t sequence)
{
	BrokerMark *mark = broker->mark;

	if (sequence <= mark->sequence)
		return;
	/* The first look after that finds the witness. After a leap, another relay may have created the stream again. */
	if (mark->sequence == 0 || sequence - mark->sequence > BROKER_SEQUENCE_GAP / 2)
		broker_watch_glance_soon(broker);
	mark->sequence = sequence;
	broker->mark_begun = broker->flight.begun;
}

/* The owner finds the reason in the mark. From here on, the mark describes the stream as it is now. */
static void
begin_again(Broker *broker, uint64_t sequence)
{
	BrokerMark *mark = broker->mark;

	mark->sequence = sequence;
	mark->named.sequence = 0;
	mark->witness = (BrokerWitness) {0};
	mark->in_doubt = mark->absent = false;
	mark->alarmed = true;
	broker_mark_replaced(broker);
}

/* Takes the acknowledgement of the message with this number of the flight. Those of messages that were in flight together may come in any order. */
void
broker_mark_acked(Broker *broker, uint64_t number, const BrokerOutcome *outcome)
{
	BrokerMark *mark = broker->mark;

	if (outcome->sequence > mark->sequence)
		broker_mark_raise(broker, outcome->sequence);
	else if (outcome->duplicate || outcome->sequence == 0)
		return;
	else if (number <= broker->mark_begun || broker->stream.extent.forgets_unwanted)
		broker_watch_glance_soon(broker);
	else
	{
		broker_text(mark->loss, "it had acknowledged sequence %llu, and then gave sequence %llu to a new message",
					(unsigned long long) mark->sequence, (unsigned long long) outcome->sequence);
		begin_again(broker, outcome->sequence);
	}
}

/* Before an attempt. Returns the message that it should look for, which has sequence 0 if there is none. */
BrokerNamed
broker_mark_claim(Broker *broker, bool connect)
{
	BrokerClaim *claim = &broker->claim;

	if (broker->mark == NULL)
		return (BrokerNamed) {0};
	if (connect || !claim->is_open)
		*claim = (BrokerClaim) {.is_open = connect, .sequence = broker->mark->sequence, .named = broker->mark->named, .refilled = broker->mark->refilled};
	return claim->is_open ? claim->named : (BrokerNamed) {0};
}

/*
 * A stream of that name has had the witness's sequence, but this one has stored it, or an earlier one, only later.
 * An interest stream without consumers keeps no message that could tell. There, the evidence is that its recorded
 * consumers are gone. A stream that only other streams read has never shown any.
 */
static bool
is_another_stream(const BrokerWitness *witness, const BrokerStream *stream)
{
	const OutboxStreamExtent *extent = &stream->extent;

	if (witness->created_ns == 0 || outbox_stream_time_ns(extent->created) == witness->created_ns)
		return false;
	return (stream->facts.interest_retention && witness->had_consumers && extent->consumers == 0) ||
		(stream->facts.messages > 0 && (uint64_t) extent->first_sequence <= witness->sequence && outbox_stream_time_ns(extent->first_time) > witness->stored_ns);
}

/* The stream was created to begin after a sequence that one of its name has had. After a loss, the mark itself is at the base. */
static bool
begins_later(const Broker *broker, uint64_t base)
{
	const BrokerClaim *claim = &broker->claim;
	uint64_t had = broker->mark->witness.sequence != 0 ? broker->mark->witness.sequence : claim->named.sequence;

	return (had != 0 && had <= base) || (claim->sequence != 0 && claim->sequence < base);
}

/* Writes the reason to the mark if the look proves a loss. */
static bool
finds_loss(Broker *broker, const BrokerAttempt *attempt)
{
	const BrokerStream *stream = &attempt->stream;
	BrokerClaim *claim = &broker->claim;
	BrokerMark *mark = broker->mark;
	/* Lower sequences prove no loss if a restart can take them back, and the stream is still the same one. */
	bool may_go_back = stream->extent.forgets_unwanted && outbox_stream_time_ns(stream->extent.created) == mark->witness.created_ns;
	bool is_behind = !may_go_back && (uint64_t) stream->extent.last_sequence < claim->sequence;

	if (!is_behind)
		claim->behind_since_us = 0;
	else if (claim->behind_since_us == 0)
		claim->behind_since_us = broker->looked_us;
	if (is_another_stream(&mark->witness, stream) || begins_later(broker, (uint64_t) stream->extent.base_sequence))
		broker_text(mark->loss, "it was created again at %s", stream->extent.created);
	else if (attempt->named_is_replaced && !may_go_back)
		broker_text(mark->loss, "it had stored event %s at sequence %llu, and now has another message there", claim->named.id, (unsigned long long) claim->named.sequence);
	else if (is_behind && (stream->facts.replicas <= 1 || broker->looked_us - claim->behind_since_us >= BROKER_NEW_LEADER_US))
		broker_text(mark->loss, "it had acknowledged sequence %llu, and then ended at sequence %lld", (unsigned long long) claim->sequence, (long long) stream->extent.last_sequence);
	else
		return false;
	return true;
}

/* The leaders of a stream have clocks of their own, so its first message may seem to be the later one. */
static void
take_witness(BrokerMark *mark, const BrokerStream *stream)
{
	int64_t first_ns = outbox_stream_time_ns(stream->extent.first_time);
	int64_t last_ns = outbox_stream_time_ns(stream->extent.last_time);

	if (mark->sequence > 0 && stream->extent.last_sequence > stream->extent.base_sequence && last_ns > 0)
		mark->witness = (BrokerWitness) {(uint64_t) stream->extent.last_sequence, first_ns > last_ns ? first_ns : last_ns, outbox_stream_time_ns(stream->extent.created), false};
	else if (stream->facts.interest_retention && mark->witness.sequence == 0)
		mark->witness.created_ns = outbox_stream_time_ns(stream->extent.created);
	mark->witness.had_consumers = stream->facts.interest_retention && stream->extent.consumers > 0;
}

/* Takes an answer of the stream's leader. */
static void
judge(Broker *broker, const BrokerAttempt *attempt)
{
	BrokerClaim *claim = &broker->claim;
	BrokerMark *mark = broker->mark;
	uint64_t last = (uint64_t) attempt->stream.extent.last_sequence;

	if (finds_loss(broker, attempt))
	{
		begin_again(broker, last < mark->sequence ? last : mark->sequence);
		broker_mark_raise(broker, (uint64_t) attempt->stream.extent.base_sequence);
		return;
	}
	claim->is_open = claim->behind_since_us != 0;
	if (claim->is_open)
		return;
	mark->absent = false;
	if (claim->refilled)
	{
		broker_mark_raise(broker, last);
		mark->refilled = false;
	}
	take_witness(mark, &attempt->stream);
}

/* Takes the result of an attempt, which is NULL if it got no answer. */
void
broker_mark_look(Broker *broker, const BrokerAttempt *attempt)
{
	BrokerClaim *claim = &broker->claim;
	BrokerSight sight = attempt != NULL ? attempt->sight : BROKER_SIGHT_NONE;

	if (broker->mark == NULL)
		return;
	if (claim->sequence == 0 && !claim->refilled)
	{
		claim->is_open = false;
		/* An interest stream that has lost its consumers would also drop the first events of a database. */
		if (sight == BROKER_SIGHT_SEEN && attempt->stream.facts.interest_retention)
			judge(broker, attempt);
		/* The mark was set while the look was under way. */
		if (broker->mark->sequence > 0 || broker->mark->refilled)
			broker_watch_glance_soon(broker);
	}
	else if (sight == BROKER_SIGHT_SEEN)
		judge(broker, attempt);
	else
	{
		claim->behind_since_us = 0;
		if (sight == BROKER_SIGHT_ABSENT || (sight == BROKER_SIGHT_NO_API && attempt->stream.hidden))
			broker->mark->absent = !attempt->stream.hidden;
		claim->is_open |= broker->mark->absent;
	}
	broker->mark->in_doubt = claim->behind_since_us != 0;
	/* A stream that is missing is looked for anyway, and one that the API doesn't show can't be judged. */
	if (claim->is_open && (sight == BROKER_SIGHT_SEEN || sight == BROKER_SIGHT_NONE) && broker->glance_at_us > broker->looked_us + AGAIN_US)
		broker->glance_at_us = broker->looked_us + AGAIN_US;
}
