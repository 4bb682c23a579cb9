/*
 * state.h
 *	  One relay: what its parts share.
 *
 * relay.c owns the loop and the process, membership.c its standing among the
 * database's relays, store_*.c all access to tables, publisher.c the broker.
 * They run in one process and one thread; nothing here is locked.
 */
#ifndef OUTBOX_STATE_H
#define OUTBOX_STATE_H

#include "postgres.h"

#include "utils/hsearch.h"

#include "publish/broker.h"
#include "broker/complaint.h"
#include "log/catalog.h"
#include "log/held.h"
#include "runtime/compat.h"
#include "runtime/feed.h"
#include "runtime/ownership.h"
#include "runtime/relays.h"
#include "runtime/shmem.h"
#include "runtime/stream_status.h"
#include "schedule/flow.h"
#include "schedule/lanes.h"
#include "schedule/pause.h"
#include "schedule/schedule.h"
#include "schedule/slots.h"
#include "schedule/tracker.h"
#include "wire/encode.h"
#include "wire/route.h"

/* An acknowledged event that isn't recorded yet. */
typedef struct OutboxAcked
{
	int64		position;
	int			home;			/* of its row in the log: ring.h */
	int			claim;
	bool		has_delivery;	/* there is a delivery row to close */
	int64		at;				/* when, by the relay's clock */
	int			destination;
} OutboxAcked;

/* "JetStream error 10077: ", say, and a text of broker.h. */
#define OUTBOX_FAILURE_TEXT_SIZE (BROKER_TEXT_SIZE + 48)

/* The error of a dead or discarded event ends with this if doubt.c says so. */
#define OUTBOX_DOUBT_TEXT "the event may have been delivered by an earlier sending"

/*
 * A failure that isn't recorded yet. A final one keeps its event in flight
 * until it is: only a committed verdict lets the successor go.
 */
typedef struct OutboxFailure
{
	int64		position;
	uint64		agg_hash;
	char		state;			/* of the delivery row, once recorded */
	OutboxEvent *final;			/* no further attempt; NULL: will be retried */
	bool		counted;		/* it used up an attempt */
	int64		retry_at;		/* on the relay's clock; not for a final one */
	int			code;
	bool		doubted;		/* the event may have been delivered; set when it is recorded */
	char		text[OUTBOX_FAILURE_TEXT_SIZE + sizeof("; " OUTBOX_DOUBT_TEXT)];
} OutboxFailure;

/* Ranges to read, a palloc'd array in TopMemoryContext. */
typedef struct OutboxRangeList
{
	OutboxRange *ranges;
	int			count;
	int			space;
} OutboxRangeList;

/* When the events of a pushed range were committed, by the relay's clock. Of so many it is remembered. */
#define OUTBOX_SAMPLES 16

typedef struct OutboxSample
{
	OutboxRange range;
	int64		committed_at;
} OutboxSample;

/* Events held per aggregate; more are read again when their turn comes. */
#define OUTBOX_MAX_QUEUE 2048

/* Acks and failures kept before they must be recorded. */
#define OUTBOX_SETTLE_BATCH 1024
#define OUTBOX_FAILURE_BATCH 1024

/* Outcomes taken from the broker at once. */
#define OUTBOX_POLL_BATCH 256

/* The part of OutboxRelays.claimed that this relay uses, see claims.c. */
typedef struct OutboxClaims
{
	int			first;
	int			count;
	int			next;			/* where to look for a free entry, from first on */
	int			held;
} OutboxClaims;

/* What report.c has last shown and logged of a destination. */
typedef struct OutboxReported
{
	OutboxRelayState state;
	BrokerState broker_state;
	char		text[BROKER_TEXT_SIZE];
	uint64		connects;
	uint64		looks;
	int64		offline_since;
	OutboxComplaint complaint;
} OutboxReported;

/* The settings of a stream that the log has a warning about. */
typedef struct OutboxWarned
{
	bool		ttl;
	bool		discards;
	int64		window;
	int64		gap;
} OutboxWarned;

