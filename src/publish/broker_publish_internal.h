/*
 * broker_publish_internal.h
 *	  What broker.c and its helpers share; nobody else includes it.
 *
 *	  broker.c			the public functions
 *	  broker_attempt.c	a thread that looks after the stream and connects
 *	  broker_denial.c	what the server says of a missing permission
 *	  broker_duplicate.c	reads back the message that has a duplicate's id
 *	  broker_flight.c	the table of messages in flight
 *	  broker_life.c		when to connect, to whom, and when to leave
 *	  broker_link.c		one open connection, to its end
 *	  broker_mark.c		notices that a stream has lost messages
 *	  broker_message.c	checks a message and hands it to the connection
 *	  broker_open.c		the beginning of a connection, and the library's callbacks
 *	  broker_outcome.c	what became of each message
 *	  broker_reply.c	what comes back, and whose it is
 *	  broker_pump.c		the thread that drives a TLS connection
 *	  broker_watch.c	when to look again, and what answers say of the stream
 *
 * Threads. Everything in Broker belongs to the main thread. An attempt, a pump
 * and the library's callbacks see only the structs below, each of which says
 * what guards it. Nothing here is freed while a thread may still look at it:
 * every struct that crosses threads counts its holders.
 */
#ifndef OUTBOX_BROKER_PUBLISH_INTERNAL_H
#define OUTBOX_BROKER_PUBLISH_INTERNAL_H

#include "broker/broker_internal.h"
#include "publish/broker.h"

/* A token is 4 hexadecimal digits of slot and 8 of generation. */
#define BROKER_TOKEN_LEN		12
#define BROKER_MAX_SLOTS		65536

/* With more than this waiting for the socket, broker_publish() takes nothing. */
#define BROKER_MAX_UNSENT		(8 << 20)

/* What an attempt is to find out. */
typedef struct BrokerErrand
{
	bool		glance;			/* see broker_watch.c */
	int			suspect_line;	/* a length of protocol line to try; 0: none */
	BrokerNamed named; /* a message to look for */
	bool paused; /* a missing stream is not to be created now */
	BrokerStream known;
} BrokerErrand;

/* One try at connecting (or, connect false, at the stream only), with its own thread. */
typedef struct BrokerAttempt
{
	BrokerPost *post;
	BrokerSettings *settings;
	bool		connect;
	BrokerErrand errand;
	unsigned int first_server;	/* where to begin in the list */
	atomic_int	server_index;	/* where it is ... */
	_Atomic int64_t limit_us;	/* ... and by when it should have left */
	/* changed under post->lock */
	atomic_bool done;			/* the thread has left: the rest is the main thread's */
	bool		abandoned;		/* the main thread has left: the rest is the thread's */
	/* written by the thread before done */
	struct BrokerLink *link;	/* NULL: not connected, and error says why */
	char		error[BROKER_TEXT_SIZE];
	char		stream_text[BROKER_TEXT_SIZE];	/* trouble with the stream, or "" */
	BrokerSight sight;
	BrokerStream stream;
	bool named_is_replaced; /* another message has its sequence */
} BrokerAttempt;

typedef enum BrokerReplyKind
{
	BROKER_REPLY_ANSWER,		/* msg */
	BROKER_REPLY_UNHEARD,		/* the server's "no responders": see broker_flight_find_unheard() */
	BROKER_REPLY_REFUSED,		/* the library doesn't take the message of slot and generation; text */
	BROKER_REPLY_DENIED			/* the server doesn't permit to publish to a subject; text */
} BrokerReplyKind;

/* An answer on its way to broker_poll(). */
typedef struct BrokerReply
{
	BrokerReplyKind kind;
	natsMsg    *msg;
	char	   *text;			/* malloc'd; NULL when memory ran out */
	uint32_t	slot;
	uint32_t	generation;
	int64_t		at_us;
} BrokerReply;

/* Messages to destroy, saved up: see broker_reply.c. */
#define BROKER_TRASH_SIZE		512
#define BROKER_TRASH_BYTES		(1 << 20)
typedef struct BrokerTrash
{
	int			count;
	int64_t		bytes;
	natsMsg    *messages[BROKER_TRASH_SIZE];
} BrokerTrash;

