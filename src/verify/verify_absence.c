/*
 * verify_absence.c
 *	  Decides whether an event that is not in its stream is missing or expired.
 *
 * JetStream doesn't say why a message has gone, and the ledger has no sequences.
 * So an event is expired only if the stream's limits would have removed it by now,
 * whatever else has happened. Limits of count and size remove the oldest messages.
 * They can't explain an event that was stored after a message that is still there,
 * and a stream that has room left has not lost its beginning to them alone.
 */
#include "postgres.h"

#include "verify/verify_private.h"

/* Several relays record their acknowledgements out of order by less than this. */
#define RECORD_JITTER_US USECS_PER_SEC

/* What subject and headers of a message are taken to need if the stream has none to show. */
#define ASSUMED_HEAD_BYTES 1024

const VerifyMeaning outbox_verify_reasons[] = {
	[VERIFY_NO_STREAM] = {VERIFY_MISSING, "the stream does not exist"},
	[VERIFY_NOT_THERE] = {VERIFY_MISSING, "the stream does not have it, and its limits would have kept it"},
	[VERIFY_NOT_DUE] = {VERIFY_MISSING, "the stream has lost its schedule; a repair sends it only after its not_before"},
	[VERIFY_BY_AGE] = {VERIFY_EXPIRED, "it is older than max_age, or than its Nats-TTL"},
	[VERIFY_BY_COUNT] = {VERIFY_EXPIRED, "later messages have displaced it, by max_msgs"},
	[VERIFY_BY_BYTES] = {VERIFY_EXPIRED, "later messages have displaced it, by max_bytes"},
	[VERIFY_CONSUMED] = {VERIFY_UNVERIFIABLE, "a stream with interest or work-queue retention removes what is consumed, and is not read"},
	[VERIFY_NO_ORIGIN] = {VERIFY_UNVERIFIABLE, "it is not in this stream, and no stream is on record for it, as with an outside relay"},
	[VERIFY_FORMER_STREAM] = {VERIFY_UNVERIFIABLE, "it is not in this stream, and version 1.0.0 may have published it to another one"},
	[VERIFY_SAME_ID] = {VERIFY_UNVERIFIABLE, "a message has its given id, but another subject, time or replay, so it may be another producer's"},
	[VERIFY_PER_SUBJECT] = {VERIFY_UNVERIFIABLE, "the stream does not have it, and max_msgs_per_subject may have removed it"},
	[VERIFY_NEAR_LIMIT] = {VERIFY_UNVERIFIABLE, "the stream does not have it, and a limit may or may not have removed it"},
	[VERIFY_TWICE] = {VERIFY_DUPLICATED, "it was stored again, outside the duplicate window"},
	[VERIFY_MAYBE_TWICE] = {VERIFY_DUPLICATED, "a second message has its given id and its subject: a copy, or another producer's"},
	[VERIFY_LATE] = {VERIFY_OUT_OF_ORDER, "it is stored after a later event of its aggregate"},
	[VERIFY_LATE_AFTER_FAILURE] = {VERIFY_OUT_OF_ORDER, "it has failed, and is stored after a later event of its aggregate, as after a redrive"},
};

static int64
count_holes(const BrokerScanResult *scan)
{
	return scan->facts.messages == 0 ? 0 : scan->extent.last_sequence - scan->extent.first_sequence + 1 - scan->facts.messages;
}

/* The server's clock may differ from ours, so the time of the stream's first message is converted. */
void
outbox_verify_absence_begin(VerifyAbsence *absence, const VerifyStream *stream)
{
	const BrokerScanResult *scan = &stream->scan;
	int64_t first_time;

	*absence = (VerifyAbsence) {.stream = stream, .head_time = PG_INT64_MAX, .holes = count_holes(scan), .has_gaps = true};
	if (scan->facts.messages > 0 && stream->has_clock && outbox_replay_parse_time(scan->extent.first_time, &first_time))
	{
		absence->head_time = first_time + stream->clock_lag;
		absence->head_doubt = stream->clock_doubt;
	}
}

/* Begins the second pass, with what the first one has counted. */
void
outbox_verify_absence_again(VerifyAbsence *absence)
{
	VerifyAbsence first = *absence;

	outbox_verify_absence_begin(absence, first.stream);
	absence->all_before = first.before;
	absence->has_gaps = first.between <= first.stream->removed_before_tail - first.stream->removed_before_head;
}

/* Returns how long the stream keeps the event, in microseconds, or 0 if there is no limit. */
static int64
lifetime(const OutboxStreamFacts *facts, const VerifyEvent *event)
{
	int64 max_age = facts->max_age_ns / 1000;

	if (!facts->allows_ttl || event->ttl == 0)
		return max_age;
	if (event->ttl == PG_INT64_MAX)
		return 0;
	return max_age == 0 ? event->ttl * USECS_PER_SEC : Min(max_age, event->ttl * USECS_PER_SEC);
}

typedef enum Place
{
	PLACE_BEFORE_HEAD,
	PLACE_AFTER_HEAD,
	PLACE_UNKNOWN
} Place;

static bool
is_recorded_after(const VerifyEvent *event, const VerifyEvent *other)
{
	return event->latest != other->latest ? event->latest > other->latest : event->position > other->position;
}

