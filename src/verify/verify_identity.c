/*
 * verify_identity.c
 *	  Decides whether a message that has an event's id is a copy of that event.
 *
 * An id that we made is unique. One that the caller gave may also have been used by
 * another producer, another database, or this one before a reset. It takes more to
 * prove a copy then: our source and the position, the batch id of one of our replays,
 * or the subject and the time of the acknowledgement. Settings and clocks change, so
 * a difference in these proves nothing. Only position and size tell another event.
 *
 * Sidecars are the exception. Each one that reads an event gives it a new position,
 * but the source has fixed its ce-time.
 */
#include "postgres.h"

#include "executor/spi.h"
#include "utils/memutils.h"

#include "verify/verify_private.h"
#include "wire/encode.h"

static int
compare_uuids(const void *a, const void *b)
{
	return memcmp(a, b, UUID_LEN);
}

/* Looks up what marks a message as ours. */
void
outbox_verify_identity_begin(OutboxVerify *verify)
{
	size_t size = 3 * strlen(verify->envelope->source) + 1;
	char *source;

	outbox_replay_begin();
	source = palloc(size);
	(void) outbox_encode_ce_value(verify->envelope->source, source, size);
	verify->source = outbox_sighting_hash(source, strlen(source));
	outbox_spi_run("SELECT batch_id FROM outbox.replay_job ORDER BY batch_id", 0, NULL, NULL);
	verify->batch_count = SPI_processed;
	verify->batches = MemoryContextAlloc(TopMemoryContext, verify->batch_count * sizeof(pg_uuid_t));
	for (size_t i = 0; i < verify->batch_count; i++)
		verify->batches[i] = *DatumGetUUIDP(outbox_spi_value(i, 1));
	outbox_replay_end();
}

/* Returns the flags of a VerifyMessage. */
int64
outbox_verify_identity_flags(const OutboxVerify *verify, const OutboxSighting *seen)
{
	bool has_our_batch = seen->kind == OUTBOX_COPY_REPLAYED && bsearch(seen->batch_id, verify->batches, verify->batch_count, sizeof(pg_uuid_t), compare_uuids) != NULL;

	return (seen->structured ? VERIFY_IS_STRUCTURED : 0) | (seen->source == verify->source ? VERIFY_HAS_OUR_SOURCE : 0) | (has_our_batch ? VERIFY_HAS_OUR_BATCH : 0);
}

static bool
has_other_position(const VerifyMessage *message, const VerifyEvent *event)
{
	return message->position != 0 && message->position != event->position;
}

static bool
is_from_other_sidecar(const VerifyMessage *message, const VerifyEvent *event)
{
	return event->time != 0 && message->time == event->time && (message->flags & VERIFY_HAS_OUR_SOURCE) != 0;
}

/* An outside relay may send a payload in any form. */
static bool
is_another_event(const VerifyMessage *message, const VerifyEvent *event)
{
	if (has_other_position(message, event) && !is_from_other_sidecar(message, event))
		return true;
	if (message->position == 0 && message->kind == OUTBOX_COPY_PUBLISHED && (event->flags & VERIFY_AFTER_RESET) != 0)
		return true;
	return message->size != event->size && (message->flags & VERIFY_IS_STRUCTURED) == 0 && (event->flags & VERIFY_HAS_NO_ORIGIN) == 0;
}

/* A stream stores an id only once in its duplicate window, so half of that is left for the drift of the clocks. */
static bool
has_its_time(const VerifyStream *stream, const VerifyMessage *message, const VerifyEvent *event)
{
	int64 stored_by = message->stored_at + stream->clock_lag;
	int64 drift = stream->scan.facts.duplicate_window_ns / 2000;
	bool waits = message->kind == OUTBOX_COPY_WAITING;
	int64 earliest = waits ? event->settled - VERIFY_RECORD_DELAY_US : event->earliest;
	int64 latest = waits ? event->settled : event->latest;

	return stream->has_clock && stored_by >= earliest - drift && stored_by - stream->clock_doubt <= latest + drift;
}

/* The message is in that stream, and has the event's id. */
VerifyLikeness
outbox_verify_likeness(const VerifyStream *stream, const VerifyMessage *message, const VerifyEvent *event)
{
	if (is_another_event(message, event))
		return VERIFY_OTHER;
	if ((event->flags & VERIFY_ID_IS_GIVEN) == 0 || (message->flags & VERIFY_HAS_OUR_BATCH) != 0 ||
		(message->position == event->position && (message->flags & VERIFY_HAS_OUR_SOURCE) != 0))
		return VERIFY_COPY;
	/* The subject of a schedule consists of the id alone. */
	if (message->kind != OUTBOX_COPY_WAITING && message->subject != event->subject)
		return VERIFY_UNLIKELY;
	if (has_other_position(message, event))
		return VERIFY_COPY;
	return message->kind != OUTBOX_COPY_REPLAYED && has_its_time(stream, message, event) ? VERIFY_COPY : VERIFY_LIKELY;
}
