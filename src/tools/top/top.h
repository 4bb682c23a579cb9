/*
 * top.h
 *	  What the files of the command outbox-top share. top_link.c talks to the
 *	  server, top_view.c knows what there is to see, top_frame.c makes lines of
 *	  it, which top_screen.c puts on a terminal and top_main.c into a pipe.
 *	  top_action.c retries, parks, discards and pauses.
 */
#ifndef OUTBOX_TOP_H
#define OUTBOX_TOP_H

#include <libpq-fe.h>
#include <poll.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "tools/cli_common.h"

/* Exit codes; they are in the manual. */
enum
{
	TOP_DONE = 0,
	TOP_USAGE = 1,
	TOP_DATABASE = 2,			/* no connection, or not a database with the extension or the kit */
	TOP_INTERRUPTED = 130
};

#define TOP_ERROR_SIZE 512
#define TOP_CELL 256

/* A number's macro as a part of a statement. */
#define TOP_SQL(number) TOP_QUOTED(number)
#define TOP_QUOTED(number) #number

/* A refresh counts no further than this. */
#define TOP_MOST_COUNTED 10000
#define TOP_MOST_COUNTED_SQL TOP_SQL(TOP_MOST_COUNTED)

/* The details show this many bytes of a payload. */
#define TOP_PAYLOAD_BYTES 2000
#define TOP_PAYLOAD_BYTES_SQL TOP_SQL(TOP_PAYLOAD_BYTES)

/*
 * SQL for the estimated number of messages in all queues; null if there are
 * few. The column "waiting" of outbox.subscriptions reads each of them, which
 * can take seconds. A crash resets the live tuples, but not reltuples.
 */
#define TOP_MANY_QUEUED \
	"(SELECT n::bigint FROM pg_catalog.pg_class c, greatest(c.reltuples, pg_catalog.pg_stat_get_live_tuples(c.oid)) n" \
	" WHERE c.oid = pg_catalog.to_regclass('outbox.queued_message') AND n > 20000)"

/* Without fresh statistics, the planner would read all messages of the queues to find the oldest or the failed ones. */
#define TOP_BY_INDEX "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off;"

/* ------------------------------------------------------------------- options */

typedef enum TopViewId
{
	TOP_TYPES,
	TOP_STREAMS,
	TOP_SUBJECTS,
	TOP_RELAYS,
	TOP_DEAD,
	TOP_BLOCKED,
	TOP_ERRORS,
	TOP_HEALTH,
	TOP_SUBSCRIPTIONS,
	TOP_FAILING,
	TOP_PAUSES
} TopViewId;

/* The first ten views have a digit as their key, and a tab. */
#define TOP_TABS (TOP_FAILING + 1)
#define TOP_VIEWS (TOP_PAUSES + 1)

typedef struct TopOptions
{
	const char *dbname;			/* or a connection string; NULL: libpq's default, like the others */
	const char *host;
	const char *port;
	const char *user;
	int64_t		interval_ms;
	int64_t		count;			/* of snapshots, 0: no end; -1: not given */
	bool		plain;
	bool		ascii;
	TopViewId	view;
	bool		has_view;		/* --view was given */
	int			sort;			/* column of the view, -1: its own */
} TopOptions;

/* top_options.c: false: it has complained. It exits after --help and --version. */
extern bool top_parse(int argc, char **argv, TopOptions *options);

/* ---------------------------------------------------------------------- text */

/* Bytes within a line that say how what follows looks; text from the server contains none. */
#define TOP_PLAIN "\001"
#define TOP_BOLD "\002"
#define TOP_DIM "\003"
#define TOP_GOOD "\004"
#define TOP_WARN "\005"
#define TOP_BAD "\006"
#define TOP_BAR "\016"			/* the head of a table */
#define TOP_CHOSEN "\017"		/* the row that is chosen */
#define TOP_IS_MARK(c) ((c) > 0 && (c) < 0x20)

/* A short text that is returned by value, so that a call can be an argument of printf(). */
typedef struct TopText
{
	char		text[TOP_CELL];
} TopText;

