/*
 * run_list.h
 *	  Lists the events of a page as runs, for outbox.bridge_advance().
 */
#ifndef OUTBOX_RUN_LIST_H
#define OUTBOX_RUN_LIST_H

#include "enqueue/event.h"

typedef struct OutboxRunList
{
	StringInfoData json; /* its last run still lacks the count */

	/* These describe the last run. */
	int64 receipt;
	int64 first_number;
	int64 first_position;
	int count; /* 0: there is none yet */
	bool may_grow;
} OutboxRunList;

extern void outbox_run_list_begin(OutboxRunList *list);

/*
 * The label is the source's: the receipt, the number and the failure, as JSON values with commas between them.
 * The event has been through outbox_append_event(). It is NULL if the source has discarded or erased it.
 */
extern void outbox_run_list_add(OutboxRunList *list, const char *label, const OutboxNewEvent *event);

/* Returns a JSON array. */
extern const char *outbox_run_list_end(OutboxRunList *list);

#endif /* OUTBOX_RUN_LIST_H */
