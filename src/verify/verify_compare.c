/*
 * verify_compare.c
 *	  Compares the events of the log with the messages of the streams.
 *
 * Both are sorted by id and merged. The events that were found are then sorted by
 * aggregate, to check their order. The others are sorted by time, to judge their
 * absence. All findings are sorted by position, which is the order of a repair.
 * The sorts need a transaction, but it has no snapshot and locks no table.
 */
#include "postgres.h"

#include "access/xact.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"

#include "verify/verify_private.h"

#define SORT(verify, type, descending, ...) \
	outbox_verify_sort_begin(verify, sizeof(type), (const size_t[]) {__VA_ARGS__}, sizeof((const size_t[]) {__VA_ARGS__}) / sizeof(size_t), descending)

typedef struct Comparison
{
	OutboxVerify *verify;
	VerifySort *messages;
	VerifyMessage message; /* the next one */
	bool has_message;
	VerifySort *present;
	VerifySort *absent;
	VerifySort *findings;
} Comparison;

/* The copies of one event. */
typedef struct Copies
{
	int64 first; /* the sequences of the first two that a relay has caused; 0: none */
	int64 second;
	int64 removed; /* messages before the first */
	int64 likely; /* the sequence of a message that may be one more of those */
	bool doubtful; /* some message with its id is no proven copy */
	bool scheduled;
	bool replayed;
} Copies;

static void
add_finding(Comparison *comparison, const VerifyEvent *event, VerifyReason reason, int64 sequence)
{
	VerifyFinding finding = {.position = event->position, .reason = reason, .stream = event->stream, .sequence = sequence, .id = event->id};

	comparison->verify->streams[event->stream].counts[outbox_verify_reasons[reason].kind]++;
	outbox_verify_sort_put(comparison->findings, &finding);
}

static int
compare_ids(VerifyId a, VerifyId b)
{
	int half = a.halves[0] == b.halves[0];

	return (a.halves[half] > b.halves[half]) - (a.halves[half] < b.halves[half]);
}

/* A repair follows the current route, so a replayed copy counts in that stream too. */
static void
note_message(Copies *copies, const VerifyStream *streams, const VerifyMessage *message, const VerifyEvent *event)
{
	bool replayed = message->kind == OUTBOX_COPY_REPLAYED;
	VerifyLikeness likeness = outbox_verify_likeness(&streams[message->stream], message, event);

	if (likeness == VERIFY_OTHER || (message->stream != event->stream && !(replayed && message->stream == event->routed)))
		return;
	if (likeness != VERIFY_COPY)
	{
		copies->doubtful = true;
		if (likeness == VERIFY_LIKELY && message->kind == OUTBOX_COPY_PUBLISHED)
			copies->likely = message->sequence;
	}
	else if (replayed)
		copies->replayed = true;
	else
	{
		copies->scheduled |= message->kind != OUTBOX_COPY_PUBLISHED;
		if (copies->first == 0)
			copies->removed = message->removed;
		if (message->kind != OUTBOX_COPY_WAITING && copies->second == 0)
			*(copies->first == 0 ? &copies->first : &copies->second) = message->sequence;
	}
}

static Copies
find_copies(Comparison *comparison, const VerifyEvent *event)
{
	const VerifyMessage *message = &comparison->message;
	Copies copies = {0};

	for (; comparison->has_message && compare_ids(message->id, event->id) <= 0;
		 comparison->has_message = outbox_verify_sort_get(comparison->messages, &comparison->message))
	{
		if (compare_ids(message->id, event->id) == 0)
			note_message(&copies, comparison->verify->streams, message, event);
	}
	return copies;
}

static void
note_ends(VerifyStream *stream, const VerifyEvent *event, int64 removed)
{
	if (event->sequence >= stream->scan.extent.first_sequence && (stream->head.sequence == 0 || event->sequence < stream->head.sequence))
	{
		stream->head = *event;
		stream->removed_before_head = removed;
	}
	if (event->sequence > stream->tail.sequence)
	{
		stream->tail = *event;
		stream->removed_before_tail = removed;
	}
}

/* Replayed and scheduled messages are stored late on purpose, so they take no part in the check of the order. */
static void
match_event(Comparison *comparison, VerifyEvent *event)
{
	VerifyStream *stream = &comparison->verify->streams[event->stream];
	Copies copies = find_copies(comparison, event);

	event->sequence = copies.first;
	if (copies.second != 0)
		add_finding(comparison, event, VERIFY_TWICE, copies.second);
	else if (copies.first != 0 && copies.likely != 0)
		add_finding(comparison, event, VERIFY_MAYBE_TWICE, copies.likely);
	if (copies.scheduled)
		return;
	if (copies.first == 0 && copies.replayed)
		stream->counts[VERIFY_REPLAYED]++;
	else if (copies.first == 0 && copies.doubtful)
		add_finding(comparison, event, VERIFY_SAME_ID, 0);
	else
		outbox_verify_sort_put(copies.first != 0 ? comparison->present : comparison->absent, event);
	if (copies.first != 0)
		note_ends(stream, event, copies.removed);
}

