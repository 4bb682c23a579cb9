/*
 * replay_run.h
 *	  One run of a replay, from its source to its streams.
 *
 * The server's worker and the command outbox-replay both fill in an OutboxRun,
 * call outbox_run_begin(), and then alternate between outbox_run_step() and a
 * wait for the connections, until the run has ended.
 */
#ifndef OUTBOX_REPLAY_RUN_H
#define OUTBOX_REPLAY_RUN_H

#include "history/replay_player.h"
#include "history/replay_room.h"
#include "history/replay_source.h"
#include "wire/encode.h"

/* Room for a prefix and a template's subjects. */
#define OUTBOX_RUN_SUBJECTS_SIZE (2 * OUTBOX_MAX_SUBJECT + OUTBOX_MAX_TEMPLATE)

/* Messages are built in batches, so that a source in the database needs one transaction for each batch. */
#define OUTBOX_RUN_BATCH 256

typedef enum OutboxRunState
{
	OUTBOX_RUN_RUNNING,
	OUTBOX_RUN_DONE,
	OUTBOX_RUN_CANCELLED,
	OUTBOX_RUN_BAD_SOURCE,
	OUTBOX_RUN_UNREACHABLE,
	OUTBOX_RUN_REFUSED
} OutboxRunState;

/* A stream that the run needs a connection to. */
typedef struct OutboxRunTarget
{
	const char *stream;
	const OutboxRoute *route; /* NULL: none leads there */
	const char *subjects; /* what the stream listens to if it is created */
} OutboxRunTarget;

typedef struct OutboxRunMessage
{
	void *block; /* holds the message, and is freed when that is sent */
	BrokerMessage message;
	int			target;			/* the index of its stream */
	int64_t position;
	int64_t created_at;
	uint64_t aggregate;
	bool not_due;
} OutboxRunMessage;

/* What a run asks one of its streams. The looks are tickets of broker_look(). */
typedef struct OutboxRunChecks
{
	OutboxRoom room;
	uint64_t first_look; /* after the first acknowledgement */
	bool has_first_look;
	uint64_t last_look;
	bool is_confirmed;
} OutboxRunChecks;

typedef struct OutboxRun OutboxRun;

/* What the run asks of its owner. A function that fails calls outbox_run_end() or does not return. */
typedef struct OutboxRunOwner
{
	int64_t (*now)(void); /* microseconds of a clock that is never set back */
	OutboxReplaySource *(*open)(OutboxRun *run, int64_t after);
	/* Stores a new connection in *broker, which is one of the player's. */
	void (*connect)(OutboxRun *run, const OutboxRunTarget *target, Broker **broker);
	void (*before_retry)(OutboxRun *run); /* optional; the player still shows its trouble */
} OutboxRunOwner;

struct OutboxRun
{
	/* The owner sets these before the run begins. */
	const OutboxRunOwner *owner;
	const OutboxEnvelope *envelope;
	const char *target_stream; /* NULL: each event goes where its route leads */
	bool (*leaves_out)(const OutboxRunMessage *message); /* optional; it is called with signals blocked, and must not fail */
	int64_t requested_at; /* by the owner's clock; needed if the envelope has a scope */
	int64_t done_before; /* events that earlier runs have sent */
	int64_t not_due_before; /* events that they have found not due */
	int64_t ahead; /* stored messages that are sent again, also those of earlier runs */

	/* The owner may change these between two steps. */
	int64_t expected; /* events of all runs; a source with fewer has changed. -1: not known */
	bool has_erased; /* outbox.erase() may have deleted some of the messages */
	bool paused;
	bool cancelled; /* the run ends when nothing is in flight */

	OutboxRunState state;
	char text[OUTBOX_SOURCE_TEXT_SIZE]; /* why it has ended */
	char note[OUTBOX_SOURCE_TEXT_SIZE]; /* what a run that is done could not confirm, or "" */
	OutboxPlayer player;
	char		streams[1 + OUTBOX_MAX_ROUTED_STREAMS][BROKER_TEXT_SIZE]; /* of the player's brokers */

	/* The rest is private. */
	OutboxRunChecks checks[1 + OUTBOX_MAX_ROUTED_STREAMS];
	char		wider[OUTBOX_RUN_SUBJECTS_SIZE]; /* "PREFIX.>", if the target may get that for an event that needs it */
	uint64_t	widening;		/* the ticket of broker_widen() */
	OutboxReplaySource *source;
	bool source_ended;
	OutboxRunMessage batch[OUTBOX_RUN_BATCH];
	int batch_at;
	int batch_count;
	int tries;
	int64_t tried_at_done;
	int64_t retry_at;
};

/* Returns NULL for the default stream, and for one that no route leads to. */
extern const OutboxRoute *outbox_run_route_to(const OutboxEnvelope *envelope, const char *stream);

/* The stream that an event's route leads to, or else the default one. */
static inline const char *
outbox_run_routed_stream(const OutboxEnvelope *envelope, const OutboxRow *row)
{
	const OutboxRoute *route = outbox_route_choose(&envelope->routes, row->aggregate_type, row->aggregate_id);

	return route != NULL ? route->stream : envelope->stream;
}

extern void outbox_run_begin(OutboxRun *run, int64_t rate, int64_t after);

/* Says what the streams have acknowledged: "EVENTS,FIRST_SEQUENCE:TIME,NAME/" for each. The text lives until the next call. */
extern const char *outbox_run_stored(const OutboxRun *run);

/* Gives that text to a later run that has begun; without a run, it is only checked. Returns whether it is valid. */
extern bool outbox_run_recall(OutboxRun *run, const char *text);

/* Takes answers and sends what may be sent. Returns the microseconds until there is more to send; -1: after an answer. */
extern int64_t outbox_run_step(OutboxRun *run, OutboxLiveTraffic live);

/* Shortens a wait to what the connections need. -1 is a wait without end. */
extern int64_t outbox_run_wait_limit(const OutboxRun *run, int64_t wait_us);

/* The first reason counts. */
extern void outbox_run_end(OutboxRun *run, OutboxRunState state, const char *format, ...) __attribute__((format(printf, 3, 4)));

/* Whether a connection is offline or, for BROKER_ONLINE, has a stream that acknowledges nothing. */
extern bool outbox_run_find_trouble(const OutboxRun *run, BrokerState state, BrokerStatus *status);

/* Closes the source. The connections are the owner's to close. */
extern void outbox_run_close(OutboxRun *run);
extern void outbox_run_add_note(OutboxRun *run, const char *text);

#endif /* OUTBOX_REPLAY_RUN_H */
