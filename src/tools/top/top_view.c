/*
 * top_view.c
 *	  What outbox-top can show in its table: a query and columns for each view,
 *	  and rows made of a snapshot, with rates against the one before, sorted.
 */
#include <stdlib.h>
#include <string.h>

#include "tools/top/top.h"

#define LISTED_COLUMNS \
	"id, stream, durable, event_id, aggregate_type, aggregate_id, event_type, attempts, next_attempt_at"
#define FAILING_STATE "CASE WHEN error_code IS NULL THEN 'waiting' ELSE 'failing' END"

/*
 * Reads the chosen messages of these states, and stops after the last. IS TRUE
 * and the array make the planner hash the ids; a join could read the view once
 * for each of them.
 */
#define ONLY_CHOSEN(states) \
	" WHERE (id IN (SELECT unnest(ARRAY(SELECT id FROM chosen WHERE state IN (" states "))))) IS TRUE" \
	" LIMIT (SELECT count(*) FROM chosen WHERE state IN (" states "))"
#define CHOSEN_PARKED ONLY_CHOSEN("'parked'")
#define CHOSEN_FAILING ONLY_CHOSEN("'failing'")
#define CHOSEN_PARKED_OR_BEHIND ONLY_CHOSEN("'parked', 'behind'")
#define CHOSEN_FAILING_OR_WAITING ONLY_CHOSEN("'failing', 'waiting'")

/*
 * Each state of each subscription has a limit of its own, so that none crowds
 * out another. The filter is the start of an event's id, and applies before the
 * limit. A message that is only parked behind another one is listed if it is
 * the first of its aggregate, as after a discard.
 *
 * last_error checks the role's rights for each row that has an error, which is
 * slow, and a consumer's views do so before they apply any condition. So the
 * errors have a search of their own, which gives up at a limit. The messages
 * that a search finds first are chosen, so that the later ones can end early.
 */
static const char failing_query[] =
	", candidates AS ("
	"   SELECT id, stream, durable, event_id, 'parked' AS state FROM parked WHERE NOT is_behind"
	"   UNION ALL"
	"   SELECT id, stream, durable, event_id, 'behind'"
	"   FROM (SELECT DISTINCT ON (stream, durable, aggregate_type, aggregate_id) *"
	"         FROM (SELECT " LISTED_COLUMNS ", is_behind FROM parked LIMIT " TOP_MOST_COUNTED_SQL ") p"
	"         ORDER BY stream, durable, aggregate_type, aggregate_id, id) p"
	"   WHERE is_behind"
	"   UNION ALL"
	"   SELECT id, stream, durable, event_id, " FAILING_STATE " FROM failing"
	" ), found AS ("
	"   SELECT state, count(*), (array_agg(id ORDER BY place))[1:200] AS ids"
	"   FROM (SELECT *, row_number() OVER () AS place FROM candidates) c, (SELECT lower(%s::text) AS start) wanted"
	"   WHERE start IS NULL OR starts_with(event_id::text, start)"
	"   GROUP BY stream, durable, state"
	" ), chosen AS ("
	"   SELECT state, unnest(ids) AS id FROM found"
	" ), listed AS ("
	"   (SELECT " LISTED_COLUMNS ", 'parked' AS state, NOT is_behind AS has_error"
	"    FROM parked" CHOSEN_PARKED_OR_BEHIND ")"
	"   UNION ALL"
	"   (SELECT " LISTED_COLUMNS ", " FAILING_STATE ", error_code IS NOT NULL"
	"    FROM failing" CHOSEN_FAILING_OR_WAITING ")"
	" ), errors AS ("
	"   SELECT jsonb_object_agg(id, last_error) AS by_id"
	"   FROM ((SELECT * FROM (SELECT id, last_error FROM parked WHERE NOT is_behind"
	"                         LIMIT " TOP_MOST_COUNTED_SQL ") p" CHOSEN_PARKED ")"
	"         UNION ALL"
	"         (SELECT * FROM (SELECT id, last_error FROM failing WHERE error_code IS NOT NULL"
	"                         LIMIT " TOP_MOST_COUNTED_SQL ") f" CHOSEN_FAILING ")) e"
	" ), owners AS MATERIALIZED ("
	"   SELECT s.stream, s.durable, s.run_as, EXISTS ("
	"       SELECT FROM pg_roles r WHERE r.rolname = s.run_as AND pg_has_role(r.oid, 'USAGE')) AS is_own"
	"   FROM outbox.subscriptions s"
	" )"
	" SELECT stream || '/' || durable AS subscription, event_id, aggregate_type, aggregate_id, event_type, attempts,"
	"   state, extract(epoch FROM next_attempt_at - clock_timestamp()) AS next_attempt_in,"
	"   CASE WHEN has_error"
	"        THEN coalesce((SELECT by_id FROM errors) ->> id::text, '(not read, because so many messages have failed)')"
	"        WHEN state = 'parked' THEN 'an earlier message of its aggregate has failed' END AS last_error,"
	"   id, stream, durable, run_as, is_own, has_error, (SELECT sum(count - cardinality(ids)) FROM found) AS unlisted"
	" FROM listed LEFT JOIN owners USING (stream, durable)";

