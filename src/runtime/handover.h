/*
 * handover.h
 *	  Rows of small transactions, from the commit to the relays in shared memory.
 */
#ifndef OUTBOX_HANDOVER_H
#define OUTBOX_HANDOVER_H

#include "postgres.h"

#include "access/htup.h"

#include "runtime/shmem.h"

/* Rows that wait for the relays in shared memory, and the bytes of one: about as many as a row has that isn't toasted. */
#ifndef OUTBOX_HANDOVER_ROWS
#define OUTBOX_HANDOVER_ROWS 32
#endif
#define OUTBOX_HANDOVER_BYTES 2032

/* A row of the log, outside of it. */
typedef struct OutboxRowCopy
{
	int			home;			/* see ring.h */
	uint32		length;			/* bytes of data */
	uint64		data[OUTBOX_HANDOVER_BYTES / sizeof(uint64)];	/* a HeapTupleHeader and what follows it */
} OutboxRowCopy;

/* A place for a row that has just been committed: handover.c. */
typedef struct OutboxHandover
{
	pg_atomic_uint64 position;
	OutboxRowCopy row;
} OutboxHandover;

/* Enqueueing side. */
extern void outbox_handover_begin(void);
extern void outbox_handover_keep(int64 position, int home, HeapTuple row);
extern bool outbox_handover_push(OutboxDatabase *database, uint64 drawn, TimestampTz committed_at);

/* Relay side. */
extern bool outbox_handover_take(OutboxDatabase *database, int64 position, OutboxRowCopy *copy);

#endif							/* OUTBOX_HANDOVER_H */
