/*
 * broker_internal.h
 *	  What the clients in publish/, receive/ and scan/ share; nobody else includes it.
 *
 *	  broker_create.c	creates a stream
 *	  broker_inbox.c	takes delivered messages one by one
 *	  broker_nkey.c		a user's NKey and JWT
 *	  broker_options.c	the library's options: credentials, TLS, their files
 *	  broker_settings.c	the configuration, and the list of servers in it
 *	  broker_side.c		the short-lived connection for questions to the server
 *	  broker_stream.c	asks a stream about itself
 *	  broker_text.c		clocks, and texts without secrets
 */
#ifndef OUTBOX_BROKER_INTERNAL_H
#define OUTBOX_BROKER_INTERNAL_H

#include <pthread.h>
#include <stdatomic.h>

#include <nats/nats.h>

#include "broker/broker_config.h"
#include "wire/ack.h"

/*
 * The library PINGs this often, and a server silent for BROKER_STALE_US is given
 * up. While nothing is sent that is early enough, and wakes an idle relay seldom:
 * when messages get no answer broker_link_ask() sends a PING, which has
 * BROKER_PONG_US for its own, and a machine that has gone is found by the
 * kernel. Tests are less patient.
 */
#ifndef BROKER_PING_MS
#define BROKER_PING_MS			120000
#define BROKER_STALE_US			(150 * INT64_C(1000000))
#define BROKER_PONG_US			(15 * INT64_C(1000000))
#endif

/*
 * Up to 3.14 the library writes a header's name without a look at it (its natsMsgHeader_encode()), see
 * broker_message.c; and natsMsg_free() is all that its garbage collector does with a message, see broker_reply.c.
 * Raise it after a look at a newer one; test/c/broker tells the difference.
 */
#ifndef BROKER_LIBRARY_KNOWN_UP_TO
#define BROKER_LIBRARY_KNOWN_UP_TO 0x030EFF
#endif

#define BROKER_REPLY_SUBJECT_SIZE 128

/* More servers than this in a list are left out. */
#define BROKER_MAX_SERVERS		32

/* Room for a subject of JetStream's API, with the names of a stream and a consumer. */
#define BROKER_API_SUBJECT_SIZE (BROKER_MAX_API_PREFIX + 2 * BROKER_TEXT_SIZE + 64)

/* A public NKey: 56 characters. */
#define BROKER_NKEY_SIZE		57

/* A new leader may answer before it has applied its log, so a replicated stream counts as behind only after this time. */
#define BROKER_NEW_LEADER_US (5 * INT64_C(1000000))

/* A stream that replaces a lost one leaves out so many sequences, which others may have used without our knowledge. */
#define BROKER_SEQUENCE_GAP 100000

/* No server refuses a protocol line of this length, for it would refuse our CONNECT, too. */
#define BROKER_SAFE_LINE		150

/*
 * How long one step of an attempt can take when every bound we set is kept.
 * Longer, and it hangs in a place without a bound (a name lookup, a TLS handshake that trickles).
 */
#define BROKER_VISIT_US(config) (5 * (int64_t) (config)->connect_timeout_ms * 1000 + 2000000)

/*
 * Where all threads wake the main thread, and where it waits for them at the
 * end. holders counts the broker itself, attempts, links. Guarded by lock,
 * which also guards the attempts' shared fields; wake_fd is constant.
 */
typedef struct BrokerPost
{
	pthread_mutex_t lock;
	pthread_cond_t released;	/* holders went down */
	int			holders;
	int			wake_fd;		/* eventfd */
} BrokerPost;

/* As JSON strings want them. All NULL: none. */
typedef struct BrokerLogin
{
	char	   *user;			/* with password, or both NULL */
	char	   *password;
	char	   *token;			/* or NULL */
} BrokerLogin;

/* One entry of the list of URLs. */
typedef struct BrokerServer
{
	char	   *url;			/* scheme, host and port: nothing to hide */
	char host[256]; /* without the brackets of an IPv6 address */
	BrokerLogin	login;
} BrokerServer;

