/*
 * store.c
 *	  A relay's transactions, and what all of store_*.c need within them.
 */
#include "relay/store.h"

#include "storage/ipc.h"
#include "utils/snapmgr.h"

#include "log/ring.h"
#include "log/standing.h"

/* Positions that don't exist: of a transaction that reads nothing of the log. */
#define NOTHING PG_INT64_MAX

/*
 * Starts a transaction with a snapshot; in a client's session, whose transaction
 * goes on, takes a new snapshot only. When the extension is gone there is nothing
 * left to do here: the process ends, quietly. Children of the log that may hold
 * positions from `from` on are locked before the snapshot, see outbox_ring_lock().
 */
void
outbox_store_begin_reading(OutboxRelay *relay, int64 from, int64 wait_from)
{
	const OutboxCatalog *catalog = relay->session ? outbox_database_catalog(false) : outbox_transaction_begin(relay->sequence);

	if (catalog == NULL)
		proc_exit(0);
	relay->children = relay->children_missing = 0;
	if (from != NOTHING)
		relay->children = outbox_ring_lock(relay->database, catalog, from, wait_from, &relay->children_missing);
	PushActiveSnapshot(relay->session ? GetLatestSnapshot() : GetTransactionSnapshot());
	/* What others have put into the log is never seen without the word that it isn't to be published. */
	if (from != NOTHING && !outbox_standing_is_armed())
		outbox_relay_leave(relay, "the database is not armed any more");
}

/* The same for a transaction that only records something. */
void
outbox_store_begin(OutboxRelay *relay)
{
	outbox_store_begin_reading(relay, NOTHING, NOTHING);
}

/* Ends it, and tells autovacuum what was written. */
void
outbox_store_end(OutboxRelay *relay)
{
	if (relay->session)
	{
		PopActiveSnapshot();
		return;
	}
	outbox_transaction_commit(false);
	/* Before PostgreSQL 17 a commit ends in TopMemoryContext, where the rest of the round would leave its garbage for good. */
	if (relay->loop_context != NULL)
		MemoryContextSwitchTo(relay->loop_context);
}

/* The schedule's key of an event: its aggregate, or itself where no order is kept. */
uint64
outbox_store_key(const OutboxRelay *relay, uint64 agg_hash, int64 position)
{
	return relay->preserve_order ? agg_hash : (uint64) position;
}