/* One message in flight. */
typedef struct BrokerSlot
{
	void	   *cookie;
	int64_t		sent_us;
	int64_t		size;			/* what storing a single message takes, in bytes */
	int64_t		wire_size;		/* its payload and headers */
	int			count;			/* messages: more than 1 if it is a batch */
	char	   *subject;		/* of the last message; a buffer that stays with the slot */
	uint64_t	subject_hash;
	int			subject_size;	/* of the buffer */
	uint32_t	generation;
	uint64_t	number;			/* flight.begun when it began */
	int			previous;		/* in its list */
	int			next;			/* in its list, or in the free list */
	uint64_t duplicate_of; /* the sequence that it reads back; 0: it is a message */
	bool		waiting;		/* for its answer */
	BrokerOutcomeKind ended;	/* in the list of those that get none: why */
} BrokerSlot;

typedef struct BrokerSlotList
{
	int			head;
	int			tail;
} BrokerSlotList;

typedef struct BrokerFlight
{
	BrokerSlot *slots;			/* BROKER_MAX_SLOTS, touched from the low end up */
	int			used;			/* slots from here on were never used */
	int			free_head;
	int			count;			/* messages accepted and not yet reported */
	int			batches;		/* how many of the slots are batches */
	uint64_t	begun;			/* messages accepted so far */
	BrokerSlotList waiting;		/* for their answer, in publish order */
	BrokerSlotList ended;		/* without one, to be reported */
	uint64_t   *unheard;		/* begun at each "no responders" that is nobody's yet; BROKER_MAX_SLOTS */
	int			unheard_count;
} BrokerFlight;

/* A message on its way to the pump. */
typedef struct BrokerQueued
{
	struct BrokerQueued *next;
	natsMsg    *msg;
	int64_t		queued_us;
	int64_t		bytes;
	uint32_t	slot;
	uint32_t	generation;
} BrokerQueued;

/*
 * One connection. Its driver, the only thread to call the library with nc, is
 * the attempt's thread first, then the main thread or, with TLS, the pump.
 * Holders: the driver's side, the library's connection callbacks, and for a
 * pumped link the main thread.
 */
typedef struct BrokerLink
{
	BrokerPost *post;
	BrokerSettings *settings;
	atomic_int	holders;
	natsConnection *nc;
	natsSubscription *sub;
	char		reply_subject[BROKER_REPLY_SUBJECT_SIZE];	/* prefix "_INBOX.xyz." with room for a token */
	int			prefix_len;
	_Atomic int64_t max_payload;	/* as the server said last */
	char		server[BROKER_TEXT_SIZE];
	int			server_index;	/* in the list */
	BrokerStream stream;		/* the broker's; main thread only */

	atomic_bool write_wanted;	/* the library has bytes for the socket */
	atomic_bool dead;			/* the connection is over, reason is written */
	char		reason[BROKER_TEXT_SIZE];
	atomic_bool mute;			/* the server lets no reply come here, and complaint says so */
	atomic_bool leaving;		/* the server is about to close its connections */
	atomic_bool ping_wanted;	/* broker_link_ask() wants one from the driver */
	_Atomic int64_t asked_us;	/* since then, and nothing was read; 0: there is no doubt */

	/* driver only, but the two times are read by the main thread */
	_Atomic int64_t last_read_us;
	_Atomic int64_t writing_since_us;	/* bytes wait for the socket since; 0: none do */
	_Atomic int64_t unsent_bytes;	/* taken from broker_publish() and not yet written, roughly */

	pthread_mutex_t gate;
	/* guarded by gate: answers for broker_poll() */
	BrokerReply *replies;
	int			reply_count;
	int			reply_capacity;

	pthread_mutex_t lock;
	/* guarded by lock, which the library's lock may be held around */
	pthread_t	driver;
	int			fd;				/* the library's socket, -1 once it is closed */
	int			closing_fd;		/* the same, between its last use and its close */
	char		complaint[BROKER_TEXT_SIZE];	/* last "-ERR" that concerns no message we know of */
	int64_t		complaint_us;	/* 0: none yet */
	bool		greeted;		/* the server has answered us since it knows the subscription */
	int			greeting_fd;	/* eventfd that tells the attempt so, else -1 */
	BrokerQueued *queue_head;	/* pumped links: messages not yet given to the library */
	BrokerQueued *queue_tail;
	bool		stop;			/* pumped links: the main thread wants it gone */

	/* main thread only */
	int			epoll_fd;
	uint32_t	interest;		/* what epoll waits for, 0 before adoption */
	uint64_t	bytes_acked;	/* by the peer's kernel, when last looked */
	int			longest_line;	/* of the messages that were taken */
	bool		line_refused;	/* the last message was refused for the length of its line */
	int64_t		last_size;		/* what storing the last message takes */
	int64_t		last_wire_size;
	bool		queued;			/* pumped links: wake the pump in broker_flush() */

	/* constant once the link is open */
	bool		pumped;			/* TLS: the pump is the driver */
	int			pump_fd;		/* eventfd that wakes the pump, else -1 */
} BrokerLink;