/* What loss.c has last read or written of a destination's mark. */
typedef struct OutboxSavedMark
{
	bool loaded;
	int64 life;
	BrokerMark mark;
} OutboxSavedMark;

#define OUTBOX_SILENT_TYPES 4096

/* A stream, with the events that are to go there and the connection to it: see destination.c. */
typedef struct OutboxDestination
{
	char		stream[OUTBOX_TEXT_SIZE];
	const OutboxRoute *route;	/* one that leads here; NULL for outbox.stream */
	char		schedule_prefix[OUTBOX_MAX_TEMPLATE + 16];	/* see OutboxEnvelope; empty in a session */
	Schedule   *schedule;

	/* Reading. */
	Lanes lanes; /* its rows that were passed over */
	int64		unread;			/* about how many those are */
	Lane *catching_up; /* the lane whose rows the current pass of outbox_store_catch_up() takes, or NULL */
	int64 front; /* of its schedule, when the current read began */
	bool		slow;			/* reading doesn't wait for it */
	int64		acks;			/* since that was decided */

	/* Publishing. */
	Broker	   *broker;
	OutboxFlow	flow;			/* how many messages may be in flight */
	size_t		in_flight_bytes;
	bool is_silent[OUTBOX_SILENT_TYPES]; /* by a hash of aggregate type and event type: see stray.c */
	int silent_types;
	int silent_in_flight;
	char		last_error[OUTBOX_TEXT_SIZE];
	int64 refused_until; /* the stream counts as refusing until then, unless it acknowledges something */
	int64 next_recovery; /* before then, an acknowledged retry does not end the waits of the others */
	OutboxStreamStatus *status; /* in shared memory; NULL in a session, or if there is no room */
	OutboxReported reported;
	OutboxWarned warned;
	BrokerMark mark;
	OutboxSavedMark saved;
	bool paused; /* pauses hold all of its events, so a missing stream is not created */
} OutboxDestination;

