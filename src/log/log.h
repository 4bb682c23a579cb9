/*
 * log.h
 *	  The columns of outbox.log and outbox.ledger, and the first ones of
 *	  outbox.ring and outbox.delivery, as the install script defines them; the
 *	  forms in which their values are stored and read.
 */
#ifndef OUTBOX_LOG_H
#define OUTBOX_LOG_H

#include "postgres.h"

#include "mb/pg_wchar.h"
#include "utils/timestamp.h"
#include "utils/uuid.h"

#include "runtime/compat.h"
#include "wire/envelope.h"			/* payload_kind */

enum
{
	LOG_POSITION = 1,
	LOG_AGG_KEY,
	LOG_EVENT_ID,
	LOG_CREATED_AT,
	LOG_PRIORITY,
	LOG_PAYLOAD_KIND,
	LOG_ID_GIVEN,
	LOG_OCCURRED_AT,
	LOG_NOT_BEFORE,
	LOG_AGGREGATE_VERSION,
	LOG_FOLLOWS,
	LOG_AGGREGATE_TYPE,
	LOG_AGGREGATE_ID,
	LOG_EVENT_TYPE,
	LOG_SUBJECT,
	LOG_CONTENT_TYPE,
	LOG_DATASCHEMA,
	LOG_HEADERS,
	LOG_PAYLOAD,
	LOG_INSERTED_BY,			/* since 1.1.0 */
	LOG_AFTER_RESET,
	LOG_INSERTED_BY_OID,		/* since 1.2.0 */
	LOG_REFUSAL,
	LOG_COLUMNS = LOG_REFUSAL
};

/* The views that take an INSERT. */
#define OUTBOX_EVENTS "events"
#define OUTBOX_INSERTED_EVENTS "inserted_events"

/* This value of "attempts" in such an INSERT tells the trigger of ON CONFLICT DO NOTHING. */
#define OUTBOX_ATTEMPTS_DO_NOTHING PG_INT32_MIN

/*
 * An aggregate's events are indexed by agg_key and position. The key is the
 * aggregate's hash behind the number of the span of positions that the event
 * lies in. So the entries of new events are neighbours on few pages, however
 * large the log has become; with the hash alone each was on a page of its own,
 * which the next checkpoint made to be written to the WAL as a whole.
 */
#define LOG_HASH_BITS 56
#ifndef LOG_SPAN_BITS
#define LOG_SPAN_BITS 16
#endif
#define LOG_HASH_MASK ((UINT64CONST(1) << LOG_HASH_BITS) - 1)
#define LOG_SPAN_MASK ((INT64CONST(1) << LOG_SPAN_BITS) - 1)

static inline int64
outbox_log_key(uint64 agg_hash, int64 position)
{
	return (int64) ((uint64) (position >> LOG_SPAN_BITS) << LOG_HASH_BITS | agg_hash);
}

/* The hash in a key. */
static inline uint64
outbox_log_hash(int64 agg_key)
{
	return (uint64) agg_key & LOG_HASH_MASK;
}

enum
{
	LEDGER_BUCKET = 1,
	LEDGER_SETTLED_AT,
	LEDGER_EPOCH,
	LEDGER_RELAY,
	LEDGER_LO,
	LEDGER_HI,
	LEDGER_BITS,
	LEDGER_STREAM,
	LEDGER_STREAM_LIFE,
	LEDGER_STREAM_SEQUENCE,
	LEDGER_COLUMNS = LEDGER_STREAM_SEQUENCE
};

enum
{
	RING_CHILD = 1,
	RING_GENERATION
};

enum
{
	DELIVERY_POSITION = 1,
	DELIVERY_AGG_HASH,
	DELIVERY_STATE,
	DELIVERY_ATTEMPTS,
	DELIVERY_NEXT_ATTEMPT_AT,
	DELIVERY_LAST_CODE,
	DELIVERY_LAST_ERROR
};

/* delivery.state, see the install script. */
#define DELIVERY_RETRY 'r'
#define DELIVERY_DONE 'd'
#define DELIVERY_FAILED 'f'
#define DELIVERY_BLOCKING 'b'
#define DELIVERY_PARKED 'p'
#define DELIVERY_DISCARDED 'x'

/* Microseconds since 1970 of a timestamp, whose own epoch is 2000. The last 30 years before infinity count as infinity. */
static inline int64
outbox_unix_us(TimestampTz t)
{
	const int64 shift = (POSTGRES_EPOCH_JDATE - UNIX_EPOCH_JDATE) * USECS_PER_DAY;

	return Min(t, PG_INT64_MAX - shift) + shift;
}

/* What encode.c wants: UTF-8. A copy is made only in databases of another encoding. */
static inline const char *
outbox_event_utf8(const char *text)
{
	return pg_server_to_any(text, strlen(text), PG_UTF8);
}

extern uint64 outbox_log_aggregate_hash(const char *type, int type_len, const char *id, int id_len);
extern uint64 outbox_log_event_id_key(const pg_uuid_t *event_id);
extern uint64 outbox_append_hash(const char *aggregate_type, const char *aggregate_id);
OUTBOX_NORETURN extern void outbox_out_of_memory(void);

#endif							/* OUTBOX_LOG_H */
