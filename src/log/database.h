/*
 * database.h
 *	  The current database's place in shared memory.
 */
#ifndef OUTBOX_DATABASE_H
#define OUTBOX_DATABASE_H

#include "postgres.h"

#include "log/catalog.h"
#include "runtime/shmem.h"

extern OutboxDatabase *outbox_database_attach(const OutboxCatalog *catalog);
extern OutboxDatabase *outbox_database_begin_attach(Oid *sequence);
extern void outbox_database_end_attach(void);
extern void outbox_database_note_creation(void);
extern bool outbox_database_is_uncommitted(void);
extern void outbox_database_require_committed(const char *function);
extern bool outbox_database_exclude_changes(void);
extern bool outbox_database_free_if_absent(void);

/* Draws the next position for the current transaction. database is NULL if the library isn't preloaded. */
extern int64 outbox_database_next_position(OutboxDatabase *database, Oid sequence);

#endif							/* OUTBOX_DATABASE_H */
