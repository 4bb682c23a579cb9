/*
 * feed_ring.c
 *	  The ring through which pushed ranges of positions reach a database's
 *	  relays.
 *
 * A push is written once, whatever the number of readers. Each place of a relay
 * has a reader of its own; one that falls a whole ring behind gets the entries
 * that are overwritten as one range that covers them: wider than what was
 * pushed, which costs reading and nothing else. Without readers a push is
 * forgotten: whoever attaches later sees its rows anyway.
 *
 * feed_mutex guards everything here; it is held for a few instructions.
 */
#include "runtime/feed_private.h"

#include "storage/spin.h"

#include "runtime/settings.h"
#include "schedule/slots.h"

/* A reader is a whole ring behind: what it would read next goes into its overflow range. */
static void
make_room(OutboxDatabase *database, OutboxFeedReader *reader)
{
	const OutboxRange *oldest = &database->ring->feed[reader->tail++ % OUTBOX_FEED_SIZE].range;

	if (!reader->overflow)
		reader->overflow_range = *oldest;
	else
	{
		reader->overflow_range.lo = Min(reader->overflow_range.lo, oldest->lo);
		reader->overflow_range.hi = Max(reader->overflow_range.hi, oldest->hi);
	}
	reader->overflow = true;
}

/* From commit callbacks, so it raises nothing. */
void
outbox_feed_push(OutboxDatabase *database, OutboxFeedEntry entry)
{
#ifdef OUTBOX_TEST_POINTS
	uint32		size = outbox_test_feed_size;
#else
	uint32		size = OUTBOX_FEED_SIZE;
#endif

	SpinLockAcquire(&database->ring->feed_mutex);
	for (int i = 0; i < OUTBOX_MAX_RELAYS; i++)
	{
		OutboxFeedReader *reader = &database->ring->readers[i];

		if (reader->attached && database->ring->feed_head - reader->tail >= size)
			make_room(database, reader);
		/* No reader still needs the entry that is overwritten (OVERFLOW). */
		Assert(!reader->attached || database->ring->feed_head - reader->tail < OUTBOX_FEED_SIZE);
	}
	database->ring->feed[database->ring->feed_head++ % OUTBOX_FEED_SIZE] = entry;
	SpinLockRelease(&database->ring->feed_mutex);
}

/*
 * The reader of a place gets all pushes from now on. What was pushed before is
 * visible to every snapshot from now on, so attach first, then load.
 */
void
outbox_feed_attach_reader(OutboxDatabase *database, int place)
{
	SpinLockAcquire(&database->ring->feed_mutex);
	database->ring->readers[place] = (OutboxFeedReader) {.attached = true, .tail = database->ring->feed_head};
	SpinLockRelease(&database->ring->feed_mutex);
}

void
outbox_feed_detach_reader(OutboxDatabase *database, int place)
{
	SpinLockAcquire(&database->ring->feed_mutex);
	database->ring->readers[place].attached = false;
	SpinLockRelease(&database->ring->feed_mutex);
}

/*
 * Takes up to max pushed ranges; the overflow range comes after the ring is
 * empty. Fewer than max: all that was pushed before the call is taken.
 */
int
outbox_feed_drain(OutboxDatabase *database, int place, OutboxFeedEntry *entries, int max)
{
	OutboxFeedReader *reader = &database->ring->readers[place];
	int			count = 0;

	SpinLockAcquire(&database->ring->feed_mutex);
	while (reader->attached && count < max && reader->tail != database->ring->feed_head)
		entries[count++] = database->ring->feed[reader->tail++ % OUTBOX_FEED_SIZE];
	if (reader->attached && count < max && reader->overflow)
	{
		entries[count++] = (OutboxFeedEntry) {reader->overflow_range, 0};
		reader->overflow = false;
	}
	SpinLockRelease(&database->ring->feed_mutex);
	return count;
}

/* A hint: pushes go on while it is asked. */
bool
outbox_feed_is_empty(OutboxDatabase *database, int place)
{
	OutboxFeedReader *reader = &database->ring->readers[place];
	bool		empty;

	SpinLockAcquire(&database->ring->feed_mutex);
	empty = !reader->attached || (reader->tail == database->ring->feed_head && !reader->overflow);
	SpinLockRelease(&database->ring->feed_mutex);
	return empty;
}

/* The lowest position in the ring and the overflow range; PG_INT64_MAX: none. */
int64
outbox_feed_lowest_pushed(OutboxDatabase *database, int place)
{
	OutboxFeedReader *reader = &database->ring->readers[place];
	int64		lowest = PG_INT64_MAX;

	SpinLockAcquire(&database->ring->feed_mutex);
	for (uint32 i = reader->tail; reader->attached && i != database->ring->feed_head; i++)
		lowest = Min(lowest, database->ring->feed[i % OUTBOX_FEED_SIZE].range.lo);
	if (reader->attached && reader->overflow)
		lowest = Min(lowest, reader->overflow_range.lo);
	SpinLockRelease(&database->ring->feed_mutex);
	return lowest;
}

void
outbox_feed_ring_shmem_reset(OutboxDatabase *database)
{
	for (int i = 0; i < OUTBOX_MAX_RELAYS; i++)
		database->ring->readers[i].attached = false;
}
