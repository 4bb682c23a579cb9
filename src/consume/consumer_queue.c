/*
 * consumer_queue.c
 *	  The messages that a consumer has received, in the stream's order.
 *
 * A queue holds some hundred messages at most, so it is a list, and a look
 * through it is cheap. A message that is done leaves the list at once, however long
 * an earlier one waits. That one's done_up_to stands for it: the floor must not pass
 * the earlier one, and a copy that is delivered again must be known.
 */
#include "consume/consumer_queue.h"

#include <stdlib.h>

void
consumer_queue_reset(ConsumerQueue *queue, uint64_t floor)
{
	while (queue->head != NULL)
	{
		QueuedMessage *next = queue->head->next;

		free(queue->head);
		queue->head = next;
	}
	queue->tail = NULL;
	queue->floor = floor;
	queue->waiting = 0;
}

/* The last one that isn't behind the sequence. */
static QueuedMessage *
find(const ConsumerQueue *queue, uint64_t sequence)
{
	QueuedMessage *at = queue->tail;

	while (at != NULL && at->sequence > sequence)
		at = at->previous;
	return at;
}

bool
consumer_queue_knows(const ConsumerQueue *queue, uint64_t sequence)
{
	const QueuedMessage *at = find(queue, sequence);

	return sequence <= queue->floor || (at != NULL && sequence <= at->done_up_to);
}

QueuedMessage *
consumer_queue_add(ConsumerQueue *queue, uint64_t sequence, uint64_t key, void *message)
{
	QueuedMessage *added = calloc(1, sizeof(QueuedMessage));
	QueuedMessage *at = find(queue, sequence);

	if (added == NULL)
		return NULL;
	added->sequence = sequence;
	added->done_up_to = sequence;
	added->key = key;
	added->message = message;
	added->previous = at;
	added->next = at != NULL ? at->next : queue->head;
	if (added->next != NULL)
		added->next->previous = added;
	else
		queue->tail = added;
	if (at != NULL)
		at->next = added;
	else
		queue->head = added;
	queue->waiting++;
	if (key == 0)
		return added;
	while (at != NULL && at->key != key)
		at = at->previous;
	added->ahead = at;
	/* One behind it, should it be there already, waits for it. */
	for (at = added->next; at != NULL && at->key != key; at = at->next)
		;
	if (at != NULL)
		at->ahead = added;
	return added;
}

QueuedMessage *
consumer_queue_next(const ConsumerQueue *queue, int64_t now, int64_t *next)
{
	bool		is_first = true;
	QueuedMessage *earliest = NULL;

	*next = INT64_MAX;
	for (QueuedMessage *at = queue->head; at != NULL; at = at->next)
	{
		bool		any = at->key == CONSUMER_QUEUE_ANY_AGGREGATE;
		bool		waits = any ? !is_first : at->ahead != NULL && !at->ahead->provisional;

		if (at->provisional)
			continue;
		if (!waits && at->not_before == 0 && now == 0)
			return at;
		if (!waits && at->not_before != 0 && at->not_before < *next)
		{
			*next = at->not_before;
			earliest = at;
		}
		if (any)
			break;
		is_first = false;
	}
	return *next <= now ? earliest : NULL;
}

void
consumer_queue_assume_done(QueuedMessage *message)
{
	message->provisional = true;
}

void
consumer_queue_forget_assumptions(ConsumerQueue *queue)
{
	for (QueuedMessage *at = queue->head; at != NULL; at = at->next)
		at->provisional = false;
}

void
consumer_queue_done(ConsumerQueue *queue, QueuedMessage *message)
{
	queue->waiting--;
	for (QueuedMessage *at = message->next; at != NULL; at = at->next)
	{
		/* Who waited for it waits for what it waited for, if that isn't done yet. */
		if (at->ahead == message)
			at->ahead = message->ahead;
	}
	if (message->previous != NULL)
	{
		message->previous->done_up_to = message->done_up_to;
		message->previous->next = message->next;
	}
	else
	{
		queue->floor = message->done_up_to;
		queue->head = message->next;
	}
	if (message->next != NULL)
		message->next->previous = message->previous;
	else
		queue->tail = message->previous;
	free(message);
}

uint64_t
consumer_queue_assumed_floor(const ConsumerQueue *queue)
{
	uint64_t	floor = queue->floor;

	for (const QueuedMessage *at = queue->head; at != NULL && at->provisional; at = at->next)
		floor = at->done_up_to;
	return floor;
}

/* FNV-1a. Two aggregates with one key only wait for each other. */
uint64_t
consumer_queue_key(const char *text)
{
	uint64_t	hash = UINT64_C(14695981039346656037);

	for (; *text != '\0'; text++)
		hash = (hash ^ (unsigned char) *text) * UINT64_C(1099511628211);
	return hash == 0 ? 1 : hash;
}
