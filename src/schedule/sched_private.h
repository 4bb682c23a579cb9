/*
 * sched_private.h
 *	  What schedule.c shares with its parts: the record of an aggregate, the
 *	  table that finds it, and the heaps that order it.
 *
 * Only schedule.c and sched_*.c include this file.
 */
#ifndef OUTBOX_SCHED_PRIVATE_H
#define OUTBOX_SCHED_PRIVATE_H

#include "schedule/sched_assert.h"
#include "schedule/schedule.h"

/* Each of the first states has a heap. From EMPTY to SCHEDULED the aggregate holds no event. */
typedef enum AggregateState
{
	AGGREGATE_READY, /* its head is in memory; by rank */
	AGGREGATE_RETRIED, /* the same for a head that has waited for a retry */
	AGGREGATE_EMPTY, /* its head is due, and must be read again; by rank */
	AGGREGATE_WAITING, /* for a retry; by its time */
	AGGREGATE_STOPPED, /* paused, or held by a dead letter; by age */
	AGGREGATE_SCHEDULED, /* for a not_before; by that time on the system's clock */
	AGGREGATE_IN_FLIGHT, /* head handed out, or a run of events */
	AGGREGATE_LOOSE /* new, or just being read again */
} AggregateState;

#define AGGREGATE_HEAPS AGGREGATE_IN_FLIGHT

/* Why an aggregate is WAITING or STOPPED. A pause is known by its own number instead. */
#define CAUSE_EVENT 0
#define CAUSE_BROKER 1

/*
 * One aggregate with known events, 104 bytes: with malloc's header exactly 112,
 * and there may be millions. All positions held are below deferred_from,
 * except those of events in flight: a redriven event may come in before them.
 */
typedef struct Aggregate
{
	uint64_t	key;
	struct Aggregate *next_in_bucket;
	struct Aggregate *child; /* these three belong to sched_heap.c */
	struct Aggregate *sibling;
	struct Aggregate *previous; /* the sibling before it, or its parent */
	SchedEvent *head;			/* events held, by position; the first ones may be in flight */
	SchedEvent *tail;
	int64_t		deferred;		/* how many are to be read again */
	int64_t		deferred_from;	/* the lowest of them; INT64_MAX: none */
	int64_t deferred_since; /* of that one, since the others are not due before it; INT64_MAX: none */
	int64_t heap_key;
	int32_t		failures;		/* of the event at deferred_from, while it isn't held */
	uint16_t held;
	uint16_t sent; /* in flight: so many of the events held, from the first on */
	int8_t priority; /* of the event at deferred_from */
	uint8_t		state;			/* AggregateState */
	uint8_t cause;
	bool is_single; /* the event at deferred_from is known to be the only deferred one */
	bool is_low; /* it is in Schedule.low */
} Aggregate;

/* Chained hash table. The number of buckets is 2^bits. */
typedef struct AggregateTable
{
	Aggregate **buckets;
	int			bits;
	size_t		count;
} AggregateTable;

extern bool outbox_sched_table_init(AggregateTable *table);
extern Aggregate *outbox_sched_table_find(const AggregateTable *table, uint64_t key);
extern void outbox_sched_table_insert(AggregateTable *table, Aggregate *aggregate);
extern void outbox_sched_table_remove(AggregateTable *table, Aggregate *aggregate);

typedef struct Heap
{
	Aggregate *root;
	int64_t count;
} Heap;

extern void outbox_sched_heap_push(Heap *heap, Aggregate *aggregate);
extern void outbox_sched_heap_remove(Heap *heap, Aggregate *aggregate);
extern Aggregate *outbox_sched_heap_take_all(Heap *heap);

/* What a record costs beside its own size: malloc's header, and a bucket. */
#define AGGREGATE_BYTES (sizeof(Aggregate) + 8 + sizeof(Aggregate *))

/* So many queues can be refilled before they are empty. */
#define LOW_QUEUES 256