static void
match(Comparison *comparison)
{
	VerifySort *events = SORT(comparison->verify, VerifyEvent, false, offsetof(VerifyEvent, id.halves[0]), offsetof(VerifyEvent, id.halves[1]));
	VerifyEvent event;

	comparison->messages = SORT(comparison->verify, VerifyMessage, false, offsetof(VerifyMessage, id.halves[0]), offsetof(VerifyMessage, id.halves[1]), offsetof(VerifyMessage, sequence));
	/* Nothing reads the catalog from here on, and its snapshot would hold back VACUUM. */
	InvalidateCatalogSnapshot();
	outbox_verify_sort_put_file(events, comparison->verify->events);
	outbox_verify_sort_put_file(comparison->messages, comparison->verify->messages);
	comparison->has_message = outbox_verify_sort_get(comparison->messages, &comparison->message);
	while (outbox_verify_sort_get(events, &event))
		match_event(comparison, &event);
	outbox_verify_sort_end(events);
	outbox_verify_sort_end(comparison->messages);
}

/* Each aggregate's events come newest first. One is late if any that came before it has a lower sequence. */
static void
check_order(Comparison *comparison)
{
	VerifyEvent event;
	VerifyEvent lowest = {.stream = -1};

	while (outbox_verify_sort_get(comparison->present, &event))
	{
		if (event.stream == lowest.stream && event.aggregate == lowest.aggregate && event.sequence > lowest.sequence)
			add_finding(comparison, &event, (event.flags & VERIFY_HAS_FAILED) != 0 ? VERIFY_LATE_AFTER_FAILURE : VERIFY_LATE, event.sequence);
		else
			lowest = event;
	}
	outbox_verify_sort_end(comparison->present);
}

/* The first pass only counts, for each stream, the events that were stored before its first message, and between its messages. */
static void
judge_absences(Comparison *comparison)
{
	OutboxVerify *verify = comparison->verify;
	VerifyAbsence *absences = palloc(verify->stream_count * sizeof(VerifyAbsence));
	BufFile *again = BufFileCreateTemp(false);
	VerifyEvent event;

	InvalidateCatalogSnapshot();
	for (int i = 0; i < verify->stream_count; i++)
		outbox_verify_absence_begin(&absences[i], &verify->streams[i]);
	while (outbox_verify_sort_get(comparison->absent, &event))
	{
		(void) outbox_verify_absence_judge(&absences[event.stream], &event);
		BufFileWrite(again, &event, sizeof(event));
	}
	outbox_verify_sort_end(comparison->absent);
	for (int i = 0; i < verify->stream_count; i++)
		outbox_verify_absence_again(&absences[i]);
	outbox_verify_file_rewind(again);
	while (outbox_verify_file_read(again, &event, sizeof(event)))
	{
		VerifyReason reason = outbox_verify_absence_judge(&absences[event.stream], &event);

		/* A replay would deliver it before its time. */
		if (outbox_verify_reasons[reason].kind == VERIFY_MISSING && (event.flags & VERIFY_IS_EARLY) != 0)
			reason = VERIFY_NOT_DUE;
		add_finding(comparison, &event, reason, 0);
	}
	BufFileClose(again);
}

static void
keep_findings(Comparison *comparison)
{
	OutboxVerify *verify = comparison->verify;
	int listed[VERIFY_COUNTS] = {0};
	VerifyFinding finding;

	verify->findings = MemoryContextAlloc(TopMemoryContext, sizeof(VerifyFinding) * VERIFY_COUNTS * VERIFY_LISTED);
	while (outbox_verify_sort_get(comparison->findings, &finding))
	{
		VerifyCount kind = outbox_verify_reasons[finding.reason].kind;

		if (listed[kind] < VERIFY_LISTED)
		{
			listed[kind]++;
			verify->findings[verify->finding_count++] = finding;
		}
		if (verify->order->repair && kind == VERIFY_MISSING && finding.reason != VERIFY_NOT_DUE)
		{
			BufFileWrite(verify->repairs, &finding, sizeof(finding));
			verify->repair_count++;
		}
	}
	outbox_verify_sort_end(comparison->findings);
}

void
outbox_verify_compare(OutboxVerify *verify)
{
	Comparison comparison = {.verify = verify};

	StartTransactionCommand();
	comparison.present = SORT(verify, VerifyEvent, true, offsetof(VerifyEvent, aggregate), offsetof(VerifyEvent, stream), offsetof(VerifyEvent, position));
	comparison.absent = SORT(verify, VerifyEvent, true, offsetof(VerifyEvent, latest), offsetof(VerifyEvent, position));
	comparison.findings = SORT(verify, VerifyFinding, false, offsetof(VerifyFinding, position));
	match(&comparison);
	check_order(&comparison);
	judge_absences(&comparison);
	keep_findings(&comparison);
	CommitTransactionCommand();
}
