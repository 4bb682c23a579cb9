/*
 * enqueued.c
 *	  The aggregates for which the current transaction has enqueued events.
 *
 * They are always noted, because an event may precede the change that the guard
 * wants it for. Each note has the id of its subtransaction. Those ids grow, so a
 * rollback to a savepoint takes the notes from its id on off the end of the list.
 */
#include "enqueue/enqueued.h"

#include "access/xact.h"
#include "utils/memutils.h"

/* The current transaction's; the array lives in TopMemoryContext. */
static OutboxEnqueued *events = NULL;
static int	event_count = 0;
static int	event_space = 0;

static void
xact_callback(XactEvent event, void *arg)
{
	if (event != XACT_EVENT_COMMIT && event != XACT_EVENT_ABORT && event != XACT_EVENT_PREPARE)
		return;
	event_count = 0;
	if (event_space > OUTBOX_KEEP_NOTES)
	{
		pfree(events);
		events = NULL;
		event_space = 0;
	}
}

static void
subxact_callback(SubXactEvent event, SubTransactionId id, SubTransactionId parent, void *arg)
{
	if (event != SUBXACT_EVENT_ABORT_SUB)
		return;
	while (event_count > 0 && events[event_count - 1].subid >= id)
		event_count--;
}

/* Each session registers by itself, because enqueueing works without the preloaded library, too. */
static void
start(void)
{
	static bool registered = false;

	if (registered)
		return;
	RegisterXactCallback(xact_callback, NULL);
	RegisterSubXactCallback(subxact_callback, NULL);
	registered = true;
}

/* Room for one more in an array of TopMemoryContext. */
void *
outbox_enqueued_make_room(void *array, int count, int *space, Size size)
{
	int			larger;

	if (count < *space)
		return array;
	larger = Max(16, *space * 2);
	array = array == NULL ? MemoryContextAlloc(TopMemoryContext, larger * size) : repalloc_huge(array, larger * size);
	/* The allocation may raise an error, and the session goes on after it. */
	*space = larger;
	return array;
}

/* The current transaction has enqueued an event of this aggregate. */
void
outbox_enqueued_note(uint64 agg_hash)
{
	SubTransactionId subid = GetCurrentSubTransactionId();

	/* The one before it outlives this one. */
	if (event_count > 0 && events[event_count - 1].agg_hash == agg_hash)
		return;
	start();
	events = outbox_enqueued_make_room(events, event_count, &event_space, sizeof(OutboxEnqueued));
	events[event_count++] = (OutboxEnqueued) {agg_hash, subid};
}

int
outbox_enqueued_count(void)
{
	return event_count;
}

const OutboxEnqueued *
outbox_enqueued(void)
{
	return events;
}
