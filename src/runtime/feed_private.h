/*
 * feed_private.h
 *	  The parts of shared memory that feed.c and feed_ring.c own: which positions open
 *	  and prepared transactions hold, and the ring. Apart from these files, only
 *	  shmem_setup.c and the simulation look into them.
 *
 * prepared_lock guards the array of prepared transactions. Each backend writes
 * its own bound, and anyone reads it without a lock.
 */
#ifndef OUTBOX_FEED_PRIVATE_H
#define OUTBOX_FEED_PRIVATE_H

#include "runtime/feed.h"

#include "storage/spin.h"

#include "schedule/slots.h"

/* Runs of positions that a transaction or a prepared transaction remembers. */
#define OUTBOX_MAX_RUNS 16

/* A backend's promise: it holds no open position below bound. */
typedef struct OutboxBackend
{
	pg_atomic_uint64 bound;		/* 0: none */
	Oid			dboid;			/* written before bound */
} OutboxBackend;

/* The positions of a transaction that is, or was, prepared. */
typedef struct OutboxPrepared
{
	FullTransactionId xid;		/* Invalid: entry free */
	Oid			dboid;
	int			run_count;
	OutboxRange runs[OUTBOX_MAX_RUNS];
} OutboxPrepared;

typedef struct OutboxFeed
{
	LWLock		prepared_lock;
	int			backend_count;
	int			prepared_count;
	OutboxBackend *backends;
	OutboxPrepared *prepared;
} OutboxFeed;

/* A relay's view of the ring of pushed ranges. */
typedef struct OutboxFeedReader
{
	bool		attached;
	uint32		tail;			/* next to read */
	bool		overflow;		/* entries were overwritten before it had read them: */
	OutboxRange	overflow_range;	/* they are in here */
} OutboxFeedReader;

typedef struct OutboxFeedRing
{
	slock_t		feed_mutex;
	uint32		feed_head;		/* next to write */
	OutboxFeedEntry feed[OUTBOX_FEED_SIZE];
	OutboxFeedReader readers[OUTBOX_MAX_RELAYS];
} OutboxFeedRing;

#endif /* OUTBOX_FEED_PRIVATE_H */