#define DEAD_COLUMNS \
	"aggregate_type, aggregate_id, event_type, attempts, error_code, state, last_error, failed_at, created_at"

/* The latest dead letters may all be parked behind an older one, so the first of each parked aggregate is added. */
static const char dead_query[] =
	"SELECT event_id, extract(epoch FROM clock_timestamp() - failed_at) AS failed_ago, " DEAD_COLUMNS
	" FROM (SELECT %s::text AS of_type) wanted, LATERAL ("
	"   (SELECT event_id, " DEAD_COLUMNS " FROM outbox.dead_letters WHERE of_type IS NULL OR aggregate_type = of_type"
	"    ORDER BY failed_at DESC NULLS LAST, position DESC LIMIT 200)"
	"   UNION"
	"   (SELECT DISTINCT ON (agg_hash) event_id, " DEAD_COLUMNS " FROM outbox.dead_letters"
	"    WHERE state = 'parked' AND (of_type IS NULL OR aggregate_type = of_type)"
	"    ORDER BY agg_hash, position LIMIT 200)) d"
	" ORDER BY failed_at DESC NULLS LAST, created_at DESC";

const TopView top_views[TOP_VIEWS] = {
	[TOP_TYPES] = {
		.name = "types",
		.title = "Types",
		.query = "SELECT coalesce(t.aggregate_type, b.aggregate_type) AS aggregate_type, coalesce(b.pending, 0) AS waiting, extract(epoch FROM pg_catalog.clock_timestamp() - b.oldest) AS oldest,"
				 " t.published, t.bytes, t.failed, t.dead_letters, extract(epoch FROM pg_catalog.clock_timestamp() - t.last_published) AS last_published"
				 " FROM outbox.stat_aggregate_types t FULL JOIN outbox.report_backlog(500) b ON b.aggregate_type = t.aggregate_type",
		.keys = 1,
		.sort = 3,
		.down = true,
		.columns = {
			{"TYPE", 0, TOP_TEXT, 12, 0},
			{"WAITING", 1, TOP_COUNT, 0, 1},
			{"OLDEST", 2, TOP_AGE, 0, 3},
			{"PUB/S", 3, TOP_RATE, 0, 1},
			{"PUBLISHED", 3, TOP_COUNT, 0, 2},
			{"B/S", 4, TOP_BYTE_RATE, 0, 5},
			{"FAIL/S", 5, TOP_RATE, 0, 4},
			{"FAILED", 5, TOP_COUNT, 0, 5},
			{"DEAD", 6, TOP_COUNT, 0, 2},
			{"LAST", 7, TOP_AGE, 0, 4},
		},
	},
	[TOP_STREAMS] = {
		.name = "streams",
		.title = "Streams",
		.query = "SELECT coalesce(s.stream, c.stream) AS stream, coalesce(c.published, 0) AS published, coalesce(c.bytes, 0) AS bytes, coalesce(c.failed, 0) AS failed,"
				 " coalesce(c.dead_letters, 0) AS dead_letters, extract(epoch FROM pg_catalog.clock_timestamp() - c.last_published) AS last_published,"
				 " s.state, s.backlog AS waiting, s.last_error, s.since"
				 " FROM outbox.stream_status s FULL JOIN outbox.stat_streams c ON c.stream = pg_catalog.left(s.stream, 127)",
		.old_query = "SELECT stream, published, bytes, failed, dead_letters, extract(epoch FROM pg_catalog.clock_timestamp() - last_published) AS last_published FROM outbox.stat_streams",
		.keys = 1,
		.sort = 1,
		.down = true,
		.columns = {
			{"STREAM", 0, TOP_TEXT, 12, 0},
			{"PUB/S", 1, TOP_RATE, 0, 1},
			{"PUBLISHED", 1, TOP_COUNT, 0, 1},
			{"B/S", 2, TOP_BYTE_RATE, 0, 2},
			{"BYTES", 2, TOP_BYTES, 0, 3},
			{"FAIL/S", 3, TOP_RATE, 0, 3},
			{"FAILED", 3, TOP_COUNT, 0, 2},
			{"DEAD", 4, TOP_COUNT, 0, 2},
			{"LAST", 5, TOP_AGE, 0, 3},
			{"STATE", 6, TOP_TEXT, 18, 0},
			{"WAITING", 7, TOP_COUNT, 0, 1},
			{"LAST ERROR", 8, TOP_TEXT, 16, 4},
		},
	},
	[TOP_SUBJECTS] = {
		.name = "subjects",
		.title = "Subjects",
		.query = "SELECT subject, aggregate_type, pending AS waiting, extract(epoch FROM pg_catalog.clock_timestamp() - oldest) AS oldest, dead_letters, last_error FROM outbox.report_subjects(500, %s)",
		.keys = 2,
		.sort = 1,
		.down = true,
		.columns = {
			{"SUBJECT", 0, TOP_TEXT, 20, 0},
			{"WAITING", 2, TOP_COUNT, 0, 1},
			{"OLDEST", 3, TOP_AGE, 0, 2},
			{"DEAD", 4, TOP_COUNT, 0, 1},
			{"LAST ERROR", 5, TOP_TEXT, 16, 3},
		},
	},
	[TOP_RELAYS] = {
		.name = "relays",
		.title = "Relays",
		.query = "SELECT s.relay, s.pid, s.state, extract(epoch FROM pg_catalog.clock_timestamp() - s.since) AS since, s.backlog, s.in_flight, c.published, c.failed, s.slots, c.connects,"
				 " s.server, s.stream, s.last_error, c.settles, c.batches"
				 " FROM outbox.status() s LEFT JOIN outbox.stat_relays c ON c.relay = s.relay WHERE s.database = pg_catalog.current_database()",
		.keys = 2,
		.sort = 0,
		.down = false,
		.columns = {
			{"RELAY", 0, TOP_CODE, 0, 0},
			{"STATE", 2, TOP_TEXT, 12, 0},
			{"SINCE", 3, TOP_AGE, 0, 2},
			{"WAITING", 4, TOP_COUNT, 0, 1},
			{"IN FLIGHT", 5, TOP_COUNT, 0, 1},
			{"PUB/S", 6, TOP_RATE, 0, 1},
			{"FAIL/S", 7, TOP_RATE, 0, 3},
			{"SLOTS", 8, TOP_COUNT, 0, 4},
			{"CONN", 9, TOP_COUNT, 0, 5},
			{"SERVER", 10, TOP_TEXT, 16, 4},
			{"LAST ERROR", 12, TOP_TEXT, 16, 3},
		},
	},
	[TOP_DEAD] = {
		.name = "dead",
		.title = "Dead",
		.query = dead_query,
		.keys = 1,
		.sort = 0,
		.down = false,
		.columns = {
			{"AGO", 1, TOP_AGE, 0, 0},
			{"TYPE", 2, TOP_TEXT, 8, 0},
			{"ID", 3, TOP_TEXT, 8, 1},
			{"EVENT", 4, TOP_TEXT, 8, 3},
			{"TRIES", 5, TOP_COUNT, 0, 4},
			{"CODE", 6, TOP_CODE, 0, 3},
			{"STATE", 7, TOP_TEXT, 8, 5},
			{"ERROR", 8, TOP_TEXT, 16, 2},
		},
	},
	[TOP_BLOCKED] = {
		.name = "blocked",
		.title = "Blocked",
		.query = "SELECT aggregate_type, aggregate_id, extract(epoch FROM pg_catalog.clock_timestamp() - since) AS age, depth, attempts, -extract(epoch FROM pg_catalog.clock_timestamp() - next_attempt_at) AS next_attempt_in, reason, error_code, last_error, head_event_id"
				 " FROM outbox.report_blocked(200, %s)",
		.source_query = "SELECT aggregate_type, aggregate_id, extract(epoch FROM age) AS age, depth, attempts,"
						" NULL AS next_attempt_in, reason, error_code, last_error, head_event_id"
						" FROM outbox.blocked_aggregates ORDER BY head_position LIMIT 200",
		.keys = 2,
		.sort = 2,
		.down = true,
		.columns = {
			{"TYPE", 0, TOP_TEXT, 8, 0},
			{"ID", 1, TOP_TEXT, 8, 1},
			{"AGE", 2, TOP_AGE, 0, 0},
			{"DEPTH", 3, TOP_COUNT, 0, 1},
			{"TRIES", 4, TOP_COUNT, 0, 3},
			{"NEXT", 5, TOP_AGE, 0, 4},
			{"STATE", 6, TOP_TEXT, 8, 2},
			{"CODE", 7, TOP_CODE, 0, 4},
			{"ERROR", 8, TOP_TEXT, 16, 3},
		},
	},
	[TOP_ERRORS] = {
		.name = "errors",
		.title = "Errors",
		.query = "SELECT class, source, code, count, extract(epoch FROM pg_catalog.clock_timestamp() - last_at) AS last, last_error FROM outbox.stat_errors",
		.keys = 3,
		.sort = 3,
		.down = true,
		.columns = {
			{"CLASS", 0, TOP_TEXT, 10, 0},
			{"SOURCE", 1, TOP_TEXT, 9, 3},
			{"CODE", 2, TOP_CODE, 0, 1},
			{"COUNT", 3, TOP_COUNT, 0, 0},
			{"PER S", 3, TOP_RATE, 0, 2},
			{"LAST", 4, TOP_AGE, 0, 2},
			{"TEXT", 5, TOP_TEXT, 16, 1},
		},
	},
	[TOP_HEALTH] = {
		.name = "health",
		.title = "Health",
		.query = "SELECT verdict, reason, detail, remedy FROM outbox.health()",
		.keys = 3,
		.sort = 0,
		.down = false,
		.columns = {
			{"VERDICT", 0, TOP_TEXT, 8, 0},
			{"REASON", 1, TOP_TEXT, 12, 0},
			{"DETAIL", 2, TOP_TEXT, 20, 1},
			{"REMEDY", 3, TOP_TEXT, 20, 2},
		},
	},
	[TOP_SUBSCRIPTIONS] = {
		.name = "subscriptions",
		.title = "Subs",
		.query = " SELECT stream || '/' || durable AS subscription, state, extract(epoch FROM s.lag) AS lag,"
				 " coalesce(w.counts ->> (stream || '/' || durable), s.not_stored::text) AS waiting,"
				 " applied, failures, CASE WHEN s.is_handled_here THEN coalesce(p.count, 0) END AS parked, last_error"
				 " FROM (SELECT pg_catalog.jsonb_object_agg(stream || '/' || durable, waiting) AS counts"
				 " FROM outbox.subscriptions WHERE " TOP_MANY_QUEUED " IS NULL) w"
				 " CROSS JOIN (SELECT stream, durable, state, lag, applied, failures, last_error,"
				 " handler IS NOT NULL OR NOT EXISTS (SELECT FROM bridge) AS is_handled_here,"
				 " CASE WHEN handler IS NOT NULL THEN pending + held END AS not_stored FROM outbox.subscriptions) s"
				 " LEFT JOIN (SELECT stream, durable, count(*) FROM parked GROUP BY 1, 2) p USING (stream, durable)",
		.reads_messages = true,
		.keys = 1,
		.sort = 2,
		.down = true,
		.columns = {
			{"SUBSCRIPTION", 0, TOP_TEXT, 16, 0},
			{"STATE", 1, TOP_TEXT, 13, 0},
			{"LAG", 2, TOP_AGE, 0, 0},
			{"WAITING", 3, TOP_COUNT, 0, 1},
			{"DONE/S", 4, TOP_RATE, 0, 1},
			{"FAIL/S", 5, TOP_RATE, 0, 3},
			{"PARKED", 6, TOP_COUNT, 0, 2},
			{"LAST ERROR", 7, TOP_TEXT, 16, 4},
		},
	},
	[TOP_FAILING] = {
		.name = "failing",
		.title = "Failing",
		.query = failing_query,
		.reads_messages = true,
		.hidden = 6,
		.keys = 2,
		.sort = 3,
		.down = true,
		.columns = {
			{"SUBSCRIPTION", 0, TOP_TEXT, 16, 0},
			{"EVENT ID", 1, TOP_TEXT, 36, 0},
			{"STATE", 6, TOP_TEXT, 7, 0},
			{"TRIES", 5, TOP_COUNT, 0, 1},
			{"NEXT", 7, TOP_AGE, 0, 1},
			{"TYPE", 2, TOP_TEXT, 8, 2},
			{"ID", 3, TOP_TEXT, 8, 2},
			{"EVENT", 4, TOP_TEXT, 8, 4},
			{"ERROR", 8, TOP_TEXT, 16, 3},
		},
	},
	[TOP_PAUSES] = {
		.name = "pauses",
		.title = "Pauses",
		.query = "SELECT paused_at, aggregate_type, subject, extract(epoch FROM clock_timestamp() - paused_at) AS age,"
				 " paused_by, reason FROM outbox.pauses",
		.keys = 3,
		.down = true,
		.columns = {
			{"AGE", 3, TOP_AGE, 0, 0},
			{"TYPE", 1, TOP_TEXT, 8, 0},
			{"SUBJECT", 2, TOP_TEXT, 12, 0},
			{"BY", 4, TOP_TEXT, 8, 2},
			{"REASON", 5, TOP_TEXT, 16, 1},
		},
	},
};

