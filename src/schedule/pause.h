/*
 * pause.h
 *	  What operators have paused: everything, an aggregate type, or subjects.
 */
#ifndef OUTBOX_PAUSE_H
#define OUTBOX_PAUSE_H

#include <stdbool.h>

/* NULL in both: everything is paused. */
typedef struct OutboxPause
{
	const char *aggregate_type;
	const char *subject;		/* may have wildcards */
} OutboxPause;

typedef struct OutboxPauseList
{
	OutboxPause *pauses;
	int			count;
	bool		all;			/* one of them pauses everything */
} OutboxPauseList;

/* From 1 to 63. Different pauses may have the same number. */
extern int outbox_pause_number(const OutboxPause *pause);

/* The number of a pause that holds an event of this type and subject, or 0. */
extern int outbox_pause_holds(const OutboxPauseList *list, const char *aggregate_type, const char *subject);

#endif /* OUTBOX_PAUSE_H */