struct Schedule
{
	ScheduleLimits limits;
	AggregateTable table; /* all but the SCHEDULED ones, so that those do not slow the search for the oldest event */
	AggregateTable later;
	Heap heaps[AGGREGATE_HEAPS];
	int64_t now; /* these two as of the last tick */
	int64_t distance;
	int64_t		held;
	int64_t		in_flight;
	int64_t		deferred;
	int64_t scheduled;
	size_t		event_bytes;
	int64_t retried; /* heads in memory that have waited for a retry */
	size_t retried_bytes;
	int64_t last_rank; /* of the last READY head that was given */
	bool gave_retry; /* the last head that was given had waited for a retry */
	uint64_t oldest_key; /* the last answer of outbox_schedule_oldest() */
	size_t searched; /* buckets that it has searched */

	/* A ring with the keys of aggregates whose queue has run low. Some may be stale. */
	uint64_t low[LOW_QUEUES];
	unsigned low_first;
	unsigned low_count;

	/* The refill between next_refill and refill_end; NULL: none. */
	Aggregate  *refilling;
	int64_t		refill_found;	/* deferred events that were added, or skipped */
	bool		refill_moved;	/* at least one was added or skipped */
	int64_t		refill_position; /* of the last one */
	bool		refill_cut;		/* one was given that the queue had no place for */
	bool refill_retries; /* the aggregate has waited for a retry */
};

static inline int64_t
outbox_sched_min(int64_t a, int64_t b)
{
	return a < b ? a : b;
}

static inline int64_t
outbox_sched_max(int64_t a, int64_t b)
{
	return a > b ? a : b;
}

static inline int64_t
outbox_sched_waiting(const Schedule *schedule)
{
	return schedule->heaps[AGGREGATE_WAITING].count + schedule->heaps[AGGREGATE_STOPPED].count + schedule->heaps[AGGREGATE_SCHEDULED].count;
}

static inline int64_t
outbox_sched_count(const Schedule *schedule)
{
	return (int64_t) (schedule->table.count + schedule->later.count);
}

static inline size_t
outbox_sched_all_bytes(const Schedule *schedule)
{
	int64_t unloaded = outbox_sched_waiting(schedule) + schedule->heaps[AGGREGATE_EMPTY].count;

	return schedule->event_bytes + (size_t) (outbox_sched_count(schedule) - unloaded) * AGGREGATE_BYTES;
}

static inline Aggregate *
outbox_sched_find(const Schedule *schedule, uint64_t key)
{
	Aggregate *aggregate = outbox_sched_table_find(&schedule->table, key);

	return aggregate != NULL || schedule->later.count == 0 ? aggregate : outbox_sched_table_find(&schedule->later, key);
}

/* Once one event is deferred all later ones must be, or they would overtake it. */
static inline bool
outbox_sched_must_defer(const Schedule *schedule, const Aggregate *aggregate)
{
	return aggregate->deferred > 0 || aggregate->held >= schedule->limits.max_queue;
}

/* sched_aggregate.c */
extern Aggregate *outbox_sched_aggregate_create(Schedule *schedule, uint64_t key);
extern void outbox_sched_aggregate_append(Schedule *schedule, Aggregate *aggregate, SchedEvent *event);
extern void outbox_sched_aggregate_release(Schedule *schedule, Aggregate *aggregate, SchedEvent *event);
extern void outbox_sched_aggregate_forget(Schedule *schedule, Aggregate *aggregate);
extern void outbox_sched_aggregate_defer(Schedule *schedule, Aggregate *aggregate, int64_t position, int64_t since, int priority);
extern void outbox_sched_aggregate_move(Schedule *schedule, Aggregate *aggregate, AggregateState state, int64_t key);
extern void outbox_sched_aggregate_want_head(Schedule *schedule, Aggregate *aggregate);
extern void outbox_sched_aggregate_get_ready(Schedule *schedule, Aggregate *aggregate);
extern void outbox_sched_aggregate_go_on(Schedule *schedule, Aggregate *aggregate, int64_t now);
extern void outbox_sched_aggregate_start_wait(Schedule *schedule, Aggregate *aggregate, AggregateState state, int64_t until,
											  int32_t failures, int cause);

/* sched_room.c */
extern int outbox_sched_queue_length(const Schedule *schedule);
extern Aggregate *outbox_sched_pop_low(Schedule *schedule);
extern void outbox_sched_refill_check(Schedule *schedule, Aggregate *aggregate);

/* sched_wait.c */
extern int64_t outbox_sched_next_retry(const Schedule *schedule);

#endif							/* OUTBOX_SCHED_PRIVATE_H */
