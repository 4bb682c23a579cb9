/*
 * top_query.c
 *	  What a database offers to the connected role, and the statements of a
 *	  refresh that follow from it. The queries of the tables are in top_view.c.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tools/top/top.h"

/* One row for each fact. It reads only the catalog, so it works for any role and any release. */
const char top_setup_query[] =
	"WITH relations AS ("
	"   SELECT c.oid, c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace"
	"   WHERE n.nspname = 'outbox' AND c.relkind IN ('r', 'v'))"
	" SELECT 'extension' FROM pg_extension WHERE extname = 'outbox'"
	" UNION ALL SELECT 'kit with queues' FROM relations WHERE relname = 'source_queues'"
	" UNION ALL SELECT 'kit with requests' FROM relations WHERE relname = 'source_request'"
	" UNION ALL SELECT 'some of ' || relname FROM relations WHERE has_any_column_privilege(oid, 'SELECT')"
	" UNION ALL SELECT 'all of ' || relname FROM relations WHERE has_table_privilege(oid, 'SELECT')"
	" UNION ALL SELECT 'calls ' || p.proname FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace"
	"   WHERE n.nspname = 'outbox' AND p.proname IN ('health', 'retry_parked', 'redrive', 'pause')"
	"     AND has_function_privilege(p.oid, 'EXECUTE')";

#define CLOCK "SELECT current_database(), to_char(clock_timestamp(), 'HH24:MI:SS'), extract(epoch FROM clock_timestamp())"
#define COUNTED_UNHANDLED "(SELECT sum(waiting) FROM outbox.subscriptions)"
#define UNHANDLED \
	"coalesce(" TOP_MANY_QUEUED " + (SELECT coalesce(sum(pending + held), 0) FROM outbox.subscriptions)," \
	" " COUNTED_UNHANDLED ")"
#define ANY_PLAN "SET LOCAL enable_seqscan TO DEFAULT; SET LOCAL enable_bitmapscan TO DEFAULT;"
#define HEALTH ANY_PLAN "SELECT verdict, reason, detail, remedy FROM outbox.health();"
#define NOTHING "SELECT WHERE false;"
#define RELAY_FIGURES \
	"SELECT sum(backlog), extract(epoch FROM max(oldest_pending_age)), sum(in_flight)," \
	" count(*) FILTER (WHERE pid IS NOT NULL OR state = 'idle'), count(*) FILTER (WHERE state IN ('active', 'idle'))," \
	" min(server), min(stream) FROM outbox.status() WHERE database = current_database()"
#define SCHEDULED "(SELECT sum(scheduled) FROM outbox.stat_relays)"
#define LATENCY "SELECT stage, samples, p50_ms / 1000, p95_ms / 1000, p99_ms / 1000, max_ms / 1000 FROM outbox.latency;"
#define FLOW \
	"SELECT extract(epoch FROM minute)::bigint / 60, enqueued, published, failed FROM outbox.throughput" \
	" ORDER BY minute DESC LIMIT 121;"

/* Each of these three yields the results from TOP_SUMMARY to TOP_FLOW. */
static const char extension_figures[] =
	CLOCK ", " UNHANDLED ", s.*, t.dead_letters, t.blocked_aggregates, t.retried, " SCHEDULED
		  " FROM (" RELAY_FIGURES ") s, outbox.trouble() t;" HEALTH LATENCY FLOW;

static const char source_figures[] =
	CLOCK ", " UNHANDLED ", w.events FROM outbox.source_waiting(" TOP_MOST_COUNTED_SQL ") w;" HEALTH NOTHING NOTHING;

/* The estimate of a large backlog would include the queues of other roles. */
static const char consumer_figures[] =
	CLOCK ", CASE WHEN " TOP_MANY_QUEUED " IS NULL THEN " COUNTED_UNHANDLED " END;" NOTHING NOTHING NOTHING;

static const char bridge_query[] =
	"SELECT extract(epoch FROM clock_timestamp() - last_contact_at), extract(epoch FROM lag), state, conninfo"
	" FROM outbox.bridge_status;";

static const char counts_query[] =
	" SELECT bool_or(s.handler IS NULL) AS has_queues, bool_or(s.handler IS NOT NULL) AS has_handlers,"
	"   (SELECT count(*) FROM (SELECT FROM failing WHERE error_code IS NOT NULL"
	"                          LIMIT " TOP_MOST_COUNTED_SQL ") f) AS failing,"
	"   (SELECT count(*) FROM (SELECT FROM parked LIMIT " TOP_MOST_COUNTED_SQL ") p) AS parked"
	" FROM outbox.subscriptions s;";

static bool
has_fact(const PGresult *facts, const char *fact)
{
	for (int i = 0; i < PQntuples(facts); i++)
	{
		if (strcmp(PQgetvalue(facts, i, 0), fact) == 0)
			return true;
	}
	return false;
}

/*
 * Reads the result of top_setup_query; false: there is nothing to show in this
 * database. A role without any access counts as a monitor, so that the server
 * tells it what is missing.
 */
