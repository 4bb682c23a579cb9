/*
 * broker_consume_internal.h
 *	  What the files broker_consume*.c share; nobody else includes it.
 *
 * Atomic fields and those behind "guarded by lock" are shared among threads; the rest is
 * constant once the thread runs, or the thread's own. Holders are the owner, the
 * thread, the subscription and the library's callbacks; the last one frees.
 */
#ifndef OUTBOX_BROKER_CONSUME_INTERNAL_H
#define OUTBOX_BROKER_CONSUME_INTERNAL_H

#include "receive/broker_consume.h"
#include "broker/broker_internal.h"

struct BrokerConsumer
{
	BrokerPost *post;
	BrokerSettings *settings;
	BrokerConsumeConfig config;
	atomic_int	holders;
	char		inbox[BROKER_REPLY_SUBJECT_SIZE];

	/* the thread's */
	char refusal[BROKER_TEXT_SIZE]; /* why a server that let us in was of no use */
	natsSubscription *sub;
	BrokerInbox *probe_inbox; /* NULL until a probe is read; it is closed with the connection */
	bool cannot_get_messages; /* STREAM.MSG.GET is denied, or not imported */
	int64_t		start_at_us;	/* of config.start_new */
	BrokerStream stream;		/* as its leader described it last */
	int64_t		progress_at_us;	/* when the server is to be told that we are at work */
	jsCtx	   *js;
	jsOptions	bounds;
	bool		recovering;		/* messages of an earlier connection are still to be fetched again */
	bool evicts; /* the consumer is taken over, and must be replaced unless it names the owner */
	bool		is_at_limit;	/* the server has refused a configuration because of max_consumers */
	uint64_t	accounted;		/* removals up to this sequence raise no doubt any more */
	uint64_t	last_at_look;	/* the stream's last sequence at the previous look; 0: there was none */
	uint64_t	backlog;		/* what waited in the stream at the previous look; 0: nothing, or not known */
	uint64_t	delivery_at_look;
	uint64_t	ack_floor_at_look; /* the delivery up to which all were acknowledged by then */
	uint64_t	removed_at_look; /* how many messages the stream had removed by then */
	char counter_at_look[BROKER_TEXT_SIZE]; /* the server that had counted the backlog */
	int			held_at_look;
	int			failed_looks;	/* in a row */
	uint64_t	removed_at_holes; /* how many it had removed when its holes were last read */

	pthread_mutex_t lock;
	pthread_cond_t work;		/* for the thread */
	natsConnection *_Atomic nc;	/* changed by the thread */
	atomic_bool may_be_denied;	/* the current request is optional */
	atomic_bool was_denied; /* and the server has denied it */

	/* changed under the lock */
	atomic_bool stop;
	atomic_bool dead;			/* the connection is of no use any more; status.text says why */

	/* guarded by lock */
	BrokerConsumeStatus status;
	BrokerReceived *unfinished;	/* all that was received and isn't finished */
	int			unfinished_count;
	int64_t		unfinished_bytes;
	BrokerReceived *arrived_head; /* not yet taken */
	BrokerReceived *arrived_tail;
	BrokerReceived *finished;	/* to be acknowledged */
	int			pull_left;		/* messages asked for that haven't come yet */
	int64_t		pull_bytes_left;
	int64_t		pull_until_us;
	bool		next_is_large;	/* the next message exceeds max_bytes */
	/* What the server allows; the thread changes it. */
	int			window;
	int			max_batch;		/* this and the next two are limits of one request */
	int64_t		max_bytes;
	int64_t		max_wait_ns;
	uint64_t	last_delivery;	/* number of the last one; they are given out without a gap */
	uint64_t	last_sequence;	/* the highest one that was received */
	int64_t		clock_offset_us; /* the server's clock is at least so far ahead of broker_now_us() */
	bool		exhausted;		/* the server has no request of ours, so messages wait in the stream */
};

/* broker_consume_base.c */
extern void broker_consume_end(BrokerConsumer *consumer, const char *reason);
extern void broker_consume_release(BrokerConsumer *consumer);
extern void broker_consume_free(BrokerReceived *message);
extern void broker_consume_pull(BrokerConsumer *consumer, int batch, int wait_ms);
extern void broker_consume_wait(BrokerConsumer *consumer, int64_t until_us);
extern void broker_consume_pause(BrokerConsumer *consumer, int64_t us);
extern BrokerSight broker_consume_ask_stream(BrokerConsumer *consumer, const char *request, char *error);
extern BrokerSight broker_consume_ask_durable(BrokerConsumer *consumer, jsConsumerInfo **info, char *error);
extern bool broker_consume_may_be_gone(const BrokerConsumer *consumer, uint64_t after, uint64_t last);
extern bool broker_consume_leader_has_none(BrokerConsumer *consumer, const char *filter, uint64_t after, uint64_t last, char *error);
extern bool broker_consume_delete(BrokerConsumer *consumer, const char *durable, char *error);
extern bool broker_consume_complain(char *error, const char *action, const char *what, natsStatus status, jsErrCode code);

/* broker_consume_claim.c */
extern bool broker_consume_names_us(const BrokerConsumer *consumer, const jsConsumerInfo *info);
extern bool broker_consume_names_another(const BrokerConsumer *consumer, const jsConsumerInfo *info);
extern bool broker_consume_inherits(const BrokerConsumer *consumer, const jsConsumerInfo *info);
extern bool broker_consume_claim(BrokerConsumer *consumer, bool *has_waited, char *error);

/* broker_consume_limits.c */
extern bool broker_consume_configure(BrokerConsumer *consumer, jsConsumerConfig *wanted, bool exists, char *error);
extern bool broker_consume_adjust(BrokerConsumer *consumer, int ack_wait_ms, char *error);

/* broker_consume_probe.c */
extern bool broker_consume_is_probe(const jsConsumerInfo *info);
extern bool broker_consume_find_time(BrokerConsumer *consumer, int64_t time_ns, uint64_t enough, uint64_t *position, char *error);
extern bool broker_consume_find_start(BrokerConsumer *consumer, char *error);

/* broker_consume_receive.c */
extern void broker_consume_receive(natsConnection *nc, natsSubscription *sub, natsMsg *msg, void *closure);

/* broker_consume_recover.c */
extern bool broker_consume_recover(BrokerConsumer *consumer);

/* broker_consume_watch.c */
extern void broker_consume_doubt(BrokerConsumer *consumer, uint64_t first, uint64_t last);
extern void broker_consume_note_history(BrokerConsumer *consumer);
extern void broker_consume_look(BrokerConsumer *consumer, bool thorough);

/* broker_consume_open.c */
extern bool broker_consume_open(BrokerConsumer *consumer, const BrokerServer *server, char *error);
extern void broker_consume_close(BrokerConsumer *consumer);

#endif /* OUTBOX_BROKER_CONSUME_INTERNAL_H */