/* top_text.c */
extern bool top_utf8;			/* else ASCII only */
extern void top_clean(const char *in, char *out, size_t size);
extern void top_payload(const unsigned char *start, size_t length, double total, char *out, size_t size);
extern int	top_width(const char *text);
extern void top_clip(const char *in, char *out, size_t size, int width);
extern TopText top_aggregate(const char *type, const char *id);
extern TopText top_number(double value);
extern TopText top_rate(double value);
extern TopText top_bytes(double value);
extern TopText top_age(double seconds);
extern void top_spark(const double *values, int count, double top, char *out, size_t size);

/* -------------------------------------------------------------------- server */

/* What the database has, and what the connected role may do there. */
typedef struct TopServer
{
	bool		is_source;		/* it has the kit instead of the extension */
	bool		has_requests;	/* that kit passes the calls of operators on to its sidecar */
	bool		is_consumer;	/* the role is no monitor, and sees only its own queues */
	bool		has_stream_status;	/* the database has that view, and the role may read it */
	bool		has_bridge_status;
	bool		has_parked;		/* likewise, for a consumer by its own_ view */
	bool		has_failing;
	bool		has_own_views;
	bool		reads_parked;	/* with their errors and payloads, of all roles */
	bool		reads_failing;
	bool		reads_events;
	bool		may_retry;
	bool		may_redrive;
	bool		may_pause;
} TopServer;

/* The columns of TOP_SUMMARY. A consumer gets them up to SUMMARY_UNHANDLED, and a source one more. */
enum
{
	SUMMARY_DATABASE,
	SUMMARY_TIME,
	SUMMARY_EPOCH,
	SUMMARY_UNHANDLED,
	SUMMARY_BACKLOG,
	SUMMARY_OLDEST,
	SUMMARY_IN_FLIGHT,
	SUMMARY_RELAYS,
	SUMMARY_ACTIVE_RELAYS,
	SUMMARY_SERVER,
	SUMMARY_STREAM,
	SUMMARY_DEAD,
	SUMMARY_BLOCKED,
	SUMMARY_RETRIED,
	SUMMARY_SCHEDULED
};

/* top_query.c */
extern const char top_setup_query[];
extern bool top_server_read(TopServer *server, const PGresult *facts);
extern const char *top_server_lacks(const TopServer *server, TopViewId view);
extern char *top_with_messages(const TopServer *server, const char *query);
extern char *top_refresh_query(const TopServer *server, TopViewId view, const char *filter);

/* ---------------------------------------------------------------------- link */

/* What one question to the server yields, in the order of its statements. */
typedef enum TopResult
{
	TOP_SUMMARY,
	TOP_REASONS,
	TOP_LATENCY,
	TOP_FLOW,
	TOP_SOURCE,
	TOP_MESSAGES,
	TOP_ROWS
} TopResult;

#define TOP_RESULTS (TOP_ROWS + 1)

typedef struct TopSnapshot
{
	PGresult   *results[TOP_RESULTS];
	TopServer	server;
	TopViewId	view;
	char		filter[256];	/* the rows' aggregate type, or in "failing" the start of their event ids; empty: all */
	double		at;				/* the server's clock, seconds */
} TopSnapshot;

typedef enum LinkState
{
	LINK_DOWN,					/* until until_us */
	LINK_CONNECTING,
	LINK_SETUP,					/* asks what the database has */
	LINK_IDLE,
	LINK_BUSY,					/* waits for a snapshot */
	LINK_BEGIN,					/* these three are the steps of a call */
	LINK_CALL,
	LINK_END
} LinkState;

#define TOP_PARAMETERS 9

/* One statement in a transaction of its own. */
typedef struct TopCall
{
	char	   *query;
	char	   *parameters[TOP_PARAMETERS];
	bool		writes;			/* it is committed if top_has_effect() */
	bool		is_over;
	bool		is_committed;
	bool		is_in_doubt;	/* a COMMIT was sent, and not confirmed */
	PGresult   *result;
	char		error[TOP_ERROR_SIZE];	/* empty: none */
} TopCall;

