/*
 * events_view.h
 *	  Makes the view outbox.events act like a table for an ORM.
 */
#ifndef OUTBOX_EVENTS_VIEW_H
#define OUTBOX_EVENTS_VIEW_H

#include "postgres.h"

#include "nodes/nodes.h"

/* Installs the hooks; for _PG_init of a preloaded library. */
extern void outbox_events_view_install(void);

/* Fails if this utility statement is a COPY into outbox.events whose trigger would not fire. */
extern void outbox_events_view_check_copy(const Node *statement);

/* Called with each utility statement before it runs, and with NULL after it. */
extern void outbox_events_view_note_utility(const Node *statement);

#endif /* OUTBOX_EVENTS_VIEW_H */