/* NOLINTNEXTLINE(clang-analyzer-optin.performance.Padding): a process has one, so its fields go by topic. */
typedef struct OutboxRelay
{
	OutboxDatabase *database;
	char	   *database_name;
	bool		session;		/* a client does the publishing: session.c */
	OutboxPlace *self;
	OutboxMember member;
	uint64		slots;			/* as bits; events of other slots are not its own */
	bool		changing;		/* drains, to change its slots or to load everything afresh */
	bool		reload_wanted;	/* set by whoever needs that: happens at the next chance */
	bool		asked;			/* it leaves, but nothing has failed: start another one at once, if one is wanted */
	bool		gave_back;		/* it leaves only to free its worker, so its last state stays on show */
	Oid			sequence;		/* tells the extension's lives in this database apart */
	uint32		leave_calls;	/* OutboxDatabase.leave_calls at the start */
	uint32		settings_changes;	/* OutboxShared.settings_changes before the settings were read */
	Tracker    *tracker;

	/* Routes. The first destination is outbox.stream. */
	OutboxRouteList routes;
	int		   *destination_of_route;
	bool		rerouted;		/* it needs other destinations by now, so nothing more is sent */
	OutboxDestination destinations[1 + OUTBOX_MAX_ROUTED_STREAMS];
	int			destination_count;
	int former_count; /* more of them follow, which have only a connection and a mark: see loss.c */
	int64		judge_at;		/* next decision on which of them are slow; PG_INT64_MAX: none */

	/* Reading. */
	uint32		children;		/* of the log, as bits, locked by the current transaction */
	uint32		children_missing; /* those that it couldn't lock, because they are just being emptied */
	int64		read_up_to;		/* the sequential pass has got here */
	int64		pushed_up_to;	/* highest position that was pushed */
	OutboxRangeList late;		/* at or below read_up_to, still to be read */
	OutboxSample samples[OUTBOX_SAMPLES];
	int			sample_count;
	bool		more_to_read;	/* the last read stopped before its end */
	bool behind; /* the same, without what was pushed during that read */
	bool crowded; /* outbox.max_waiting_aggregates is reached, so no new row is read */
	int64 read_since; /* when the latest row that the pass has met was enqueued, by the relay's clock */
	int64 met_up_to; /* the pass will meet no new row up to here */
	int64 unordered_up_to; /* up to here, a settled row may have predecessors that are not seen */
	uint64		flush_read;		/* OutboxRelays.flush_calls before the last read */
	int64		oldest_at;		/* when to look for the oldest pending event again */
	bool		keys_left_behind;	/* a prepared transaction has ended: sweep the aggregate locks */
	MemoryContext row_context;	/* reset for each row */
	bool		careful;		/* a row could not be read: each one in a subtransaction */
	HTAB	   *parked;			/* agg_hash of aggregates whose events go to the dead letters unsent */
	bool		preserve_order;	/* false: each event is an aggregate of its own to the schedule */

	/* Operators. */
	uint32		requests_seen;	/* of OutboxRelays.requests */
	int64		redrive_until;	/* for so long redriven events may meet later ones of their aggregate */
	struct OutboxRequest *requests; /* recorded, to be enacted after the commit */
	int			request_count;
	int64		requests_at;	/* some had to wait: look again then; PG_INT64_MAX: none */
	OutboxPauseList pauses;
	bool is_bridged; /* it sends only under the bridge's lease */

	/* Publishing. */
	int64		send_tried_at;	/* when the publisher last sent all that it could */
	OutboxClaims claims;
	int64		doubted_up_to;	/* earlier relays may have sent the positions up to this one */
	HTAB	   *doubted;		/* positions above it whose sending had no known outcome */

	/* Settling. */
	OutboxAcked acked[OUTBOX_MAX_CLAIMED];
	int			acked_count;
	int			acked_recorded;	/* so many of them are, in a transaction that may go on */
	OutboxFailure failures[OUTBOX_FAILURE_BATCH];
	int			failure_count;
	int			failures_recorded;
	int64		notes_from;		/* the second in which notes_made failures that don't count were recorded */
	int			notes_made;
	int64		settle_at;		/* when the oldest of them is due; PG_INT64_MAX: none */
	int64		watermark_written; /* in a session: not known to be committed */
	int64		watermark_at;	/* next write of the watermark, if it moved */
	int64		audit_at;		/* next step of audit.c; PG_INT64_MAX: it has reached the watermark */

	MemoryContext loop_context; /* reset in each round of the loop */
} OutboxRelay;

/* Whether events of an aggregate are this relay's to publish. */
static inline bool
outbox_relay_owns(const OutboxRelay *relay, uint64 aggregate)
{
	return (relay->slots >> outbox_slots_of(aggregate) & 1) != 0;
}

/* The number of its destinations, including the former streams. */
static inline int
outbox_relay_connections(const OutboxRelay *relay)
{
	return relay->destination_count + relay->former_count;
}

static inline OutboxDestination *
outbox_destination_of(OutboxRelay *relay, const OutboxEvent *event)
{
	return &relay->destinations[event->destination];
}

static inline Schedule *
outbox_schedule_of(OutboxRelay *relay, const OutboxEvent *event)
{
	return relay->destinations[event->destination].schedule;
}

/* Whether operators have committed something that the relay hasn't read yet. */
static inline bool
outbox_relay_has_requests(OutboxRelay *relay)
{
	return pg_atomic_read_u32(&relay->database->relays->requests) != relay->requests_seen;
}

/* A relay that was told to leave may hold events that the bridge has dropped. */
static inline bool
outbox_relay_lacks_lease(const OutboxRelay *relay)
{
	return relay->is_bridged &&
		(!outbox_shmem_bridge_allows(relay->database) || pg_atomic_read_u32(&relay->database->leave_calls) != relay->leave_calls);
}

OUTBOX_NORETURN extern void outbox_relay_leave(OutboxRelay *relay, const char *reason);

#endif /* OUTBOX_STATE_H */