/* An immutable copy of a BrokerConfig; no string in config is NULL. */
typedef struct BrokerSettings
{
	atomic_int	holders;
	BrokerConfig config;
	BrokerServer servers[BROKER_MAX_SERVERS];
	int			server_count;
	const BrokerLogin *first_login; /* for those that have none; may be NULL */
	char *api; /* what subjects of JetStream's API begin with, in place of "$JS.API" */
	bool		tls_wanted;		/* by the scheme of any */
} BrokerSettings;

/* What is known of a stream and of the way to it; all zero: nothing. */
typedef struct BrokerStream
{
	OutboxStreamFacts facts;
	OutboxStreamExtent extent;
	int64_t		single_interest_us; /* when it was seen with interest retention and one replica; 0: it wasn't */
	int64_t		few_peers_since_us; /* since when the cluster has too few servers to create it; 0: not so */
	uint64_t	reached;		/* the highest sequence that a stream of this name is known to have had */
	int			too_long_line;	/* the server closes the connection at a protocol line so long; 0: none is known */
	bool		holes_fit;		/* the list of its holes would stay below max_payload */
	bool		hidden;
	bool		elsewhere;		/* it has answered although the API here said that it doesn't exist */
	bool		leaderless;		/* the last answer was not the leader's, and was dropped */
	bool		acks_unseen;	/* it has acknowledged a message while it was not seen */
	bool		info_denied;
	bool		account_denied;
	bool		message_denied;
	bool		takes_schedules;
	OutboxSubjectList subjects; /* that no other stream takes */
	const char *wider;			/* of broker_widen(), until it was tried */
} BrokerStream;

#define BROKER_REPLICA_LAGS "a replica lacks the newest messages"

/* What the API has said of a stream. */
typedef enum BrokerSight
{
	BROKER_SIGHT_NONE,			/* not known for now: no answer, or none from a leader */
	BROKER_SIGHT_NO_API,		/* there is none here, or we may not ask */
	BROKER_SIGHT_ABSENT,
	BROKER_SIGHT_SEEN
} BrokerSight;

typedef struct BrokerQuestion
{
	const char *subject;
	const char *json;
	const char *expected_stream;	/* for the header of that name, or NULL */
	int			timeout_ms;
} BrokerQuestion;

/* After so many questions the connection for them is replaced. */
#define BROKER_SIDE_QUESTIONS 8

/* The connection for questions to the server. */
typedef struct BrokerSide
{
	const BrokerSettings *settings;
	const BrokerServer *server;
	_Atomic int64_t *limit_us;	/* the attempt's, renewed with each question */
	natsConnection *nc;			/* NULL while there is none */
	bool		borrowed;		/* nc is a subscription's own connection, which is neither opened nor closed here */
	bool		denied;			/* the last question was not permitted */
	natsSubscription *answers[BROKER_SIDE_QUESTIONS];
	int			questions;		/* asked on this connection */
	char		error[BROKER_TEXT_SIZE];
} BrokerSide;

/* broker_inbox.c */
typedef struct BrokerInbox BrokerInbox;

extern BrokerInbox *broker_inbox_open(natsConnection *nc, const char *prefix, int capacity, char *error);
extern const char *broker_inbox_subject(const BrokerInbox *inbox);
extern natsStatus broker_inbox_take(BrokerInbox *inbox, natsMsg **msg, int64_t timeout_ms);
extern void broker_inbox_close(BrokerInbox *inbox);

/* broker_side.c */
extern bool broker_side_open(BrokerSide *side);
extern void broker_side_close(BrokerSide *side);
extern natsStatus broker_side_request(BrokerSide *side, const BrokerQuestion *question, natsMsg **answer);
extern natsStatus broker_side_ask(BrokerSide *side, const char *what, const char *name, const char *json, int timeout_ms, natsMsg **answer);
extern bool broker_side_read_refusal(const BrokerSide *side, natsMsg *answer, AckReply *refusal);
extern void broker_side_describe(const BrokerSide *side, char *text, const char *action, const AckReply *refusal, const char *advice);
extern int	broker_side_known_servers(BrokerSide *side);
extern int	broker_side_measure_line(BrokerSide *side, int suspect, int known);