/* It begins as zeros but for its options, and connects at the first top_link_work(). */
typedef struct TopLink
{
	const TopOptions *options;
	LinkState	state;
	PGconn	   *connection;
	int attempt; /* in LINK_CONNECTING: of top_connect_start() */
	int64_t		until_us;		/* in LINK_DOWN: the next attempt; in others: patience ends, or -1 */
	TopSnapshot *asked;
	TopSnapshot *ready;			/* has come; whoever takes it away frees it */
	int			received;
	TopServer	server;
	TopCall		call;			/* the latest */
	bool		refused;		/* a statement failed */
	char		error[TOP_ERROR_SIZE];	/* what went wrong last; empty: nothing since */
	char		where[256];		/* the server's name */
} TopLink;

/* top_connect.c */
extern int top_connect_start(const TopOptions *options);
extern PGconn *top_connect_finish(int descriptor);

/* top_link.c */
extern void top_link_close(TopLink *link);
extern struct pollfd top_link_socket(const TopLink *link);
extern void top_link_work(TopLink *link);
extern void top_link_ask(TopLink *link, TopViewId view, const char *filter);
extern void top_link_call(TopLink *link, char *query, char *const *parameters, bool writes);
extern bool top_has_effect(const PGresult *result);
extern void top_snapshot_free(TopSnapshot *snapshot);

/* --------------------------------------------------------------------- views */

typedef enum TopKind
{
	TOP_TEXT,
	TOP_CODE, /* a number that is no quantity */
	TOP_COUNT,
	TOP_RATE,					/* by which a count rises in a second */
	TOP_BYTES,
	TOP_BYTE_RATE,
	TOP_AGE						/* seconds */
} TopKind;

typedef struct TopColumn
{
	const char *title;
	int			source;			/* column of the result */
	TopKind		kind;
	int			min_width;		/* below it the column goes; text only */
	int			rank;			/* which columns go first when there is no room: the highest */
} TopColumn;

#define TOP_COLUMNS 12

typedef struct TopView
{
	const char *name;
	const char *title;
	const char *query;			/* "%s": the filter as a literal */
	const char *old_query;		/* for a role or a database without outbox.stream_status; NULL: the same */
	const char *source_query;	/* for a source; NULL: the same */
	bool		reads_messages; /* the query needs top_with_messages() */
	int			hidden;			/* so many last columns of the result are left out of the details */
	int			keys;			/* so many columns of the result tell a row */
	int			sort;			/* column, and direction, at first */
	bool		down;
	TopColumn	columns[TOP_COLUMNS];	/* until one without a title */
} TopView;

typedef struct TopCell
{
	TopText		shown;
	double		value;
	bool		null;
} TopCell;

typedef struct TopRow
{
	int			source;			/* row of the result */
	TopCell		cells[TOP_COLUMNS];
} TopRow;

/* top_view.c */
extern const TopView top_views[TOP_VIEWS];
extern int	top_view_columns(const TopView *view);
extern TopRow *top_rows(const TopSnapshot *now, const TopSnapshot *before, int sort, bool down, int *count);
extern int	top_same_row(const TopSnapshot *now, int row, const TopSnapshot *other);
extern double top_flow_rate(const TopSnapshot *now, const TopSnapshot *before, int column);
extern const char *top_value(const TopSnapshot *snapshot, TopResult result, int row, int column);
extern double top_double(const TopSnapshot *snapshot, TopResult result, int row, int column);
extern const char *top_field(const PGresult *result, int row, const char *name);
extern bool top_is_true(const PGresult *result, int row, const char *name);

/* ------------------------------------------------------------------- actions */

typedef enum TopVerb
{
	VERB_SHOW_PAYLOAD,
	VERB_RETRY,
	VERB_RETRY_BEHIND,			/* those that a discarded message has left parked */
	VERB_RETRY_ALL,
	VERB_PARK,
	VERB_DISCARD,
	VERB_REDRIVE,
	VERB_DISCARD_DEAD,
	VERB_PAUSE,
	VERB_RESUME
} TopVerb;

typedef enum TopStep
{
	STEP_NONE,
	STEP_LOOKING,				/* reads the event's present state */
	STEP_ASKING,
	STEP_ACTING,
	STEP_FOLLOWING				/* waits for a sidecar to carry out the request */
} TopStep;

