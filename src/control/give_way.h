/*
 * give_way.h
 *	  Our processes give way to DROP DATABASE, DROP EXTENSION and the like, and to new
 *	  settings; from the utility hook.
 */
#ifndef OUTBOX_GIVE_WAY_H
#define OUTBOX_GIVE_WAY_H

#include "postgres.h"

#include "access/xact.h"
#include "nodes/nodes.h"

#include "runtime/shmem.h"

extern char *outbox_give_way_dismiss(OutboxDatabase *database);
extern bool outbox_give_way_before(Node *statement, bool top_level);
extern void outbox_give_way_end(void);
extern void outbox_give_way_until_commit(void (*take_locks)(void));
extern void outbox_give_way_note_settings(Node *statement);
extern void outbox_give_way_xact_callback(XactEvent event, void *arg);

#endif /* OUTBOX_GIVE_WAY_H */
