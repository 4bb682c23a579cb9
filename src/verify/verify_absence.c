/*
 * verify_absence.c
 *	  Decides whether a stream would hold an absent event now, had it lost nothing.
 *
 * The limits of count and size keep the newest messages, so the answer depends on how
 * much was stored after the event. That is known only within bounds, because the log
 * orders events by the batches in which they were recorded, and within a batch only
 * for each aggregate. A walk from the newest event gives the lower bound, and a walk
 * from the oldest gives the upper one. An event is expired if the lower bound exceeds
 * a limit, missing if the upper one does not, and otherwise unverifiable.
 */
#include "postgres.h"

#include "runtime/settings.h"
#include "verify/verify_private.h"

/* Several relays record their acknowledgements out of order by less than this. */
#define RECORD_JITTER_US USECS_PER_SEC

#define REPLAY_HINT "; outbox.replay() can send it"

const VerifyMeaning outbox_verify_reasons[] = {
	[VERIFY_NO_STREAM] = {VERIFY_MISSING, "the stream does not exist"},
	[VERIFY_NOT_THERE] = {VERIFY_MISSING, "the stream does not have it, and its limits would have kept it"},
	[VERIFY_NOT_DUE] = {VERIFY_MISSING, "the stream has lost its schedule; a repair sends it only after its not_before"},
	[VERIFY_OVERTAKES] = {VERIFY_MISSING, "a repair leaves it out, because the stream has a later event with a lower ce-sequence; replay its aggregate"},
	[VERIFY_NO_ROOM] = {VERIFY_MISSING, "it was not repaired, because the limits of its route's stream leave no room for it" REPLAY_HINT},
	[VERIFY_REFUSED] = {VERIFY_MISSING, "its repair was refused: "},
	[VERIFY_BY_AGE] = {VERIFY_EXPIRED, "it is older than max_age, or than its Nats-TTL"},
	[VERIFY_BY_COUNT] = {VERIFY_EXPIRED, "later messages have displaced it, by max_msgs"},
	[VERIFY_BY_BYTES] = {VERIFY_EXPIRED, "later messages have displaced it, by max_bytes"},
	[VERIFY_CONSUMED] = {VERIFY_UNVERIFIABLE, "a stream with interest or work-queue retention removes what is consumed, and is not read" REPLAY_HINT},
	[VERIFY_NO_ORIGIN] = {VERIFY_UNVERIFIABLE, "it is not in this stream, and no stream is on record for it, as with an outside relay" REPLAY_HINT},
	[VERIFY_FORMER_STREAM] = {VERIFY_UNVERIFIABLE, "it is not in this stream, and version 1.0.0 may have published it to another one" REPLAY_HINT},
	[VERIFY_SAME_ID] = {VERIFY_UNVERIFIABLE, "a message has its given id, but another subject, time or replay, so it may be another producer's"},
	[VERIFY_PER_SUBJECT] = {VERIFY_UNVERIFIABLE, "the stream does not have it, and max_msgs_per_subject may have removed it" REPLAY_HINT},
	[VERIFY_NEAR_LIMIT] = {VERIFY_UNVERIFIABLE, "the stream does not have it, and a limit may or may not have removed it" REPLAY_HINT},
	[VERIFY_REROUTED] = {VERIFY_UNVERIFIABLE, "its route now leads to another stream, which may have had it and removed it" REPLAY_HINT},
	[VERIFY_TWICE] = {VERIFY_DUPLICATED, "it was stored again, outside the duplicate window"},
	[VERIFY_MAYBE_TWICE] = {VERIFY_DUPLICATED, "a second message has its given id and its subject: a copy, or another producer's"},
	[VERIFY_LATE] = {VERIFY_OUT_OF_ORDER, "it is stored after a later event of its aggregate"},
	[VERIFY_LATE_AFTER_FAILURE] = {VERIFY_OUT_OF_ORDER, "it has failed, and is stored after a later event of its aggregate, as after a redrive"},
};

/* Returns how long a stream keeps the event, in microseconds. */
static int64
lifetime(const OutboxStreamFacts *facts, bool allows_ttl, const VerifyEvent *event)
{
	int64 max_age = facts->max_age_ns != 0 ? facts->max_age_ns / 1000 : PG_INT64_MAX;

	if (!allows_ttl || event->ttl == 0)
		return max_age;
	return event->ttl == PG_INT64_MAX ? PG_INT64_MAX : Min(max_age, event->ttl * USECS_PER_SEC);
}

/* Judges by all that doesn't depend on other events. Only its server could say whether an absent stream takes Nats-TTL. */
static VerifyReason
judge_alone(const VerifyStream *stream, const VerifyEvent *event)
{
	const OutboxStreamFacts *facts = &stream->scan.facts;
	int64 life = lifetime(facts, facts->allows_ttl, event);
	int64 other_life = lifetime(facts, facts->allows_ttl || stream->scan.end == BROKER_SCAN_NO_STREAM, event);

	if (facts->interest_retention || facts->workqueue_retention)
		return VERIFY_CONSUMED;
	if ((event->flags & VERIFY_HAS_NO_ORIGIN) != 0)
		return VERIFY_NO_ORIGIN;
	if ((event->flags & VERIFY_STREAM_IS_ASSUMED) != 0)
		return VERIFY_FORMER_STREAM;
	if (stream->read_at - event->latest >= Max(life, other_life))
		return VERIFY_BY_AGE;
	if (facts->max_per_subject != 0)
		return VERIFY_PER_SUBJECT;
	return stream->read_at - event->earliest >= Min(life, other_life) ? VERIFY_NEAR_LIMIT : VERIFY_NOT_THERE;
}