int
top_view_columns(const TopView *view)
{
	int			count = 0;

	while (count < TOP_COLUMNS && view->columns[count].title != NULL)
		count++;
	return count;
}

/* Whether two rows of the same view are of the same thing. */
static bool
same_row(const TopSnapshot *a, int row_a, const TopSnapshot *b, int row_b)
{
	for (int i = 0; i < top_views[a->view].keys; i++)
	{
		const char *x = top_value(a, TOP_ROWS, row_a, i);
		const char *y = top_value(b, TOP_ROWS, row_b, i);

		if (x == NULL || y == NULL ? x != y : strcmp(x, y) != 0)
			return false;
	}
	return true;
}

/* Finds a row in another snapshot; -1: it is not there, or that snapshot is of another table. */
int
top_same_row(const TopSnapshot *now, int row, const TopSnapshot *other)
{
	if (other->view != now->view || strcmp(other->filter, now->filter) != 0)
		return -1;
	for (int i = 0; i < PQntuples(other->results[TOP_ROWS]); i++)
	{
		if (same_row(now, row, other, i))
			return i;
	}
	return -1;
}

static void
make_cell(TopCell *cell, const TopColumn *column, const TopSnapshot *now, int row, const TopSnapshot *before, int then)
{
	const char *text = top_value(now, TOP_ROWS, row, column->source);
	bool		is_rate = column->kind == TOP_RATE || column->kind == TOP_BYTE_RATE;

	cell->null = text == NULL || (is_rate && then < 0);
	cell->value = cell->null ? 0 : strtod(text, NULL);
	if (is_rate && !cell->null)
	{
		cell->value = (cell->value - top_double(before, TOP_ROWS, then, column->source)) / (now->at - before->at);
		/* the counters were reset meanwhile */
		cell->null = cell->value < 0;
	}
	if (cell->null)
		strcpy(cell->shown.text, column->kind == TOP_TEXT ? "" : "-");
	else if (column->kind == TOP_TEXT || column->kind == TOP_CODE)
		top_clean(text, cell->shown.text, TOP_CELL);
	else if (column->kind == TOP_RATE)
		cell->shown = top_rate(cell->value);
	else if (column->kind == TOP_COUNT)
		cell->shown = top_number(cell->value);
	else if (column->kind == TOP_AGE)
		cell->shown = top_age(cell->value < 0 ? 0 : cell->value);
	else
		cell->shown = top_bytes(cell->value);
}

