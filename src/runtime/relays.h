/*
 * relays.h
 *	  A database's relays in shared memory: their places, their slots, and what
 *	  they have handed to the broker.
 *
 * slots_lock guards the table of slots, and who comes to and leaves the places.
 * Never wait for a heavyweight lock under it. OutboxDatabase.status_lock guards
 * the status of a place; everything else is atomic.
 */
#ifndef OUTBOX_RELAYS_H
#define OUTBOX_RELAYS_H

#include "postgres.h"

#include "runtime/extension.h"
#include "runtime/meter.h"
#include "runtime/shmem.h"
#include "schedule/slots.h"
#include "wire/route.h"

/*
 * Events that may be handed to the broker and not yet settled: by all relays
 * of the server together, and by each outside of it.
 */
#define OUTBOX_MAX_CLAIMED 16384
#define OUTBOX_OUTSIDE_CLAIMED 1024
#define OUTBOX_CLAIMS (OUTBOX_MAX_CLAIMED + (OUTBOX_MAX_RELAYS - OUTBOX_SERVER_RELAYS) * OUTBOX_OUTSIDE_CLAIMED)

typedef enum OutboxRelayState
{
	OUTBOX_RELAY_STOPPED,
	OUTBOX_RELAY_STARTING,
	OUTBOX_RELAY_NOT_ARMED,		/* nothing is read: this database is a copy */
	OUTBOX_RELAY_OTHER_VERSION,	/* nothing is read: library and SQL objects have different versions */
	OUTBOX_RELAY_INVALID_SETTING, /* nothing is read: see invalid_settings.c */
	OUTBOX_RELAY_CONNECTING,	/* no connection to NATS; the text says why */
	OUTBOX_RELAY_STREAM_TROUBLE,	/* connected, but the stream isn't usable */
	OUTBOX_RELAY_BROKER_TROUBLE, /* connected, but nothing is acknowledged: one probe at a time */
	OUTBOX_RELAY_REFUSED, /* only of a stream: its last answer was a refusal that is not the event's fault */
	OUTBOX_RELAY_PAUSED,		/* by outbox.pause() */
	OUTBOX_RELAY_ACTIVE
} OutboxRelayState;

/* What outbox.status() shows of a relay; written by it only. */
typedef struct OutboxRelayStatus
{
	OutboxRelayState state;
	TimestampTz since;
	char		server[OUTBOX_TEXT_SIZE];
	char		stream[OUTBOX_TEXT_SIZE];
	char		last_error[OUTBOX_TEXT_SIZE];
} OutboxRelayStatus;

/* A place for one relay process. The table of slots knows it by the same number. */
typedef struct OutboxPlace
{
	pg_atomic_uint32 pid;		/* of the process that has it, member or not any more; 0: free */
	pg_atomic_uint32 procno;	/* valid while pid is set */
	pg_atomic_uint32 must_leave; /* this relay shall go: there are more than wanted */
	pg_atomic_uint32 rests;		/* it has no work, see outbox_membership_rest(); changes to 0 under slots_lock */
	pg_atomic_uint64 turn_began; /* these three by outbox_clock_now(), see relay/turn.c; 0: it is starting */
	pg_atomic_uint64 idle_since; /* 0: it has work */
	pg_atomic_uint64 give_back;	/* when the launcher asked for its worker; 0: it hasn't */
	int			claim_first;	/* its part of claimed[], guarded by slots_lock */
	int			claim_count;

	OutboxRelayStatus status;	/* guarded by status_lock */
	pg_atomic_uint64 published; /* acks recorded since the server started */
	pg_atomic_uint64 known_pending; /* events known to the relay that aren't terminal */
	pg_atomic_uint64 scheduled; /* those of them that wait for a not_before, their own or a predecessor's */
	pg_atomic_uint32 crowded; /* it has reached outbox.max_waiting_aggregates */
	pg_atomic_uint64 unread_from; /* it may not know of pending events from here on; 0: it has no slots */
	pg_atomic_uint64 read_up_to;	/* end of the relay's sequential pass */
	pg_atomic_uint64 in_flight; /* handed to the broker, no answer yet */
	pg_atomic_uint64 oldest_pending;	/* TimestampTz since when the oldest known event has been due, 0: none is */
	pg_atomic_uint64 due_from; /* TimestampTz: the same, or when the next event will be due */
	pg_atomic_uint64 late_since;	/* TimestampTz: an event waits since then, longer than outbox.lag_warning; 0: none does */
	OutboxCounts counts;		/* since the last reset */
	pg_atomic_uint64 open_from;	/* its lowest known position that isn't terminal, PG_INT64_MAX: none */
	pg_atomic_uint64 flush_seen; /* it has read everything committed before this call of flush() */
} OutboxPlace;

/* The latest report of a relay on the streams that it cannot check: see stream_checks.c. */
typedef struct OutboxStreamChecks
{
	int64 valid_until; /* by outbox_clock_now() */
	int count;
	uint32 unchecked[1 + OUTBOX_MAX_ROUTED_STREAMS]; /* the hashes of their names */
} OutboxStreamChecks;