/* broker_stream.c */
extern BrokerSight broker_stream_ask(BrokerSide *side, const char *request, BrokerStream *stream, char *text);
extern BrokerSight broker_stream_look(BrokerSide *side, bool glance, bool may_create, BrokerStream *stream, char *text);
extern BrokerSight broker_stream_ask_next(BrokerSide *side, const char *filter, uint64_t after, uint64_t *next, char *text);
extern bool broker_stream_has_replaced(BrokerSide *side, const BrokerNamed *named, BrokerStream *stream);

/* Never NULL, which libnats gives for an empty payload since 3.14. */
static inline const char *
broker_payload(const natsMsg *msg)
{
	const char *data = natsMsg_GetData(msg);

	return data == NULL ? "" : data;
}

static inline int64_t
earlier(int64_t a, int64_t b)
{
	return a < b ? a : b;
}

/* broker_headers.c */
extern bool broker_find_headers(const natsMsg *msg, const char **block, size_t *size);

/* broker_create.c */
extern bool broker_create_stream(BrokerSide *side, BrokerStream *stream, char *text);

/* broker_text.c */
extern int64_t broker_now_us(void);
extern int64_t broker_wall_us(void);
extern void broker_text(char *target, const char *format, ...) __attribute__((format(printf, 2, 3)));
extern bool broker_subject_valid(const char *subject);
extern const char *broker_nats_error(natsStatus status);
extern BrokerPost *broker_post_create(void);
extern BrokerPost *broker_post_hold(BrokerPost *post);
extern void broker_post_release(BrokerPost *post);
extern bool broker_post_wait(BrokerPost *post, int grace_ms);
extern void broker_wake(int event_fd);
extern bool broker_thread_start(pthread_t *thread, void *(*start)(void *), void *argument);

/* broker_settings.c */
extern BrokerSettings *broker_settings_create(const BrokerConfig *config);
extern BrokerSettings *broker_settings_hold(BrokerSettings *settings);
extern void broker_settings_release(BrokerSettings *settings);
extern bool broker_settings_equal(const BrokerSettings *settings, const BrokerConfig *config);

/* broker_servers.c */
typedef bool (*BrokerVisit)(void *argument, int index, char *error);
extern bool broker_servers_try(const BrokerSettings *settings, unsigned int first, BrokerVisit visit, void *argument, char *error);

/* broker_nkey.c */
extern bool broker_nkey_public(const BrokerConfig *config, char public[BROKER_NKEY_SIZE], char *error);
extern char *broker_nkey_read_jwt(const BrokerConfig *config, char *error);
extern natsStatus broker_nkey_give_jwt(char **jwt, char **error_text, void *config);
extern natsStatus broker_nkey_sign(char **error_text, unsigned char **signature, int *signature_len, const char *nonce, void *config);

/* broker_file.c */
extern char *broker_file_read(const char *path, const char *setting, bool secret, char *error);
extern void broker_file_free(char *text);
extern const char *broker_file_find(const char *text, const char *beginning, size_t *len);

/* broker_connect.c */
extern natsStatus broker_name_inbox(const char *prefix, const char *suffix, char subject[BROKER_REPLY_SUBJECT_SIZE]);
extern natsStatus broker_connect(natsConnection **nc, natsOptions *options, const BrokerSettings *settings, const BrokerServer *server);

/* broker_hang_up.c */
extern void broker_hang_up(natsConnection *nc);

/* broker_login.c */
extern bool broker_login_given(const BrokerLogin *login);
extern bool broker_login_parse(BrokerLogin *login, const char *text, size_t len, bool percent_encoded);
extern bool broker_login_read(BrokerLogin *login, const char *path, bool blanks, char *error);
extern void broker_login_wipe(BrokerLogin *login);

/* broker_options.c */
extern natsOptions *broker_options_create(const BrokerSettings *settings, const BrokerServer *server,
										  char *error);
extern bool broker_options_keep_blanks(natsOptions *options, const BrokerSettings *settings);
extern void broker_add_api_advice(const BrokerSettings *settings, char *error);
extern natsStatus broker_jetstream(jsCtx **js, natsConnection *nc, const BrokerSettings *settings);
extern void broker_options_error(const BrokerSettings *settings, natsStatus status, char *error);

#endif							/* OUTBOX_BROKER_INTERNAL_H */