typedef struct Order
{
	int			column;
	bool		text;
	bool		down;
} Order;

/* What is unknown comes last, whatever the direction. */
static int
compare_rows(const void *a, const void *b, void *arg)
{
	const Order *order = arg;
	const TopRow *x = a;
	const TopRow *y = b;
	const TopCell *p = &x->cells[order->column];
	const TopCell *q = &y->cells[order->column];
	int			result;

	if (p->null != q->null)
		return p->null ? 1 : -1;
	result = order->text ? strcoll(p->shown.text, q->shown.text) : (p->value > q->value) - (p->value < q->value);
	if (result == 0)
		return (x->source > y->source) - (x->source < y->source);
	return order->down ? -result : result;
}

static bool
has_rates(const TopView *view)
{
	for (int i = 0; i < top_view_columns(view); i++)
	{
		if (view->columns[i].kind == TOP_RATE || view->columns[i].kind == TOP_BYTE_RATE)
			return true;
	}
	return false;
}

/* The rows of a snapshot, in order; the caller frees them. NULL: out of memory. */
TopRow *
top_rows(const TopSnapshot *now, const TopSnapshot *before, int sort, bool down, int *count)
{
	const TopView *view = &top_views[now->view];
	int			columns = top_view_columns(view);
	TopRow	   *rows;
	Order		order = {sort, view->columns[sort].kind == TOP_TEXT, down};
	bool		compares = has_rates(view) && before != NULL && before->at < now->at;

	*count = PQntuples(now->results[TOP_ROWS]);
	rows = calloc((size_t) *count + 1, sizeof(TopRow));
	if (rows == NULL)
	{
		*count = 0;
		return NULL;
	}
	for (int i = 0; i < *count; i++)
	{
		int			then = compares ? top_same_row(now, i, before) : -1;

		rows[i].source = i;
		for (int j = 0; j < columns; j++)
			make_cell(&rows[i].cells[j], &view->columns[j], now, i, before, then);
	}
	qsort_r(rows, (size_t) *count, sizeof(TopRow), compare_rows, &order);
	return rows;
}