typedef struct OutboxRelays
{
	LWLock		slots_lock;
	SlotTable	slots;
	pg_atomic_uint64 sent_up_to; /* no position above it was ever handed to a broker: doubt.c */
	pg_atomic_uint64 gap_floor; /* the watermark when the gap was noted; nothing up to it is pending */
	pg_atomic_uint64 gap_after; /* the sequence has jumped from this position */
	pg_atomic_uint64 gap_up_to; /* to this one: position.c */
	pg_atomic_uint64 watermark;	/* highest one known to be in the table */
	pg_atomic_uint64 audited[OUTBOX_SLOTS]; /* each event of the slot up to here has a record, see audit.c */
	pg_atomic_uint32 requests;	/* raised when operators have asked for something: store_requests.c */
	pg_atomic_uint64 bridge_lease; /* a sidecar may send until then, by outbox_clock_now(): bridge/bridge.c */
	pg_atomic_uint32 requests_saved; /* the value of requests at the last report that its source has taken */
	pg_atomic_uint64 denied_since; /* NATS has denied each message of a sidecar since then: relay/outcome.c */
	pg_atomic_uint64 denied_until; /* without a further denial, that holds until then */
	pg_atomic_uint64 lease_offered_at; /* when the bridge last offered its lease for that reason; 0: it has not */
	pg_atomic_uint64 flush_calls; /* calls of outbox.flush() */
	pg_atomic_uint32 careful;	/* the next relay builds each event in a subtransaction: one can't be read */
	pg_atomic_uint64 due_at;	/* the last relay gave its worker back, and the next is needed then: relay/turn.c; 0: none did */
	pg_atomic_uint64 barred;	/* 1 + OutboxDatabase.leave_calls when a relay found that it may not publish; 0: none did */
	pg_atomic_uint64 reread_up_to; /* a relay reads the log again up to this position, */
	pg_atomic_uint64 reread_done;	/* though this many positions are known not to be pending */
	OutboxStreamChecks checks[OUTBOX_SERVER_RELAYS]; /* by place; guarded by status_lock */
	char exit_error[OUTBOX_TEXT_SIZE]; /* what has ended a relay, until the next one starts; guarded by status_lock */
	OutboxPlace	places[OUTBOX_MAX_RELAYS];
	pg_atomic_uint64 claimed[OUTBOX_CLAIMS]; /* handed to the broker and not settled: outbox_claim_entry(), 0: free */
} OutboxRelays;

/* An entry of claimed[] says whose it is, so that what a relay leaves behind can be told from the work of the next one. */
#define OUTBOX_CLAIM_PLACE_SHIFT 60

static inline uint64
outbox_claim_entry(int place, int64 position)
{
	return (uint64) place << OUTBOX_CLAIM_PLACE_SHIFT | (uint64) position;
}

static inline int
outbox_claim_place(uint64 claim)
{
	return (int) (claim >> OUTBOX_CLAIM_PLACE_SHIFT);
}

/* 0 of a free entry. */
static inline int64
outbox_claim_position(uint64 claim)
{
	return (int64) (claim & ((UINT64CONST(1) << OUTBOX_CLAIM_PLACE_SHIFT) - 1));
}

/* This part of shared memory, for shmem_setup.c. */
extern void outbox_relays_shmem_reset(OutboxDatabase *database);

extern bool outbox_shmem_has_relays(OutboxDatabase *database);
extern void outbox_shmem_wake_relays(OutboxDatabase *database);
extern void outbox_shmem_rouse_relays(OutboxDatabase *database);
extern void outbox_shmem_call_relay(OutboxDatabase *database);
extern void outbox_shmem_leave_until(OutboxDatabase *database, int64 due);
extern bool outbox_shmem_bridge_allows(OutboxDatabase *database);
extern bool outbox_shmem_is_barred(OutboxDatabase *database);
extern int64 outbox_shmem_begin_lease(OutboxDatabase *database, int place);

extern int64 outbox_backlog_rank(OutboxDatabase *database, int64 position);

/* Enqueueing side: ERROR when outbox.max_pending is reached. */
extern void outbox_backlog_check(OutboxDatabase *database);
extern void outbox_backlog_note_reread(OutboxDatabase *database, int64 done);

/* A relay's argument: its database, its place there, and where in OutboxShared.reports it reports. */
#define OUTBOX_RELAY_ARG(dboid, place, report) Int64GetDatum((int64) (report) << 40 | (int64) (place) << 32 | (dboid))
#define OUTBOX_RELAY_ARG_DBOID(arg) ((Oid) (DatumGetInt64(arg) & 0xFFFFFFFF))
#define OUTBOX_RELAY_ARG_PLACE(arg) ((int) (DatumGetInt64(arg) >> 32 & 0xFF))
#define OUTBOX_RELAY_ARG_REPORT(arg) ((int) (DatumGetInt64(arg) >> 40))

#endif /* OUTBOX_RELAYS_H */
