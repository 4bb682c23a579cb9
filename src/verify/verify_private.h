/*
 * verify_private.h
 *	  What the files verify*.c share. Times are microseconds since 1970.
 */
#ifndef OUTBOX_VERIFY_PRIVATE_H
#define OUTBOX_VERIFY_PRIVATE_H

#include "replay/replay_sources.h"

#include "storage/buffile.h"

#include "runtime/call.h"
#include "runtime/extension.h"
#include "runtime/live_traffic.h"
#include "scan/broker_scan.h"

typedef struct OutboxVerify OutboxVerify;

/* The view has at most so many findings of each kind. */
#define VERIFY_LISTED 1000

/* The record of an acknowledgement comes at most this long after the message was stored, or else hardly ever. */
#define VERIFY_RECORD_DELAY_US (60 * USECS_PER_SEC)

/* The shared memory between outbox.verify() and its worker. The caller reads the answer after the worker has ended. */
typedef struct VerifyOrder
{
	pg_uuid_t batch_id;
	NameData caller;
	int64 bounds[4]; /* from_time and to_time as timestamps, from_position and to_position */
	bool has_bound[4];
	char stream[OUTBOX_TEXT_SIZE]; /* "": all */
	bool repair;

	bool begun;
	OutboxAnswer answer;
	char erasure[8192]; /* the result of the step */
	char step[FLEXIBLE_ARRAY_MEMBER]; /* of outbox.erase(), as JSON; "": this is a verify */
} VerifyOrder;

/* In the order of the columns of outbox.verify_runs. */
typedef enum VerifyCount
{
	VERIFY_CHECKED,
	VERIFY_MISSING,
	VERIFY_EXPIRED,
	VERIFY_UNVERIFIABLE,
	VERIFY_DUPLICATED,
	VERIFY_OUT_OF_ORDER,
	VERIFY_REPAIRED,
	VERIFY_REPLAYED,
	VERIFY_UNPUBLISHED,
	VERIFY_COUNTS
} VerifyCount;

/* Each reason belongs to one kind of finding, see outbox_verify_reasons. */
typedef enum VerifyReason
{
	VERIFY_NO_STREAM,
	VERIFY_NOT_THERE,
	VERIFY_NOT_DUE,
	VERIFY_OVERTAKES,
	VERIFY_NO_ROOM,
	VERIFY_REFUSED,
	VERIFY_BY_AGE,
	VERIFY_BY_COUNT,
	VERIFY_BY_BYTES,
	VERIFY_CONSUMED,
	VERIFY_NO_ORIGIN,
	VERIFY_FORMER_STREAM,
	VERIFY_SAME_ID,
	VERIFY_PER_SUBJECT,
	VERIFY_NEAR_LIMIT,
	VERIFY_REROUTED,
	VERIFY_TWICE,
	VERIFY_MAYBE_TWICE,
	VERIFY_LATE,
	VERIFY_LATE_AFTER_FAILURE
} VerifyReason;

typedef struct VerifyMeaning
{
	VerifyCount kind;
	const char *detail;
} VerifyMeaning;

extern const VerifyMeaning outbox_verify_reasons[];

#define VERIFY_HAS_NO_ORIGIN 1 /* it is not known that a stream has acknowledged it */
#define VERIFY_HAS_FAILED 2
#define VERIFY_AFTER_RESET 4
#define VERIFY_IS_EARLY 8 /* its not_before has not come */
#define VERIFY_ID_IS_GIVEN 16 /* so others may have used it too */
#define VERIFY_STREAM_IS_ASSUMED 32 /* version 1.0.0 has published it, and recorded no stream */
#define VERIFY_IS_UNCHECKED 64 /* it gets no finding, but counts against its stream's limits */
#define VERIFY_IS_REPLAYED 128 /* only a replayed copy was found */

/* A repaired copy is so much larger than its event: by four headers, and by the batch id in its Nats-Msg-Id. */
#define VERIFY_REPLAY_BYTES 224

#define VERIFY_IS_STRUCTURED 1
#define VERIFY_HAS_OUR_SOURCE 2
#define VERIFY_HAS_OUR_BATCH 4 /* a replay of this database has sent it */

/* The following records consist of int64 alone, so that a VerifySort can take them. */
typedef struct VerifyId
{
	int64 halves[2];
} VerifyId;