/* Events in a second between two snapshots, from counts by minute, newest first; -1: unknown. */
double
top_flow_rate(const TopSnapshot *now, const TopSnapshot *before, int column)
{
	double		sum = 0;
	double		since;

	if (before == NULL || before->at >= now->at || now->at - before->at > 3600 || PQntuples(before->results[TOP_FLOW]) == 0)
		return -1;
	since = top_double(before, TOP_FLOW, 0, 0);
	/* an event of the last minute can still be counted a moment later */
	for (int i = 0; i < PQntuples(now->results[TOP_FLOW]) && top_double(now, TOP_FLOW, i, 0) >= since - 1; i++)
		sum += top_double(now, TOP_FLOW, i, column);
	for (int i = 0; i < 2 && i < PQntuples(before->results[TOP_FLOW]); i++)
		sum -= top_double(before, TOP_FLOW, i, column);
	return sum < 0 ? -1 : sum / (now->at - before->at);
}

/* NULL for null, and for a row that isn't there. */
const char *
top_value(const TopSnapshot *snapshot, TopResult result, int row, int column)
{
	const PGresult *from = snapshot->results[result];

	if (row >= PQntuples(from) || column >= PQnfields(from) || PQgetisnull(from, row, column))
		return NULL;
	return PQgetvalue(from, row, column);
}

/* 0 for null. */
double
top_double(const TopSnapshot *snapshot, TopResult result, int row, int column)
{
	const char *text = top_value(snapshot, result, row, column);

	return text == NULL ? 0 : strtod(text, NULL);
}

/* A value by its column's name; NULL for null, and for a row or a column that isn't there. */
const char *
top_field(const PGresult *result, int row, const char *name)
{
	int			column = PQfnumber(result, name);

	if (column < 0 || row < 0 || row >= PQntuples(result) || PQgetisnull(result, row, column))
		return NULL;
	return PQgetvalue(result, row, column);
}

bool
top_is_true(const PGresult *result, int row, const char *name)
{
	const char *value = top_field(result, row, name);

	return value != NULL && strcmp(value, "t") == 0;
}