/* Returns VERIFY_NOT_THERE if the stream can hold so much without dropping a message. */
static VerifyReason
judge_amount(const VerifyStream *stream, OutboxAmount amount)
{
	const OutboxStreamFacts *facts = &stream->scan.facts;

	if (!facts->discards_new && facts->max_messages != 0 && amount.messages > facts->max_messages)
		return VERIFY_BY_COUNT;
	return !facts->discards_new && facts->max_bytes != 0 && amount.bytes > facts->max_bytes ? VERIFY_BY_BYTES : VERIFY_NOT_THERE;
}

/* Returns what surely comes before the event in the walk, and counts the event for those that follow. */
static VerifyTally
step(VerifyWalk *walk, const VerifyEvent *event, VerifyTally own)
{
	VerifyTally before;

	if (event->latest != walk->latest)
		walk->earlier_batches = walk->all;
	if (event->latest != walk->latest || event->aggregate != walk->aggregate)
		walk->sure = walk->earlier_batches;
	walk->latest = event->latest;
	walk->aggregate = event->aggregate;
	before = walk->sure;
	walk->sure = (VerifyTally) {amount_max(before.stored, own.stored), amount_add(before.absent, own.absent)};
	walk->all = (VerifyTally) {amount_max(walk->all.stored, own.stored), amount_add(walk->all.absent, own.absent)};
	return before;
}

/* A stream without gaps has removed only at its beginning, which also places the events of the first message's batch. */
static bool
precedes_all_messages(const VerifyStream *stream, const VerifyEvent *event)
{
	const OutboxStreamExtent *extent = &stream->scan.extent;
	bool has_no_gaps = extent->first_sequence > extent->base_sequence + 1 && extent->last_sequence - extent->first_sequence + 1 == stream->scan.facts.messages;
	int64 margin = has_no_gaps ? 1 + (outbox_workers > 1 ? RECORD_JITTER_US : 0) : 0;

	if (event->latest < stream->head_recorded + margin)
		return true;
	return stream->has_clock && event->latest < outbox_stream_time_ns(extent->first_time) / 1000 + stream->clock_lag - stream->clock_doubt;
}

/* A replayed copy is larger than the event's own message with any headers that a relay may have added. */
static OutboxAmount
absent_amount(const VerifyEvent *event)
{
	if (event->sequence != 0 || ((event->flags & VERIFY_IS_REPLAYED) != 0 && event->routed == event->stream))
		return (OutboxAmount) {0};
	return (OutboxAmount) {1, event->bytes + VERIFY_REPLAY_BYTES};
}

/* The walk from the newest event. Replayed copies are larger than their events and out of place, so the events count instead. */
void
outbox_verify_weigh(VerifyStream *stream, VerifyEvent *event)
{
	OutboxAmount own = {1, event->bytes};
	OutboxAmount after = amount_less(stream->held, event->through);
	bool is_found = event->sequence != 0;
	VerifyTally counted = {0};
	VerifyTally newer;

	if (is_found)
		counted.stored = amount_add(after, own);
	else if ((event->flags & VERIFY_IS_EARLY) == 0 && judge_alone(stream, event) == VERIFY_NOT_THERE)
		counted.absent = own;
	newer = step(&stream->from_newest, event, counted);
	if (is_found || precedes_all_messages(stream, event))
		newer.stored = after;
	event->by_size = judge_amount(stream, amount_add(amount_add(amount_less(newer.stored, stream->scan.replayed), newer.absent), own));
	if (is_found && event->by_size != VERIFY_NOT_THERE)
		stream->outdated = amount_max(stream->outdated, event->through);
	stream->gone += !is_found;
	stream->absent = amount_add(stream->absent, absent_amount(event));
}

/* The walk from the oldest event. The result means nothing for an event that was found. */
VerifyReason
outbox_verify_judge(VerifyStream *stream, const VerifyStream *routed, const VerifyEvent *event)
{
	const BrokerScanResult *scan = &stream->scan;
	VerifyTally older = step(&stream->from_oldest, event, (VerifyTally) {event->through, absent_amount(event)});
	OutboxAmount most = amount_add(amount_less(stream->held, older.stored), amount_less(stream->absent, older.absent));
	VerifyReason reason = judge_alone(stream, event);
	VerifyReason by_route = judge_alone(routed, event);

	if (reason != VERIFY_NOT_THERE && reason != VERIFY_NEAR_LIMIT)
		return reason;
	if (event->by_size != VERIFY_NOT_THERE)
		return event->by_size;
	/* What the stream has removed at its beginning may have been other producers' messages, and newer than the event. */
	if (older.stored.messages == 0 && scan->extent.first_sequence > scan->extent.base_sequence + 1)
		most = amount_add(most, (OutboxAmount) {Max(scan->extent.last_sequence - scan->extent.base_sequence - scan->facts.messages - stream->gone, 0), scan->largest});
	if (reason == VERIFY_NEAR_LIMIT || judge_amount(stream, most) != VERIFY_NOT_THERE)
		return VERIFY_NEAR_LIMIT;
	/* A copy in the route's stream would count, but it can't be seen once it is consumed or too old. */
	if (by_route != VERIFY_NOT_THERE && by_route != VERIFY_PER_SUBJECT)
		return VERIFY_REROUTED;
	/* A replay would deliver it before its time. */
	if ((event->flags & VERIFY_IS_EARLY) != 0)
		return VERIFY_NOT_DUE;
	return scan->end == BROKER_SCAN_NO_STREAM ? VERIFY_NO_STREAM : VERIFY_NOT_THERE;
}
