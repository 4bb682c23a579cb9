/*
 * stream_status.h
 *	  What each relay of the server shows of each of its streams.
 *
 * The status_lock of the owning database guards a record, and its being taken
 * and released. The atomic fields are written by the owning relay without it.
 */
#ifndef OUTBOX_STREAM_STATUS_H
#define OUTBOX_STREAM_STATUS_H

#include "runtime/relays.h"
#include "wire/route.h"
#include "wire/stream_info.h"

typedef struct OutboxStreamStatus
{
	char stream[OUTBOX_TEXT_SIZE];
	OutboxRelayState state;
	TimestampTz since;
	char last_error[OUTBOX_TEXT_SIZE];
	TimestampTz looked_at; /* when the facts were found; 0: nothing is known of the stream */
	OutboxStreamFacts facts;
	pg_atomic_uint64 pending; /* among the events that the relay has read */
	pg_atomic_uint64 scheduled; /* among those */
	pg_atomic_uint64 in_flight;
	pg_atomic_uint64 oldest_pending; /* TimestampTz; 0: none */
} OutboxStreamStatus;

/* The records of one relay. That of outbox.stream is the first. */
typedef struct OutboxStreamList
{
	int count;
	OutboxStreamStatus streams[1 + OUTBOX_MAX_ROUTED_STREAMS];
} OutboxStreamList;

/* This part of shared memory, for shmem_setup.c. */
extern Size outbox_stream_status_shmem_size(void);
extern void outbox_stream_status_shmem_init(OutboxShared *shared, void *memory);
extern void outbox_stream_status_shmem_reset(OutboxDatabase *database);

extern OutboxStreamStatus *outbox_stream_status_take(OutboxDatabase *database, int place, const char *stream, bool routed);
extern void outbox_stream_status_release(OutboxDatabase *database, int place);
extern void outbox_stream_status_copy(OutboxDatabase *database, int place, OutboxStreamList *list);

#endif /* OUTBOX_STREAM_STATUS_H */
