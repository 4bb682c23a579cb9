/*
 * stream_status.c
 *	  The records in which relays show their streams, and who has which.
 *
 * Each place of a relay of the server has one record of its own, for outbox.stream.
 * Most databases have no routes, so the records for routed streams come from one
 * pool for all databases. A stream that gets none is published all the same.
 */
#include "runtime/stream_status.h"

#include "runtime/settings.h"

/* The pool is enough for one database with the most relays and streams, and a few streams in every other one. */
#define POOL_BASE (OUTBOX_SERVER_RELAYS * OUTBOX_MAX_ROUTED_STREAMS)
#define POOL_PER_DATABASE 8

#define NO_OWNER PG_UINT32_MAX

/* The owners lie apart from the records, so that a search reads little memory. */
typedef struct OutboxStreamTable
{
	pg_atomic_uint32 *owners;
	OutboxStreamStatus records[FLEXIBLE_ARRAY_MEMBER];
} OutboxStreamTable;

static int
first_of_pool(void)
{
	return outbox_max_databases * OUTBOX_SERVER_RELAYS;
}

static int
record_count(void)
{
	return first_of_pool() + POOL_BASE + outbox_max_databases * POOL_PER_DATABASE;
}

/* This is also the number of the place's own record. */
static int
owner_number(const OutboxDatabase *database, int place)
{
	return (int) (database - outbox_shared->databases) * OUTBOX_SERVER_RELAYS + place;
}

Size
outbox_stream_status_shmem_size(void)
{
	return MAXALIGN(add_size(sizeof(OutboxStreamTable), mul_size(record_count(), sizeof(OutboxStreamStatus) + sizeof(pg_atomic_uint32))));
}

void
outbox_stream_status_shmem_init(OutboxShared *shared, void *memory)
{
	OutboxStreamTable *table = memory;

	table->owners = (pg_atomic_uint32 *) &table->records[record_count()];
	for (int i = 0; i < record_count(); i++)
		pg_atomic_init_u32(&table->owners[i], NO_OWNER);
	shared->streams = table;
}

/* The database has no relay any more. */
void
outbox_stream_status_shmem_reset(OutboxDatabase *database)
{
	for (int place = 0; place < OUTBOX_SERVER_RELAYS; place++)
		outbox_stream_status_release(database, place);
}

/* Returns NULL if the pool is used up. */
OutboxStreamStatus *
outbox_stream_status_take(OutboxDatabase *database, int place, const char *stream, bool routed)
{
	OutboxStreamTable *table = outbox_shared->streams;
	int owner = owner_number(database, place);
	int end = routed ? record_count() : owner + 1;
	OutboxStreamStatus *record = NULL;

	LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
	for (int i = routed ? first_of_pool() : owner; i < end && record == NULL; i++)
	{
		uint32 expected = NO_OWNER;

		if (pg_atomic_compare_exchange_u32(&table->owners[i], &expected, owner))
			record = &table->records[i];
	}
	if (record != NULL)
	{
		*record = (OutboxStreamStatus) {.state = OUTBOX_RELAY_STARTING, .since = GetCurrentTimestamp()};
		strlcpy(record->stream, stream, sizeof(record->stream));
	}
	LWLockRelease(&database->status_lock);
	return record;
}

/* Releases all records of a place. */
void
outbox_stream_status_release(OutboxDatabase *database, int place)
{
	OutboxStreamTable *table = outbox_shared->streams;
	uint32 owner = owner_number(database, place);
	int count = record_count();

	LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
	for (int i = 0; i < count; i++)
	{
		if (pg_atomic_read_u32(&table->owners[i]) == owner)
			(void) pg_atomic_exchange_u32(&table->owners[i], NO_OWNER);
	}
	LWLockRelease(&database->status_lock);
}

static void
append_copy(OutboxStreamList *list, OutboxStreamStatus *record)
{
	OutboxStreamStatus *copy = &list->streams[list->count++];

	memcpy(copy, record, offsetof(OutboxStreamStatus, pending));
	pg_atomic_init_u64(&copy->pending, pg_atomic_read_u64(&record->pending));
	pg_atomic_init_u64(&copy->in_flight, pg_atomic_read_u64(&record->in_flight));
	pg_atomic_init_u64(&copy->scheduled, pg_atomic_read_u64(&record->scheduled));
	pg_atomic_init_u64(&copy->oldest_pending, pg_atomic_read_u64(&record->oldest_pending));
}

/* The last relay to give its worker back is that of the first place, and what it has shown stays valid until the next one starts. */
void
outbox_stream_status_copy(OutboxDatabase *database, int place, OutboxStreamList *list)
{
	OutboxStreamTable *table = outbox_shared->streams;
	uint32 owner = owner_number(database, place);
	int count = record_count();

	list->count = 0;
	if (pg_atomic_read_u32(&database->relays->places[place].pid) == 0 && (place > 0 || pg_atomic_read_u64(&database->relays->due_at) == 0))
		return;
	LWLockAcquire(&database->status_lock, LW_SHARED);
	for (int i = 0; i < count && list->count < lengthof(list->streams); i++)
	{
		if (pg_atomic_read_u32(&table->owners[i]) == owner)
			append_copy(list, &table->records[i]);
	}
	LWLockRelease(&database->status_lock);
}
