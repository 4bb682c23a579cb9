/*
 * children.h
 *	  The children of a database's log in shared memory.
 *
 * All fields are atomic and are read without a lock. They are written by the
 * process that prepares the database, and then by its one cleaner; log/ring.c has
 * the rules.
 */
#ifndef OUTBOX_CHILDREN_H
#define OUTBOX_CHILDREN_H

#include "postgres.h"

#include "runtime/extension.h"
#include "runtime/shmem.h"

/* A child of the log, as enqueue and readers must know it: ring.c. */
typedef struct OutboxChild
{
	pg_atomic_uint32 life;		/* raised each time it is emptied */
	pg_atomic_uint64 last;		/* no position above it is in there; PG_INT64_MAX: unknown yet */
} OutboxChild;

typedef struct OutboxChildren
{
	pg_atomic_uint32 current_child; /* takes new events */
	pg_atomic_uint32 used_children; /* as bits: those that may hold events */
	pg_atomic_uint32 stray_children; /* as bits: those with events that outbox.ring doesn't account for */
	pg_atomic_uint32 moves;		/* raised when events have changed their child */
	pg_atomic_uint32 retiring;	/* 1 + the child that is just being emptied; 0: none */
	OutboxChild children[OUTBOX_CHILDREN];
} OutboxChildren;

#endif /* OUTBOX_CHILDREN_H */
