/*
 * replayers.h
 *	  A database's replay workers in shared memory.
 *
 * A place is taken under the relays' slots_lock. All fields are atomic and are
 * read without a lock.
 */
#ifndef OUTBOX_REPLAYERS_H
#define OUTBOX_REPLAYERS_H

#include "postgres.h"

#include "runtime/shmem.h"

/* Replays of a database that run at the same time. */
#define OUTBOX_MAX_REPLAYERS 4

/* A place for a process that replays. */
typedef struct OutboxReplayer
{
	pg_atomic_uint32 pid;		/* 0: free */
	pg_atomic_uint32 procno;	/* valid while pid is set */
	pg_atomic_uint32 has_caller; /* likewise: a session waits for it, so no other process can continue its work */
} OutboxReplayer;

typedef struct OutboxReplayers
{
	pg_atomic_uint32 replay_calls;	/* raised when there may be a replay to begin or to cancel */
	OutboxReplayer replayers[OUTBOX_MAX_REPLAYERS];
} OutboxReplayers;

extern void outbox_shmem_wake_replayers(OutboxDatabase *database);

#endif /* OUTBOX_REPLAYERS_H */
