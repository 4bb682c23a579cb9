/*
 * handover.c
 *	  Rows of small transactions, from the commit to the relays in shared memory.
 *
 * To read one row of the log, a relay pays for a transaction, locks, a snapshot
 * and an index scan. So a transaction of a few small events keeps copies of its
 * rows, and leaves them in shared memory when it pushes their positions. The
 * log stays the truth: what isn't here, or not any more, is read from there.
 * When a relay may do without the log is store_read.c's to say.
 *
 * Nobody waits here. A row's place follows from its position, and is marked
 * with it: BUSY while it is written, which one process does at a time. A reader
 * knows from the feed that the row was complete, copies it, and then looks whether
 * the mark is still the same: a position never comes back.
 */
#include "runtime/handover.h"

#include "runtime/feed.h"

/* Rows of one transaction, at most. With more, reading costs each of them little. */
#define MAX_ROWS 8

#define BUSY PG_UINT64_MAX

/* The current transaction's, in position order. */
static int	kept_count = 0;
static int64 kept_positions[MAX_ROWS];
static OutboxRowCopy kept[MAX_ROWS];

static OutboxHandover *
place_of(OutboxDatabase *database, int64 position)
{
	return &database->handover[(uint64) position % OUTBOX_HANDOVER_ROWS];
}

/* from may be changing meanwhile: then the copy is garbage, but no larger than it may be. */
static void
copy_row(OutboxRowCopy *to, const OutboxRowCopy *from)
{
	size_t		length = from->length;

	memcpy(to, from, offsetof(OutboxRowCopy, data) + Min(length, sizeof(from->data)));
}

/* Before a transaction's first row. */
void
outbox_handover_begin(void)
{
	kept_count = 0;
}

/* A row has been written into the log. Keeps a copy, unless it is large, one of many, or a savepoint could take it back. */
void
outbox_handover_keep(int64 position, int home, HeapTuple row)
{
	OutboxRowCopy *copy;

	if (kept_count == MAX_ROWS || row->t_len > sizeof(copy->data) || IsSubTransaction())
		return;
	kept_positions[kept_count] = position;
	copy = &kept[kept_count++];
	copy->home = home;
	copy->length = row->t_len;
	memcpy(copy->data, row->t_data, row->t_len);
}

/* False: somebody else is writing there. */
static bool
leave(OutboxDatabase *database, int64 position, const OutboxRowCopy *copy)
{
	OutboxHandover *place = place_of(database, position);

	if (pg_atomic_exchange_u64(&place->position, BUSY) == BUSY)
		return false;
	copy_row(&place->row, copy);
	pg_write_barrier();
	pg_atomic_write_u64(&place->position, position);
	return true;
}

/*
 * In the commit callback, so it raises nothing: pushes the transaction's positions
 * one by one, with their rows. False, and nothing is done, unless a row was kept
 * for each of the drawn positions.
 */
bool
outbox_handover_push(OutboxDatabase *database, uint64 drawn, TimestampTz committed_at)
{
	if (kept_count != drawn)
		return false;
	for (int i = 0; i < kept_count; i++)
	{
		int64		position = kept_positions[i];

		outbox_feed_push(database, (OutboxFeedEntry) {{position, position}, committed_at, leave(database, position, &kept[i])});
	}
	return true;
}

/* Copies the row of a position that was pushed with one. False: a later one has taken its place. */
bool
outbox_handover_take(OutboxDatabase *database, int64 position, OutboxRowCopy *copy)
{
	OutboxHandover *place = place_of(database, position);

	copy_row(copy, &place->row);
	pg_read_barrier();
	return pg_atomic_read_u64(&place->position) == (uint64) position;
}