#define BROKER_NEVER INT64_MAX

/* The pause before the next try: doubled by every failure, up to a bound. */
typedef struct BrokerBackOff
{
	int64_t		pause_us;
	int64_t		next_at_us;		/* BROKER_NEVER: no try is planned */
} BrokerBackOff;

/* What the stream must show at a look: see broker_mark.c. */
typedef struct BrokerClaim
{
	bool is_open; /* it stays for the next look */
	bool refilled;
	uint64_t sequence;
	BrokerNamed named;
	int64_t behind_since_us; /* 0: the last look did not find the stream behind */
} BrokerClaim;

/* Main thread only. */
struct Broker
{
	BrokerPost *post;
	int			epoll_fd;		/* what broker_fd() gives out: post->wake_fd and the socket */
	BrokerSettings *settings;	/* NULL until broker_configure() */

	BrokerState state;
	int64_t		since_us;
	uint64_t	connects;
	int64_t		max_payload;
	char		offline_text[BROKER_TEXT_SIZE];
	char		stream_text[BROKER_TEXT_SIZE];
	BrokerStream stream;		/* outlasts a connection, in case JetStream doesn't answer on the next one */
	BrokerSight sight;
	bool		is_in_sight;	/* the last look or glance that reached a server saw the stream */
	bool		is_put_off;		/* a pause kept the last look from creating the stream */
	uint64_t	looks;
	int64_t		looked_us;		/* when the last look ended */
	int64_t		glance_at_us;	/* BROKER_NEVER: none is planned */
	int64_t		acked_bytes;	/* since the last look began */
	int			suspect_line;	/* for the next errand */
	int64_t		line_measured_us;
	BrokerMark *mark;
	uint64_t mark_begun; /* flight.begun when its sequence was last set */
	BrokerClaim claim;

	BrokerLink *link;			/* NULL unless ONLINE */
	int64_t		online_since_us;
	BrokerAttempt *attempt;		/* at most one that is waited for */
	BrokerAttempt *successor;	/* done: its link follows when no message waits on link */
	int			begin_with;		/* the server to try first; -1: any */
	BrokerBackOff reconnect;
	BrokerBackOff recheck;		/* of the stream, while ONLINE */
	uint64_t	random;			/* xorshift state, for jitter */

	BrokerFlight flight;
	char		lost_text[BROKER_TEXT_SIZE];
	char		denial[BROKER_TEXT_SIZE];	/* the server's last, raw */
	uint64_t	denial_begun;	/* flight.begun at that time */

	/* replies taken from the link, those from replies_at on not yet used */
	BrokerReply *replies;
	int			reply_count;
	int			reply_capacity;
	int			replies_at;
	BrokerTrash trash;
};

/* broker_life.c */
extern void broker_life_start(Broker *broker, bool connect);
extern void broker_life_abandon(Broker *broker);
extern void broker_life_drop(Broker *broker, const char *reason);
extern void broker_life_collect(Broker *broker, int64_t now_us);
extern void broker_life_run(Broker *broker, int64_t now_us);
extern void broker_life_suspect_stream(Broker *broker);

/* broker_watch.c */
extern bool broker_watch_note(Broker *broker, const BrokerAttempt *attempt);
extern void broker_watch_glance_soon(Broker *broker);
extern void broker_watch_acked(Broker *broker, int64_t size);
extern void broker_watch_refused(Broker *broker, int64_t size, int64_t wire_size, BrokerOutcome *outcome);
extern void broker_watch_foreign_answer(Broker *broker);
extern bool broker_watch_doubts_line(Broker *broker);

/* broker_mark.c */
extern void broker_mark_acked(Broker *broker, uint64_t number, const BrokerOutcome *outcome);
extern BrokerNamed broker_mark_claim(Broker *broker, bool connect);
extern void broker_mark_look(Broker *broker, const BrokerAttempt *attempt);

/* broker_outcome.c */
extern int	broker_outcome_report(Broker *broker, int64_t now_us, BrokerOutcome *outcomes, int max);
extern int	broker_outcome_report_replies(Broker *broker, BrokerOutcome *outcomes, int max);
extern int64_t broker_outcome_timeout_us(const Broker *broker);

/* broker_attempt.c */
extern BrokerAttempt *broker_attempt_start(BrokerPost *post, BrokerSettings *settings, bool connect,
										   unsigned int first_server, const BrokerErrand *errand);
