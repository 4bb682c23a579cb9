/*
 * verify_compare.c
 *	  Compares the events of the log with the messages of the streams.
 *
 * Both are sorted by id and merged. The events that were found are then sorted by
 * aggregate, to check their order. The others are sorted by time, twice, to judge their
 * absence. All findings are sorted by position, which is the order of a repair.
 * The sorts need a transaction, but it has no snapshot and locks no table.
 */
#include "postgres.h"

#include "access/xact.h"
#include "utils/hsearch.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"

#include "verify/verify_private.h"

#define SORT(verify, type, descending, ...) \
	outbox_verify_sort_begin(verify, sizeof(type), (const size_t[]) {__VA_ARGS__}, sizeof((const size_t[]) {__VA_ARGS__}) / sizeof(size_t), descending)

#define SORT_BY_AGE(verify, descending) \
	SORT(verify, VerifyEvent, descending, offsetof(VerifyEvent, latest), offsetof(VerifyEvent, aggregate), offsetof(VerifyEvent, position))

/* An aggregate with events that the streams have only under the lower positions of an earlier sidecar. */
typedef struct Renumbered
{
	int64 aggregate;
	int64 lowest; /* of those positions */
	int64 last; /* the position of the last such event in the log */
} Renumbered;

typedef struct Comparison
{
	OutboxVerify *verify;
	VerifySort *messages;
	VerifyMessage message; /* the next one */
	bool has_message;
	VerifySort *present;
	VerifySort *absent;
	VerifySort *findings;
	HTAB *renumbered;
} Comparison;

/* The copies of one event. */
typedef struct Copies
{
	int64 first; /* the sequences of the first two that a relay has caused; 0: none */
	int64 second;
	OutboxAmount through; /* of the first */
	int64 likely; /* the sequence of a message that may be one more of those */
	int64 position; /* the highest ce-sequence of any copy; 0: none has one */
	bool doubtful; /* some message with its id is no proven copy */
	bool scheduled;
	bool replayed;
} Copies;

static void
add_finding(Comparison *comparison, const VerifyEvent *event, VerifyReason reason, int64 sequence)
{
	VerifyStream *streams = comparison->verify->streams;
	VerifyFinding finding = {.position = event->position, .reason = reason, .stream = event->stream, .sequence = sequence, .id = event->id, .routed = event->routed};

	if ((event->flags & VERIFY_IS_UNCHECKED) != 0)
		return;
	finding.bytes = event->bytes + VERIFY_REPLAY_BYTES -
		OUTBOX_RECORD_BYTES(streams[event->stream].scan.facts.in_memory) + OUTBOX_RECORD_BYTES(streams[event->routed].scan.facts.in_memory);
	streams[event->stream].counts[outbox_verify_reasons[reason].kind]++;
	streams[event->routed].missing_of_others += outbox_verify_reasons[reason].kind == VERIFY_MISSING && event->routed != event->stream;
	outbox_verify_sort_put(comparison->findings, &finding);
}

static int
compare_ids(VerifyId a, VerifyId b)
{
	int half = a.halves[0] == b.halves[0];

	return (a.halves[half] > b.halves[half]) - (a.halves[half] < b.halves[half]);
}

