/*
 * top_statements.c
 *	  The SQL of outbox-top's actions. All statements get the same parameters,
 *	  as text: $1 the event's id, $2 the stream, $3 the queue, $4 the message's id
 *	  or the time of the dead letter or pause, $5 and $6 the aggregate, $8 the
 *	  pause's subject, $9 the id of the request.
 *
 * A null id or event_id would mean "all" to the functions. So each call takes
 * its arguments from the event's row, and is not made if that row has gone.
 */
#include <string.h>

#include "tools/top/top.h"

/* --------------------------------------- messages; see top_with_messages() */

#define OF_SUBSCRIPTION "stream = $2 AND durable = $3"
#define THIS_MESSAGE OF_SUBSCRIPTION " AND id = $4::bigint AND event_id = $1::uuid"
#define BEHIND_IT OF_SUBSCRIPTION " AND id > $4::bigint AND is_behind AND aggregate_type = $5 AND aggregate_id = $6"

/* The views don't tell which messages are behind one that names no aggregate, so "behind" is null then. */
static const char look_at_message[] =
	" SELECT m.state, m.attempts, m.retry, s.handler IS NULL AS is_queue, s.poison_policy,"
	"   (SELECT count(*) FROM parked WHERE " BEHIND_IT " HAVING $5 IS NOT NULL AND $6 IS NOT NULL) AS behind,"
	"   (SELECT count(*) FROM parked p WHERE p.durable = $3 AND p.stream = ANY (ARRAY("
	"        SELECT o.stream FROM outbox.subscriptions o"
	"        WHERE o.durable = $3 AND (o.stream = $2 OR o.route = s.route)))) AS in_queue"
	" FROM (SELECT 'parked' AS state, attempts, retry FROM parked WHERE " THIS_MESSAGE
	"       UNION ALL"
	"       SELECT CASE WHEN error_code IS NULL THEN 'waiting' ELSE 'failing' END, attempts, retry"
	"       FROM failing WHERE " THIS_MESSAGE " LIMIT 1) m,"
	"   outbox.subscriptions s"
	" WHERE " OF_SUBSCRIPTION;

/* The first message that a discarded one has left parked. The action goes on with that one. */
static const char look_behind[] =
	" SELECT 'parked' AS state, attempts, event_id, id, event_type, count(*) OVER () - 1 AS behind"
	" FROM parked WHERE " BEHIND_IT " ORDER BY id LIMIT 1";

#define IF_PARKED(call) " SELECT " call " FROM parked WHERE " THIS_MESSAGE " LIMIT 1"

/* After a retry, a subscription's message stays parked until its worker has handled it. */
#define UNLESS_RETRIED(call) " SELECT " call " FROM parked WHERE " THIS_MESSAGE " AND NOT retry LIMIT 1"

#define IF_FAILING(call) " SELECT " call " FROM failing WHERE " THIS_MESSAGE " LIMIT 1"

/* retry_parked() acts only on parked messages, so a failing one is parked first. */
#define AFTER_PARKING(call) IF_FAILING("CASE WHEN outbox.park_message(durable, event_id) THEN " call " END")

#define RETRY "outbox.retry_parked(stream, durable, id)"
#define DISCARD "outbox.discard_parked(stream, durable, id)"

/* A route stands for all its partitions. */
static const char retry_all[] =
	" SELECT outbox.retry_parked(coalesce(route, stream), durable) FROM outbox.subscriptions WHERE " OF_SUBSCRIPTION;

/* -------------------------------------------------------------- dead letters */

/* A sidecar may get a request much later. By then, the event may have failed again. */
#define THIS_FAILURE \
	"event_id => d.event_id, failed_after => d.failed_at, failed_before => d.failed_at + interval '1 microsecond'"
#define THIS_DEAD_LETTER \
	" FROM outbox.dead_letters d WHERE d.event_id = $1::uuid AND d.failed_at IS NOT DISTINCT FROM $4::timestamptz"

static const char look_at_dead_letter[] =
	"SELECT d.state, d.attempts, (SELECT count(*) FROM outbox.dead_letters o"
	"   WHERE o.agg_hash = d.agg_hash AND o.state = 'parked' AND o.position <> d.position) AS behind" THIS_DEAD_LETTER;