/* A published event of the log. */
typedef struct VerifyEvent
{
	VerifyId id;
	int64 position;
	int64 stream; /* that should have it, as an index */
	int64 routed; /* where a repair would send it */
	int64 aggregate;
	int64 flags;
	int64 earliest; /* the stream has stored it between these two times */
	int64 latest;
	int64 settled; /* when its acknowledgement was recorded */
	int64 subject; /* the hash of the one that it would get now, if its id is given */
	int64 time; /* on a sidecar, the hash of its ce-time; otherwise 0 */
	int64 ttl; /* in seconds; 0: none; INT64_MAX: "never" */
	int64 size; /* of its payload */
	int64 bytes; /* that its message counts against max_bytes, at least */
	int64 sequence; /* of its first copy, once that is found */
	OutboxAmount through; /* the stream's messages up to that copy, and with it */
	int64 by_size; /* the VerifyReason that max_msgs and max_bytes surely give */
} VerifyEvent;

/* A message of a stream. */
typedef struct VerifyMessage
{
	VerifyId id;
	int64 sequence;
	int64 stream;
	int64 position; /* 0: it doesn't say */
	int64 kind; /* an OutboxCopyKind */
	int64 flags;
	int64 size;
	int64 subject;
	int64 time;
	OutboxAmount through;
	int64 stored_at; /* by the server's clock */
} VerifyMessage;

typedef struct VerifyFinding
{
	int64 position;
	int64 reason;
	int64 stream;
	int64 sequence; /* 0: none */
	VerifyId id;
	int64 routed;
	int64 bytes; /* that a repair would add to that stream */
} VerifyFinding;

typedef struct VerifyAttempt
{
	VerifyFinding finding; /* its reason changes if the event is not repaired */
	char refusal[BROKER_TEXT_SIZE];
} VerifyAttempt;

typedef struct VerifyTally
{
	OutboxAmount stored; /* the stream's messages, from the end where the walk began */
	OutboxAmount absent;
} VerifyTally;

/* A pass over a stream's events in the order of their batches, and within a batch of their aggregates and positions. */
typedef struct VerifyWalk
{
	int64 latest; /* these two are of the last event */
	int64 aggregate;
	VerifyTally all;
	VerifyTally earlier_batches;
	VerifyTally sure; /* the earlier batches, and the last event's aggregate in this one */
} VerifyWalk;

typedef struct VerifyStream
{
	char name[OUTBOX_TEXT_SIZE];
	bool listed; /* it has a row in the result */
	bool needed; /* a checked event may be in it */
	int64 counts[VERIFY_COUNTS];
	int64 missing_of_others; /* other streams' events whose routes lead here now, and that are missing and not repaired */
	BrokerScanResult scan; /* an absent stream has the limits with which it would be created */
	OutboxAmount held;
	int64 read_at; /* when the scan had ended */
	bool has_clock; /* the next two are known */
	int64 clock_lag; /* our clock is ahead of the server's by this ... */
	int64 clock_doubt; /* ... or by up to so much less */

	int64 newest_absent; /* when the last of its absent events was recorded; 0: there is none */
	int64 head_recorded; /* the same for the event of its first message */
	VerifyWalk from_newest;
	VerifyWalk from_oldest;
	int64 gone; /* the events whose own message was not found */
	OutboxAmount absent; /* what the copies that it lacks would take, at most */
	OutboxAmount outdated; /* its first messages, as far as it would have dropped them had it lost nothing */

	OutboxAmount planned; /* the missing events whose routes lead here, from the current batch on */
	OutboxAmount excess; /* so much of that does not fit */
	int64 measured_in; /* the number of the batch */
	int64 expected_sequence; /* while the stream ends here, nobody else has used its room */
} VerifyStream;

struct OutboxVerify
{
	VerifyOrder *order;
	BrokerErasure *erasure; /* NULL: this is a verify */
	void (*take)(OutboxVerify *verify, const OutboxSighting *sightings, size_t count); /* gets an erasure's messages */
	OutboxDatabase *database;
	const OutboxReplayJob *job;
	const OutboxEnvelope *envelope;
	VerifyStream *streams;
	int stream_count;
	bool is_sidecar; /* the database is or was one */
	bool covers_loss; /* the run can end an alarm, so it also checks the events whose routes lead to a listed stream */
	uint64 source; /* the hash of our ce-source */
	pg_uuid_t *batches; /* the ids of this database's replays, sorted */
	size_t batch_count;

	/* These temporary files outlast transactions. */
	BufFile *events;
	BufFile *messages;
	BufFile *repairs; /* VerifyFinding, by position */
	int64 repair_count;