/* What an action knows of its event. These are the parameters of its statements, from $1 on. */
enum
{
	EVENT_ID,
	EVENT_STREAM,
	EVENT_DURABLE,
	EVENT_NUMBER,				/* a message's id, a dead letter's failed_at, or a pause's paused_at */
	EVENT_AGGREGATE_TYPE,
	EVENT_AGGREGATE_ID,
	EVENT_TYPE,
	EVENT_SUBJECT,				/* of a pause */
	EVENT_REQUEST				/* the id that a source has given the call */
};

/* It has copies of all that it needs, so no refresh can change what it acts on. It begins as zeros. */
typedef struct TopAction
{
	TopVerb		verb;
	TopStep		step;
	bool		is_sent;		/* the link has the statement of this step */
	int64_t		due_us;			/* that statement is not sent before */
	bool		is_late;		/* the request has waited longer than a sidecar takes */
	char	   *event[TOP_PARAMETERS];	/* NULL for what the event lacks */
	const char *payload_query;
	PGresult   *facts;			/* what the look has found */
	char		payload[TOP_PAYLOAD_BYTES + 128];
	char		answer[2 * TOP_ERROR_SIZE]; /* of the last action; empty: none */
	bool		has_succeeded;
} TopAction;

/* top_action.c */
extern void top_action_begin(TopAction *action, int key, const TopSnapshot *now, int row);
extern void top_action_show_payload(TopAction *action, const TopSnapshot *now, int row);
extern bool top_action_is_open(const TopAction *action);
extern void top_action_reply(TopAction *action, int key);
extern bool top_action_work(TopAction *action, TopLink *link);
extern void top_action_end(TopAction *action);

/* top_statements.c */
extern const char *top_look_query(const TopAction *action);
extern const char *top_act_query(const TopAction *action);
extern const char *top_payload_query(const TopSnapshot *now, int row);

/* --------------------------------------------------------------------- frame */

#define TOP_LINE 2048

typedef struct TopFrame
{
	int			width;
	int			height;			/* 0: no end */
	int			count;
	int			room;
	char		(*lines)[TOP_LINE];
} TopFrame;

/* What the user has chosen. */
typedef struct TopState
{
	TopViewId	view;
	int			sort[TOP_VIEWS];
	bool		down[TOP_VIEWS];
	int			chosen;			/* row, in the order shown */
	int			first;			/* row shown first */
	int			scroll;			/* of details and help */
	char		filter[256];
	bool		is_typing;		/* keys go into the filter */
	bool		paused;
	bool		details;
	bool		help;
	int64_t		interval_ms;
	const char *trouble;		/* with the connection; NULL: none */
	const char *where;
	bool		interactive;
	const TopAction *action;
	int			followed;		/* row of a new result that is to stay chosen; -1: none */
	bool		has_lost_row;	/* the chosen event has left the list, so none is chosen */

	/* Found out while the frame is made. */
	int			rows;
	int			page;			/* rows that have room */
	int			chosen_source;	/* row of the result */
} TopState;

/* top_text.c */
extern void top_frame_add(TopFrame *frame, const char *format, ...) __attribute__((format(printf, 2, 3)));
extern void top_frame_wrap(TopFrame *frame, const char *name, const char *value, int *skip);
extern void top_frame_paragraph(TopFrame *frame, const char *look, const char *text);

/* top_frame.c */
extern void top_frame_make(TopFrame *frame, TopState *state, const TopSnapshot *now, const TopSnapshot *before);

/* top_table.c */
extern void top_table_make(TopFrame *frame, TopState *state, const TopSnapshot *now, const TopSnapshot *before);
extern void top_details_make(TopFrame *frame, TopState *state, const TopSnapshot *now);

/* top_question.c */
extern const char *top_fact(const TopAction *action, const char *name);
extern bool top_fact_is(const TopAction *action, const char *name, const char *value);
extern bool top_offers_all(const TopAction *action);
extern void top_question_make(TopFrame *frame, const TopAction *action);
extern void top_answer_make(TopAction *action, const TopCall *call);

/* -------------------------------------------------------------------- screen */

/* top_screen.c */
extern bool top_screen_open(void);
extern void top_screen_close(void);
extern void top_screen_resized(void);
extern void top_screen_show(const TopFrame *frame);

#endif							/* OUTBOX_TOP_H */
