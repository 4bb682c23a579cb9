/*
 * feed.h
 *	  How a transaction's positions reach the relay: bounds, runs, the ring.
 */
#ifndef OUTBOX_FEED_H
#define OUTBOX_FEED_H

#include "postgres.h"

#include "access/transam.h"
#include "access/xact.h"

#include "runtime/shmem.h"

/* Pushed ranges that wait for relays, per database. */
#define OUTBOX_FEED_SIZE 1024

/* Positions lo..hi, inclusive. */
typedef struct OutboxRange
{
	int64		lo;
	int64		hi;
} OutboxRange;

/* What a transaction has pushed, or many together. */
typedef struct OutboxFeedEntry
{
	OutboxRange range;
	TimestampTz committed_at;	/* 0: not known, or of several */
	bool		handed_over;	/* it is one position, whose row was left for the relays */
} OutboxFeedEntry;

/* Enqueueing side. */
extern bool outbox_feed_has_enqueued(void);
extern int64 outbox_feed_first_position(void);
extern void outbox_feed_announce(OutboxDatabase *database);
extern void outbox_feed_note_position(int64 position);
extern void outbox_feed_note_urgent(OutboxDatabase *database, int64 position);
extern void outbox_feed_raise_max_assigned(OutboxDatabase *database, int64 position);
extern void outbox_feed_note_asynchronous(void);
extern void outbox_feed_note_disarming(void);
extern void outbox_feed_extension_changes(bool dropped);
extern void outbox_feed_xact_callback(XactEvent event, void *arg);
extern void outbox_feed_subxact_callback(SubXactEvent event, SubTransactionId id, SubTransactionId parent, void *arg);

/* The ring, feed_ring.c. */
extern void outbox_feed_push(OutboxDatabase *database, OutboxFeedEntry entry);
extern void outbox_feed_attach_reader(OutboxDatabase *database, int place);
extern void outbox_feed_detach_reader(OutboxDatabase *database, int place);
extern int outbox_feed_drain(OutboxDatabase *database, int place, OutboxFeedEntry *entries, int max);
extern bool outbox_feed_is_empty(OutboxDatabase *database, int place);
extern int64 outbox_feed_lowest_pushed(OutboxDatabase *database, int place);

/* Relay side. */
extern int64 outbox_feed_lowest_bound(OutboxDatabase *database);
extern bool outbox_feed_collect_prepared(OutboxDatabase *database);
extern int64 outbox_feed_lowest_prepared(OutboxDatabase *database, bool *any);

/* After a restart. */
extern void outbox_feed_restore_prepared(OutboxDatabase *database, FullTransactionId xid, int64 position);

/* The ring as a part of shared memory, for shmem_setup.c. */
extern void outbox_feed_ring_shmem_reset(OutboxDatabase *database);

/* The bounds and the prepared transactions as a part of shared memory, for shmem_setup.c. */
extern Size outbox_feed_shmem_size(void);
extern void outbox_feed_shmem_init(OutboxShared *shared, void *memory);

#endif							/* OUTBOX_FEED_H */
