/*
 * pause.c
 *	  Whether an event is paused. Pure logic like schedule.c.
 */
#include "schedule/pause.h"

#include <stddef.h>
#include <string.h>

#include "wire/subject.h"

int
outbox_pause_number(const OutboxPause *pause)
{
	unsigned hash = 0;

	for (const char *at = pause->aggregate_type; at != NULL && *at != '\0'; at++)
		hash = hash * 31 + (unsigned char) *at;
	for (const char *at = pause->subject; at != NULL && *at != '\0'; at++)
		hash = hash * 31 + (unsigned char) *at;
	return 1 + (int) (hash % 63);
}

int
outbox_pause_holds(const OutboxPauseList *list, const char *aggregate_type, const char *subject)
{
	for (int i = 0; i < list->count; i++)
	{
		const OutboxPause *pause = &list->pauses[i];

		if ((pause->aggregate_type == NULL || strcmp(pause->aggregate_type, aggregate_type) == 0) &&
			(pause->subject == NULL || outbox_pause_matches(pause->subject, subject)))
			return outbox_pause_number(pause);
	}
	return 0;
}