/* Events that were recorded together have one time. Then only a hole in the stream can put one after the head. */
static Place
find_place(VerifyAbsence *absence, const VerifyEvent *event)
{
	const VerifyEvent *head = &absence->stream->head;
	bool has_head = head->sequence != 0;
	bool is_later = has_head && is_recorded_after(event, head);

	if (event->earliest > absence->head_time || (has_head && event->latest > head->latest + RECORD_JITTER_US) || (is_later && absence->holes > 0))
	{
		absence->holes--;
		return PLACE_AFTER_HEAD;
	}
	if (absence->holes <= 0 || head->sequence == absence->stream->scan.extent.first_sequence || event->latest < absence->head_time - absence->head_doubt)
		return PLACE_BEFORE_HEAD;
	return PLACE_UNKNOWN;
}

/* The event's sequence is bounded by the numbers of absent events before and after it. Other producers leave a margin. */
static VerifyReason
judge_by_count(const VerifyAbsence *absence)
{
	const BrokerScanResult *scan = &absence->stream->scan;
	int64 displaced_up_to = scan->extent.last_sequence - scan->facts.max_messages;
	int64 highest = scan->extent.first_sequence - absence->before;
	int64 lowest = Min(highest, absence->all_before - absence->before + 1);

	if (scan->facts.max_messages == 0 || displaced_up_to < 1 || lowest > displaced_up_to)
		return VERIFY_NOT_THERE;
	return highest <= displaced_up_to ? VERIFY_BY_COUNT : VERIFY_NEAR_LIMIT;
}

/* A stream that has displaced a message has no room for it. Each hole may have made room for another one. */
static VerifyReason
judge_by_bytes(const VerifyAbsence *absence)
{
	const BrokerScanResult *scan = &absence->stream->scan;
	const OutboxStreamFacts *facts = &scan->facts;
	int64 head = scan->largest_head != 0 ? scan->largest_head : ASSUMED_HEAD_BYTES;
	int64 largest = Max(scan->largest, absence->stream->largest_payload + head);
	int64 holes = count_holes(scan);
	int64 room = facts->max_bytes - facts->bytes;

	if (facts->max_bytes == 0)
		return VERIFY_NOT_THERE;
	if ((facts->messages > 0 && room / largest <= holes) || absence->payloads > room)
		return VERIFY_BY_BYTES;
	return absence->payloads + absence->before * head <= room ? VERIFY_NOT_THERE : VERIFY_NEAR_LIMIT;
}

static VerifyReason
judge_by_size(VerifyAbsence *absence, const VerifyEvent *event)
{
	const BrokerScanResult *scan = &absence->stream->scan;
	Place place = find_place(absence, event);
	VerifyReason by_count;
	VerifyReason by_bytes;

	if (place == PLACE_AFTER_HEAD || scan->facts.discards_new)
		return VERIFY_NOT_THERE;
	absence->before++;
	absence->payloads += event->size;
	/* The stream has removed fewer messages than are absent, so this one was in an earlier stream of its name, or in none. */
	if (absence->before >= scan->extent.first_sequence)
		return VERIFY_NOT_THERE;
	by_count = judge_by_count(absence);
	by_bytes = judge_by_bytes(absence);
	if (by_count == VERIFY_NOT_THERE && by_bytes == VERIFY_NOT_THERE)
		return VERIFY_NOT_THERE;
	if (place == PLACE_UNKNOWN)
		return VERIFY_NEAR_LIMIT;
	return by_count == VERIFY_BY_COUNT || by_bytes == VERIFY_NOT_THERE ? by_count : by_bytes;
}

VerifyReason
outbox_verify_absence_judge(VerifyAbsence *absence, const VerifyEvent *event)
{
	const VerifyStream *stream = absence->stream;
	const BrokerScanResult *scan = &stream->scan;
	int64 life = lifetime(&scan->facts, event);
	bool has_removed_some = scan->facts.messages < scan->extent.last_sequence;
	bool is_between = stream->head.sequence != 0 && is_recorded_after(event, &stream->head) && is_recorded_after(&stream->tail, event);
	VerifyReason reason;

	if (scan->end == BROKER_SCAN_UNREAD)
		return VERIFY_CONSUMED;
	if ((event->flags & VERIFY_HAS_NO_ORIGIN) != 0)
		return VERIFY_NO_ORIGIN;
	absence->between += is_between;
	/* outbox.stream may have changed, and changed back. Only its neighbours and a hole show that the event was here. */
	if ((event->flags & VERIFY_STREAM_IS_ASSUMED) != 0 && !(is_between && absence->has_gaps))
		return VERIFY_FORMER_STREAM;
	if (scan->end == BROKER_SCAN_NO_STREAM)
		return VERIFY_NO_STREAM;
	if (life != 0 && stream->read_at - event->latest >= life)
		return VERIFY_BY_AGE;
	reason = judge_by_size(absence, event);
	if (reason != VERIFY_NOT_THERE || !has_removed_some)
		return reason;
	if (scan->extent.max_per_subject != 0)
		return VERIFY_PER_SUBJECT;
	return life != 0 && stream->read_at - event->earliest >= life ? VERIFY_NEAR_LIMIT : VERIFY_NOT_THERE;
}