	VerifyAttempt batch[OUTBOX_RUN_BATCH]; /* of the repair, and not yet counted */
	int batch_size;
	int64 batch_number;
	int64 attempted; /* the position up to which the repair is counted */
	int64 unrepaired;

	VerifyFinding *findings; /* that the view shows */
	int finding_count;
	bool recorded;

	OutboxLiveWatch live;
	uint64 records; /* that went into or out of a sort */
	int64 worked_since;
	int64 tell_at;
	uint32 replay_calls;
};

/* verify_sort.c */
typedef struct VerifySort VerifySort;

/* A key is the offset of a field. The sort needs a transaction, and must end within it. */
extern VerifySort *outbox_verify_sort_begin(OutboxVerify *verify, size_t size, const size_t *keys, int key_count, bool descending);
extern void outbox_verify_sort_put(VerifySort *sort, const void *record);
extern void outbox_verify_sort_put_file(VerifySort *sort, BufFile *file);
extern bool outbox_verify_sort_get(VerifySort *sort, void *record);
extern void outbox_verify_sort_end(VerifySort *sort);
extern void outbox_verify_file_rewind(BufFile *file);
extern bool outbox_verify_file_read(BufFile *file, void *record, size_t size);

/* verify_gather.c */
extern bool outbox_verify_lock_repairs(Oid database);

/* These return false if the job was cancelled. */
extern bool outbox_verify_read_log(OutboxVerify *verify);
extern bool outbox_verify_read_stream(OutboxVerify *verify, VerifyStream *stream);
extern bool outbox_verify_scan(OutboxVerify *verify, const VerifyStream *stream, const char *name, BrokerScanResult *result);

/* verify_erase.c */
extern void outbox_verify_erase(OutboxVerify *verify);

/* verify_identity.c */
typedef enum VerifyLikeness
{
	VERIFY_OTHER, /* the message is another event */
	VERIFY_UNLIKELY, /* nothing proves either */
	VERIFY_LIKELY, /* the same, but it has the event's subject */
	VERIFY_COPY
} VerifyLikeness;

extern void outbox_verify_identity_begin(OutboxVerify *verify);
extern int64 outbox_verify_identity_flags(const OutboxVerify *verify, const OutboxSighting *seen);
extern VerifyLikeness outbox_verify_likeness(const VerifyStream *stream, const VerifyMessage *message, const VerifyEvent *event);

/* verify_compare.c */
extern void outbox_verify_compare(OutboxVerify *verify);

/* verify_absence.c: a stream's events are first weighed, the newest first, and then judged, the oldest first. */
extern void outbox_verify_weigh(VerifyStream *stream, VerifyEvent *event);
extern VerifyReason outbox_verify_judge(VerifyStream *stream, const VerifyStream *routed, const VerifyEvent *event);

static inline bool
outbox_verify_has_size_limit(const VerifyStream *stream)
{
	return stream->scan.facts.max_messages != 0 || stream->scan.facts.max_bytes != 0;
}

static inline OutboxAmount
amount_add(OutboxAmount a, OutboxAmount b)
{
	return (OutboxAmount) {a.messages + b.messages, a.bytes + b.bytes};
}

/* The result is never negative. */
static inline OutboxAmount
amount_less(OutboxAmount a, OutboxAmount b)
{
	return (OutboxAmount) {Max(a.messages - b.messages, 0), Max(a.bytes - b.bytes, 0)};
}

static inline OutboxAmount
amount_max(OutboxAmount a, OutboxAmount b)
{
	return (OutboxAmount) {Max(a.messages, b.messages), Max(a.bytes, b.bytes)};
}

/* verify_record.c */
extern void outbox_verify_record(OutboxVerify *verify);
extern void outbox_verify_record_batch(OutboxVerify *verify, int64 reached);
extern void outbox_verify_record_end(OutboxVerify *verify, int64 reached, bool done);

/* The id's last bytes come first, because they differ most and the first key decides most comparisons. */
static inline VerifyId
outbox_verify_id(const uint8 *uuid)
{
	VerifyId id;

	memcpy(&id.halves[0], uuid + 8, 8);
	memcpy(&id.halves[1], uuid, 8);
	return id;
}

/* verify_repair.c: the missing events after a position. */
extern OutboxReplaySource *outbox_verify_repair_open(OutboxVerify *verify, int64 behind);

#endif /* OUTBOX_VERIFY_PRIVATE_H */
