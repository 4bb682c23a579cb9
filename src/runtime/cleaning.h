/*
 * cleaning.h
 *	  A database's cleaner in shared memory: which process it is, and when the next
 *	  one is due.
 *
 * All fields are atomic and need no lock.
 */
#ifndef OUTBOX_CLEANING_H
#define OUTBOX_CLEANING_H

#include "postgres.h"

#include "runtime/shmem.h"

typedef struct OutboxCleaning
{
	pg_atomic_uint32 cleaner_pid;	/* 0: none is at work */
	pg_atomic_uint64 clean_at;	/* when the next one is due, by outbox_clock_now(); 0: not known yet */
	pg_atomic_uint64 inbox_clean_at;	/* the same for the one that sweeps the inbox and records the clock */
	pg_atomic_uint64 clock_stored; /* the setting of the clock that is known to be stored, or 0: log/clock_record.c */
} OutboxCleaning;

#endif /* OUTBOX_CLEANING_H */