bool
top_server_read(TopServer *server, const PGresult *facts)
{
	bool		has_own_views = has_fact(facts, "some of own_parked_messages");
	bool		is_consumer = has_own_views && has_fact(facts, "calls retry_parked") && !has_fact(facts, "calls health");

	*server = (TopServer) {
		.is_source = !has_fact(facts, "extension"),
		.has_requests = has_fact(facts, "kit with requests"),
		.is_consumer = is_consumer,
		.has_stream_status = has_fact(facts, "all of stream_status"),
		.has_bridge_status = has_fact(facts, "all of bridge_status"),
		.has_parked = is_consumer || has_fact(facts, "some of parked_messages"),
		.has_failing = has_fact(facts, is_consumer ? "some of own_failing_messages" : "some of failing_messages"),
		.has_own_views = has_own_views,
		.reads_parked = has_fact(facts, "all of parked_messages"),
		.reads_failing = has_fact(facts, "all of failing_messages"),
		.reads_events = has_fact(facts, "all of events"),
		.may_retry = has_fact(facts, "calls retry_parked"),
		.may_redrive = has_fact(facts, "calls redrive"),
		.may_pause = has_fact(facts, "calls pause"),
	};
	return !server->is_source || has_fact(facts, "kit with queues");
}

/* Says where a view is, or who may see it; NULL: it can be shown here. */
const char *
top_server_lacks(const TopServer *server, TopViewId view)
{
	bool		is_reported = server->has_requests && (view == TOP_DEAD || view == TOP_BLOCKED || view == TOP_PAUSES);

	if (view == TOP_SUBSCRIPTIONS || view == TOP_FAILING)
		return NULL;
	if (server->is_source && view != TOP_HEALTH && !is_reported)
		return "This view is on the sidecar, so run outbox-top there.";
	if (server->is_consumer)
		return "This view needs outbox.grant_monitor(). A consumer has subscriptions and failing.";
	return NULL;
}

#define MESSAGE_COLUMNS \
	"id, stream, durable, event_id, aggregate_type, aggregate_id, event_type, attempts, error_code, last_error, retry"

/*
 * Puts the relations "parked" and "failing" before a query. They have the same
 * columns, and the messages that the role may see. A third, "bridge", has a row
 * on a sidecar. The query may go on with further common table expressions.
 * The caller frees the text; NULL: out of memory.
 */
char *
top_with_messages(const TopServer *server, const char *query)
{
	const char *own = server->is_consumer ? "own_" : "";
	char		failing[256] = "SELECT * FROM parked WHERE false";
	char	   *text;

	if (server->has_failing)
		snprintf(failing, sizeof(failing),
				 "SELECT " MESSAGE_COLUMNS ", next_attempt_at, false AS is_behind FROM outbox.%sfailing_messages", own);
	if (asprintf(&text,
				 "WITH parked AS NOT MATERIALIZED ("
				 "   SELECT " MESSAGE_COLUMNS ", NULL::timestamptz AS next_attempt_at,"
				 "     attempts = 0 AND error_code <> '38000' AS is_behind"
				 "   FROM outbox.%sparked_messages"
				 " ), failing AS NOT MATERIALIZED (%s), bridge AS (SELECT %s) %s",
				 own, failing, server->has_bridge_status ? "FROM outbox.bridge_status" : "WHERE false", query) < 0)
		return NULL;
	return text;
}

/* Puts the filter in the place of "%s", if the query has one. The caller frees the text; NULL: out of memory. */
static char *
with_filter(const char *query, const char *filter)
{
	const char *place = strstr(query, "%s");
	char	   *text;

	if (place == NULL)
		return strdup(query);
	return asprintf(&text, "%.*s%s%s", (int) (place - query), query, filter, place + 2) < 0 ? NULL : text;
}

/* The query of a view's rows. The caller frees it; NULL: out of memory. */
static char *
rows_query(const TopServer *server, TopViewId id, const char *filter)
{
	const TopView *view = &top_views[id];
	const char *query = server->has_stream_status || view->old_query == NULL ? view->query : view->old_query;
	char	   *filtered;
	char	   *text;

	if (top_server_lacks(server, id) != NULL)
		return strdup(NOTHING);
	if (server->is_source && view->source_query != NULL)
		query = view->source_query;
	filtered = with_filter(query, filter);
	if (filtered == NULL || !view->reads_messages)
		return filtered;
	text = top_with_messages(server, filtered);
	free(filtered);
	return text;
}

static const char *
figures_query(const TopServer *server)
{
	if (server->is_consumer)
		return consumer_figures;
	return server->is_source ? source_figures : extension_figures;
}

/*
 * The statements of a refresh, in the order of TopResult. The filter is an SQL
 * literal. The caller frees the text; NULL: out of memory.
 */
char *
top_refresh_query(const TopServer *server, TopViewId view, const char *filter)
{
	char	   *counts = server->has_parked ? top_with_messages(server, counts_query) : strdup(NOTHING);
	char	   *rows = rows_query(server, view, filter);
	char	   *text;

	if (counts == NULL || rows == NULL ||
		asprintf(&text, TOP_BY_INDEX "%s%s" TOP_BY_INDEX "%s%s%s", figures_query(server),
				 server->has_bridge_status ? bridge_query : NOTHING, counts,
				 top_views[view].reads_messages ? "" : ANY_PLAN, rows) < 0)
		text = NULL;
	free(counts);
	free(rows);
	return text;
}