static const char redrive[] = "SELECT outbox.redrive(" THIS_FAILURE ")" THIS_DEAD_LETTER;

/* With nothing but its id, discard() would also give up an event that somebody has just redriven. */
static const char discard_dead_letter[] =
	"SELECT outbox.discard('discarded in outbox-top', " THIS_FAILURE ", error_code => d.error_code)" THIS_DEAD_LETTER;

/* ------------------------------------------------------- pauses and requests */

#define THIS_PAUSE \
	" FROM outbox.pauses WHERE (paused_at, aggregate_type, subject) IS NOT DISTINCT FROM ($4::timestamptz, $5, $8)"

static const char look_at_request[] =
	"SELECT result, state, last_error, requested_at < now() - interval '5 s' AS is_late"
	" FROM outbox.requests WHERE request_id = $9::uuid";

/* ------------------------------------------------------------------ payloads */

#define PAYLOAD_START \
	" SELECT octet_length(data) AS total, encode(substring(data FOR " TOP_PAYLOAD_BYTES_SQL "), 'hex') AS start"
#define PAYLOAD_IN(view) PAYLOAD_START " FROM outbox." view " WHERE " THIS_MESSAGE " LIMIT 1"

static const char payload_of_event[] =
	PAYLOAD_START " FROM (SELECT coalesce(payload_bytes,"
				  " convert_to(coalesce(payload::text, payload_text), 'UTF8')) AS data"
				  " FROM outbox.events WHERE event_id = $1::uuid LIMIT 1) e";

/* The query for the payload of a row of the views failing and dead; NULL: the role may not read it. */
const char *
top_payload_query(const TopSnapshot *now, int row)
{
	const TopServer *server = &now->server;
	const char *state = top_field(now->results[TOP_ROWS], row, "state");
	bool		is_parked = state != NULL && strcmp(state, "parked") == 0;

	if (now->view == TOP_DEAD)
		return server->reads_events ? payload_of_event : NULL;
	if (is_parked ? server->reads_parked : server->reads_failing)
		return is_parked ? PAYLOAD_IN("parked_messages") : PAYLOAD_IN("failing_messages");
	if (server->has_own_views && top_is_true(now->results[TOP_ROWS], row, "is_own"))
		return is_parked ? PAYLOAD_IN("own_parked_messages") : PAYLOAD_IN("own_failing_messages");
	return NULL;
}

/* The query for the facts of an action's question, or of its request. It yields no row if that has gone. */
const char *
top_look_query(const TopAction *action)
{
	if (action->step == STEP_FOLLOWING)
		return look_at_request;
	switch (action->verb)
	{
		case VERB_SHOW_PAYLOAD:
			return action->payload_query;
		case VERB_RETRY_BEHIND:
			return look_behind;
		case VERB_REDRIVE:
		case VERB_DISCARD_DEAD:
			return look_at_dead_letter;
		case VERB_PAUSE:
			return "SELECT";
		case VERB_RESUME:
			return "SELECT reason" THIS_PAUSE;
		default:
			return look_at_message;
	}
}

/*
 * The statement of a confirmed action. It yields the number of the events that
 * it has changed, or no row if the event is not in the state of the question.
 * That of a pause yields "true" or "false". On a source, that of a dead letter
 * or a pause yields the id of a request instead.
 */
const char *
top_act_query(const TopAction *action)
{
	bool		is_parked = top_fact_is(action, "state", "parked");

	switch (action->verb)
	{
		case VERB_RETRY_ALL:
			return retry_all;
		case VERB_PARK:
			return AFTER_PARKING("1");
		case VERB_DISCARD:
			if (!is_parked)
				return IF_FAILING("outbox.discard_message(durable, event_id)::integer");
			return top_fact_is(action, "retry", "t") ? IF_PARKED(DISCARD) : UNLESS_RETRIED(DISCARD);
		case VERB_REDRIVE:
			return redrive;
		case VERB_DISCARD_DEAD:
			return discard_dead_letter;
		case VERB_PAUSE:
			return "SELECT outbox.pause(reason => 'paused in outbox-top')::text";
		case VERB_RESUME:
			return "SELECT outbox.resume(aggregate_type, subject)::text" THIS_PAUSE;
		default:
			return is_parked ? IF_PARKED(RETRY) : AFTER_PARKING(RETRY);
	}
}