extern void broker_attempt_abandon(BrokerAttempt *attempt);
extern void broker_attempt_free(BrokerAttempt *attempt);

/* broker_open.c */
extern BrokerLink *broker_link_open(BrokerPost *post, BrokerSettings *settings, const BrokerServer *server,
									natsOptions *options, char *error);

/* broker_link.c */
extern bool broker_link_adopt(BrokerLink *link, int epoll_fd);
extern void broker_link_flush(BrokerLink *link);
extern void broker_link_read(BrokerLink *link);
extern void broker_link_process(BrokerLink *link, uint32_t events);
extern void broker_link_ping(BrokerLink *link);
extern void broker_link_ask(BrokerLink *link, int64_t now_us);
extern bool broker_link_stuck(BrokerLink *link, int64_t now_us, int64_t patience_us);
extern void broker_link_drop(BrokerLink *link);
extern void broker_link_release(BrokerLink *link);
extern void broker_link_finish(BrokerLink *link);
extern void broker_link_note_end(BrokerLink *link);
extern void broker_link_note_limits(BrokerLink *link);
extern void broker_link_greeted(BrokerLink *link);
extern void broker_link_complain(BrokerLink *link, const char *words);

/* broker_denial.c */
extern void broker_denial_take(BrokerLink *link, const char *text);
extern int	broker_denial_subject(const char *text, char *subject, bool *cut);

/* broker_duplicate.c */
extern bool broker_duplicate_ask(Broker *broker, const BrokerOutcome *ack);
extern bool broker_duplicate_is_denied(const char *text);
extern void broker_duplicate_deny(Broker *broker);

/* broker_message.c */
extern const char *broker_message_subject(const BrokerLink *link, const BrokerMessage *message);
extern BrokerPublishResult broker_message_publish(BrokerLink *link, BrokerTrash *trash,
												  const BrokerMessage *message, uint32_t slot,
												  uint32_t generation, char *error_text);
extern BrokerPublishResult broker_message_publish_batch(BrokerLink *link, BrokerTrash *trash,
														const BrokerMessage *const *messages, int count,
														uint32_t slot, uint32_t generation, char *error_text);
extern void broker_message_announce(BrokerLink *link, BrokerTrash *trash, const BrokerMessage *message);

/* broker_reply.c */
extern void broker_token_write(char *target, uint32_t slot, uint32_t generation);
extern bool broker_reply_push(BrokerLink *link, const BrokerReply *reply);
extern void broker_reply_free(const BrokerReply *reply);
extern bool broker_reply_token(const BrokerLink *link, const BrokerReply *reply,
							   uint32_t *slot, uint32_t *generation);
extern void broker_reply_read(const BrokerLink *link, const BrokerReply *reply, BrokerOutcome *outcome);
extern bool broker_free_at_once(natsMsg *msg);
extern void broker_trash_add(BrokerTrash *trash, natsMsg *msg);
extern void broker_trash_empty(BrokerTrash *trash);

/* broker_flight.c */
extern bool broker_flight_create(BrokerFlight *flight);
extern void broker_flight_free(BrokerFlight *flight);
extern int	broker_flight_take(BrokerFlight *flight);
extern void broker_flight_give_back(BrokerFlight *flight, int slot);
extern void broker_flight_begin(BrokerFlight *flight, int slot, int count, void *cookie, int64_t sent_us,
								const char *subject);
extern bool broker_flight_waits(const BrokerFlight *flight, uint32_t slot, uint32_t generation);
extern void broker_flight_lose(BrokerFlight *flight);
extern int	broker_flight_deny(BrokerFlight *flight, const char *subject, int len, bool cut);
extern int64_t broker_flight_report(BrokerFlight *flight, uint32_t slot, BrokerOutcome *outcome,
									BrokerOutcomeKind kind);
extern void broker_flight_note_unheard(BrokerFlight *flight);
extern void broker_flight_find_unheard(BrokerFlight *flight);
extern bool broker_flight_any_ended(const BrokerFlight *flight);
extern void broker_flight_report_ended(BrokerFlight *flight, BrokerOutcome *outcome);

/* broker_pump.c */
extern bool broker_pump_start(BrokerLink *link);
extern BrokerPublishResult broker_pump_publish(BrokerLink *link, natsMsg *msg, int64_t bytes,
											   uint32_t slot, uint32_t generation);

#endif							/* OUTBOX_BROKER_PUBLISH_INTERNAL_H */