/* A repair follows the current route, so any copy in that stream, such as a promoted mirror, counts as a replayed one. */
static void
note_message(Copies *copies, const VerifyStream *streams, const VerifyMessage *message, const VerifyEvent *event)
{
	bool replayed = message->kind == OUTBOX_COPY_REPLAYED || message->stream != event->stream;
	VerifyLikeness likeness = outbox_verify_likeness(&streams[message->stream], message, event);

	if (likeness == VERIFY_OTHER || (message->stream != event->stream && message->stream != event->routed))
		return;
	/* A mirror copies the messages that wait for their time, but may never deliver them, even if it allows schedules once promoted. */
	if (message->kind == OUTBOX_COPY_WAITING && (message->stream != event->stream || !streams[message->stream].scan.facts.allows_schedules))
		return;
	if (likeness == VERIFY_COPY)
		copies->position = Max(copies->position, message->position);
	if (likeness != VERIFY_COPY)
	{
		copies->doubtful = true;
		if (likeness == VERIFY_LIKELY && !replayed && message->kind == OUTBOX_COPY_PUBLISHED)
			copies->likely = message->sequence;
	}
	else if (replayed)
		copies->replayed = true;
	else
	{
		copies->scheduled |= message->kind != OUTBOX_COPY_PUBLISHED;
		if (copies->first == 0)
			copies->through = message->through;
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
note_renumbered(Comparison *comparison, const VerifyEvent *event, int64 position)
{
	bool is_known;
	Renumbered *entry = hash_search(comparison->renumbered, &event->aggregate, HASH_ENTER, &is_known);

	entry->lowest = is_known ? Min(entry->lowest, position) : position;
	entry->last = is_known ? Max(entry->last, event->position) : event->position;
}

/* Returns whether a consumer could take a copy of the event for newer than a later event of its aggregate. */
static bool
would_overtake(Comparison *comparison, const VerifyEvent *event)
{
	const Renumbered *entry = hash_search(comparison->renumbered, &event->aggregate, HASH_FIND, NULL);

	return entry != NULL && entry->lowest < event->position && event->position < entry->last;
}

/* Replayed and scheduled messages are stored late on purpose, so they take no part in the check of the order. */
static void
match_event(Comparison *comparison, VerifyEvent *event)
{
	VerifyStream *stream = &comparison->verify->streams[event->stream];
	Copies copies = find_copies(comparison, event);

	event->sequence = copies.first;
	event->bytes += OUTBOX_RECORD_BYTES(stream->scan.facts.in_memory);
	if (copies.position != 0 && copies.position < event->position)
		note_renumbered(comparison, event, copies.position);
	if (copies.second != 0)
		add_finding(comparison, event, VERIFY_TWICE, copies.second);
	else if (copies.first != 0 && copies.likely != 0)
		add_finding(comparison, event, VERIFY_MAYBE_TWICE, copies.likely);
	if (copies.scheduled)
		return;
	if (copies.first != 0)
	{
		event->through = copies.through;
		outbox_verify_sort_put(comparison->present, event);
	}
	else if (copies.replayed)
	{
		stream->counts[VERIFY_REPLAYED] += (event->flags & VERIFY_IS_UNCHECKED) == 0;
		event->flags |= VERIFY_IS_REPLAYED | VERIFY_IS_UNCHECKED;
		if (outbox_verify_has_size_limit(stream))
			outbox_verify_sort_put(comparison->absent, event);
	}
	else if (copies.doubtful)
		add_finding(comparison, event, VERIFY_SAME_ID, 0);
	else if (!outbox_replay_is_erased((uint64) event->aggregate, event->position, PG_INT64_MAX))
	{
		stream->newest_absent = Max(stream->newest_absent, event->latest);
		outbox_verify_sort_put(comparison->absent, event);
	}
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
	{
		if (comparison->verify->streams[event.stream].needed)
			match_event(comparison, &event);
	}
	outbox_verify_sort_end(events);
	outbox_verify_sort_end(comparison->messages);
}

/* The events that were found show where the absent ones belong. Of those newer than all absent ones, only the sum matters. */
static void
place_among_absent(Comparison *comparison, const VerifyEvent *event)
{
	VerifyStream *stream = &comparison->verify->streams[event->stream];
	VerifyTally *newer = &stream->from_newest.all;

	if (!outbox_verify_has_size_limit(stream) || event->sequence < stream->scan.extent.first_sequence)
		return;
	if (event->sequence == stream->scan.extent.first_sequence)
		stream->head_recorded = event->latest;
	if (event->latest <= stream->newest_absent)
		outbox_verify_sort_put(comparison->absent, event);
	else
		newer->stored = amount_max(newer->stored, amount_add(amount_less(stream->held, event->through), (OutboxAmount) {1, event->bytes}));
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
		place_among_absent(comparison, &event);
	}
	outbox_verify_sort_end(comparison->present);
}

static void
judge_absences(Comparison *comparison)
{
	VerifyStream *streams = comparison->verify->streams;
	VerifySort *weighed = SORT_BY_AGE(comparison->verify, false);
	VerifyEvent event;

	InvalidateCatalogSnapshot();
	while (outbox_verify_sort_get(comparison->absent, &event))
	{
		outbox_verify_weigh(&streams[event.stream], &event);
		outbox_verify_sort_put(weighed, &event);
	}
	outbox_verify_sort_end(comparison->absent);
	while (outbox_verify_sort_get(weighed, &event))
	{
		VerifyReason reason = outbox_verify_judge(&streams[event.stream], &streams[event.routed], &event);

		if (outbox_verify_reasons[reason].kind == VERIFY_MISSING && would_overtake(comparison, &event))
			reason = VERIFY_OVERTAKES;
		if (event.sequence == 0)
			add_finding(comparison, &event, reason, 0);
	}
	outbox_verify_sort_end(weighed);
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
		if (verify->order->repair && kind == VERIFY_MISSING && finding.reason != VERIFY_NOT_DUE && finding.reason != VERIFY_OVERTAKES)
		{
			BufFileWrite(verify->repairs, &finding, sizeof(finding));
			verify->repair_count++;
			verify->streams[finding.routed].planned = amount_add(verify->streams[finding.routed].planned, (OutboxAmount) {1, finding.bytes});
		}
	}
	outbox_verify_sort_end(comparison->findings);
}

void
outbox_verify_compare(OutboxVerify *verify)
{
	Comparison comparison = {.verify = verify};
	HASHCTL table = {.keysize = sizeof(int64), .entrysize = sizeof(Renumbered)};

	StartTransactionCommand();
	table.hcxt = CurrentMemoryContext;
	comparison.renumbered = hash_create("outbox renumbered aggregates", 64, &table, HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
	comparison.present = SORT(verify, VerifyEvent, true, offsetof(VerifyEvent, aggregate), offsetof(VerifyEvent, stream), offsetof(VerifyEvent, position));
	comparison.absent = SORT_BY_AGE(verify, true);
	comparison.findings = SORT(verify, VerifyFinding, false, offsetof(VerifyFinding, position));
	match(&comparison);
	check_order(&comparison);
	judge_absences(&comparison);
	keep_findings(&comparison);
	CommitTransactionCommand();
}
