/*
 * doubt.c
 *	  Knows which unpublished events may have reached the stream.
 *
 * Nothing is written before an event is sent, so a relay can't know which
 * events its predecessors sent. It knows a bound from shared memory, and doubts
 * every position up to it. After a start of the server that bound is the last
 * position assigned. Above the bound it doubts only the events whose own
 * sendings had no known outcome.
 */
#include "relay/doubt.h"

#include "utils/memutils.h"

#include "runtime/relays.h"

/* The caller must own its slots already, so that their earlier owners have raised the bound. */
void
outbox_doubt_load(OutboxRelay *relay)
{
	HASHCTL		info = {.keysize = sizeof(int64), .entrysize = sizeof(int64), .hcxt = TopMemoryContext};

	relay->doubted = hash_create("outbox events in doubt", 64, &info, HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
	relay->doubted_up_to = (int64) pg_atomic_read_u64(&relay->database->relays->sent_up_to);
}

/* A sending of the event has ended without a known outcome. */
void
outbox_doubt_note(OutboxRelay *relay, int64 position)
{
	if (position > relay->doubted_up_to)
		(void) hash_search(relay->doubted, &position, HASH_ENTER, NULL);
}

/* Only for published and discarded events, because a dead letter can be redriven and fail again. */
void
outbox_doubt_forget(OutboxRelay *relay, int64 position)
{
	if (hash_get_num_entries(relay->doubted) > 0)
		(void) hash_search(relay->doubted, &position, HASH_REMOVE, NULL);
}

bool
outbox_doubt_exists(const OutboxRelay *relay, int64 position)
{
	/* Another sidecar may have sent any event of a source. */
	return position <= relay->doubted_up_to || pg_atomic_read_u32(&relay->database->is_sidecar) != 0 ||
		hash_search(relay->doubted, &position, HASH_FIND, NULL) != NULL;
}
