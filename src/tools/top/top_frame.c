/*
 * top_frame.c
 *	  What outbox-top shows, as lines with marks for how they look: the figures
 *	  at the top here, what is below them in top_table.c. Knows no terminal: the
 *	  width and height are given.
 */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tools/top/top.h"

/* Below this height the lines that one can do without are left out. */
#define SMALL 16

/* ------------------------------------------------- lines of several figures */

typedef struct Parts
{
	int			width;
	int			used;
	char		text[TOP_LINE];
} Parts;

/* Appends a figure, two blanks behind the one before; what doesn't fit as a whole is left out. */
static void put(Parts *parts, const char *format, ...) __attribute__((format(printf, 2, 3)));

static void
put(Parts *parts, const char *format, ...)
{
	char		text[1024];
	va_list		arguments;
	int			width;
	size_t		len = strlen(parts->text);

	va_start(arguments, format);
	vsnprintf(text, sizeof(text), format, arguments);
	va_end(arguments);
	width = top_width(text) + (parts->used > 0 ? 2 : 0);
	if (parts->used + width > parts->width || len + strlen(text) + 8 > sizeof(parts->text))
		return;
	snprintf(parts->text + len, sizeof(parts->text) - len, "%s%s" TOP_PLAIN, parts->used > 0 ? "  " : "", text);
	parts->used += width;
}

static void
add_title(TopFrame *frame, const TopState *state, const TopSnapshot *now)
{
	Parts		parts = {.width = frame->width};
	char		database[256];
	const char *name = top_value(now, TOP_SUMMARY, 0, SUMMARY_DATABASE);
	const char *source = top_value(now, TOP_SOURCE, 0, 3);
	PQconninfoOption *options = source == NULL ? NULL : PQconninfoParse(source, NULL);

	/* A sidecar goes by its source's name. libpq lists the user, which is the default for it, before dbname. */
	for (const PQconninfoOption *option = options; option != NULL && option->keyword != NULL; option++)
	{
		if (option->val != NULL && (strcmp(option->keyword, "user") == 0 || strcmp(option->keyword, "dbname") == 0))
			name = option->val;
	}
	top_clean(name == NULL ? "" : name, database, sizeof(database));
	PQconninfoFree(options);
	put(&parts, TOP_BOLD "outbox-top");
	if (state->trouble != NULL)
		put(&parts, TOP_BAD "NO DATA");
	else if (state->paused)
		put(&parts, TOP_WARN "PAUSED");
	put(&parts, TOP_BOLD "%s%s%s", database, source == NULL ? "" : " (sidecar)",
		now->server.is_source ? " (source)" : "");
	put(&parts, "%s", top_value(now, TOP_SUMMARY, 0, SUMMARY_TIME));
	if (state->interactive)
		put(&parts, "every %gs", (double) state->interval_ms / 1000);
	if (state->where[0] != '\0')
		put(&parts, "%s", state->where);
	top_frame_add(frame, "%s", parts.text);
}

/* The first reason of outbox.health(), or what is wrong with the connection. */
static void
add_health(TopFrame *frame, const TopState *state, const TopSnapshot *now)
{
	char		reason[128];
	char		detail[512];
	char		more[32] = "";
	const char *verdict = top_value(now, TOP_REASONS, 0, 0);
	int			count = PQntuples(now->results[TOP_REASONS]);

	if (state->trouble != NULL)
	{
		top_frame_add(frame, TOP_BAD "Reconnecting; the figures are old. %s", state->trouble);
		return;
	}
	if (now->server.is_consumer)
	{
		top_frame_add(frame, TOP_DIM "You see your own queues. A monitor also sees their health.");
		return;
	}
	if (verdict == NULL || strcmp(verdict, "ok") == 0)
	{
		top_frame_add(frame, TOP_GOOD "OK" TOP_PLAIN "  events flow");
		return;
	}
	top_clean(top_value(now, TOP_REASONS, 0, 1) == NULL ? "" : top_value(now, TOP_REASONS, 0, 1), reason, sizeof(reason));
	top_clean(top_value(now, TOP_REASONS, 0, 2) == NULL ? "" : top_value(now, TOP_REASONS, 0, 2), detail, sizeof(detail));
	if (count > 1)
		snprintf(more, sizeof(more), " (and %d more)", count - 1);
	top_frame_add(frame, "%s%s" TOP_PLAIN "%s  " TOP_BOLD "%s" TOP_PLAIN "  %s", strcmp(verdict, "critical") == 0 ? TOP_BAD : TOP_WARN,
				  strcmp(verdict, "critical") == 0 ? "CRITICAL" : "WARNING", more, reason, detail);
}

static void
add_flow(TopFrame *frame, const TopSnapshot *now, const TopSnapshot *before)
{
	static const char *const names[] = {"in", "out", "failed"};
	Parts		parts = {.width = frame->width};
	double		backlog = top_double(now, TOP_SUMMARY, 0, SUMMARY_BACKLOG);
	double		age = top_double(now, TOP_SUMMARY, 0, SUMMARY_OLDEST);
	double		unhandled = top_double(now, TOP_SUMMARY, 0, SUMMARY_UNHANDLED);
	double		scheduled = top_double(now, TOP_SUMMARY, 0, SUMMARY_SCHEDULED);

	put(&parts, "Waiting " TOP_BOLD "%s", top_number(backlog).text);
	if (scheduled > 0)
		put(&parts, "scheduled " TOP_BOLD "%s", top_number(scheduled).text);
	if (unhandled > 0)
		put(&parts, "unhandled " TOP_BOLD "%s", top_number(unhandled).text);
	for (int i = 0; i < 3; i++)
	{
		double		rate = top_flow_rate(now, before, i + 1);
		const char *look = i == 2 && rate > 0 ? TOP_WARN : TOP_BOLD;

		put(&parts, "%s %s%s" TOP_PLAIN "/s", names[i], look, rate < 0 ? "-" : top_rate(rate).text);
	}
	if (backlog > scheduled)
		put(&parts, "oldest " TOP_BOLD "%s", age > 0 ? top_age(age).text : "-");
	put(&parts, "in flight " TOP_BOLD "%s", top_number(top_double(now, TOP_SUMMARY, 0, SUMMARY_IN_FLIGHT)).text);
	top_frame_add(frame, "%s", parts.text);
}

/* Only a sidecar has this line. */
static void
add_source(TopFrame *frame, const TopSnapshot *now)
{
	static const char *const names[] = {"Source last contact", "lag"};
	Parts parts = {.width = frame->width};
	char text[32];

	if (PQntuples(now->results[TOP_SOURCE]) == 0)
		return;
	for (int i = 0; i < 2; i++)
	{
		TopText		age = top_age(top_double(now, TOP_SOURCE, 0, i));

		put(&parts, "%s " TOP_BOLD "%s", names[i], top_value(now, TOP_SOURCE, 0, i) == NULL ? "-" : age.text);
	}
	top_clean(PQgetvalue(now->results[TOP_SOURCE], 0, 2), text, sizeof(text));
	put(&parts, "%s", text);
	top_frame_add(frame, "%s", parts.text);
}

/* A count that stops at a limit says so. */
static void
put_count(Parts *parts, const char *name, const char *look, double count)
{
	put(parts, "%s %s%s%s", name, count > 0 ? look : TOP_BOLD, top_number(count).text,
		count >= TOP_MOST_COUNTED ? "+" : "");
}

/* The failing and parked messages. A sidecar only fills the queues of its source, so it cannot count theirs. */
static void
put_messages(Parts *parts, const TopSnapshot *now)
{
	const PGresult *counts = now->results[TOP_MESSAGES];
	const char *failing = top_field(counts, 0, "failing");
	const char *parked = top_field(counts, 0, "parked");
	bool		has_queues = top_is_true(counts, 0, "has_queues");
	bool		is_sidecar = PQntuples(now->results[TOP_SOURCE]) > 0;
	bool		counts_failing = has_queues && !is_sidecar && now->server.has_failing;

	if (counts_failing && failing != NULL)
		put_count(parts, "Messages failing", TOP_WARN, strtod(failing, NULL));
	if (parked != NULL && ((has_queues && !is_sidecar) || top_is_true(counts, 0, "has_handlers")))
		put_count(parts, counts_failing ? "parked" : "Messages parked", TOP_BAD, strtod(parked, NULL));
	if (has_queues && is_sidecar)
		put(parts, "Queues are on the source");
}

/* The figures of a source, or of a consumer. Neither sees relays. */
static void
add_queue_figures(TopFrame *frame, const TopSnapshot *now)
{
	Parts		parts = {.width = frame->width};
	double		unhandled = top_double(now, TOP_SUMMARY, 0, SUMMARY_UNHANDLED);

	if (!now->server.is_consumer)
		put_count(&parts, "Waiting", TOP_BOLD, top_double(now, TOP_SUMMARY, 0, SUMMARY_BACKLOG));
	put_messages(&parts, now);
	if (unhandled > 0)
		put(&parts, "unhandled " TOP_BOLD "%s", top_number(unhandled).text);
	top_frame_add(frame, "%s", parts.text);
	if (now->server.is_source)
		top_frame_add(frame, TOP_DIM "Relays and streams are on the sidecar.");
}

static void
add_trouble(TopFrame *frame, const TopState *state, const TopSnapshot *now)
{
	Parts		parts = {.width = frame->width};
	double		dead = top_double(now, TOP_SUMMARY, 0, SUMMARY_DEAD);
	double		blocked = top_double(now, TOP_SUMMARY, 0, SUMMARY_BLOCKED);
	double		relays = top_double(now, TOP_SUMMARY, 0, SUMMARY_RELAYS);
	double		active = top_double(now, TOP_SUMMARY, 0, SUMMARY_ACTIVE_RELAYS);
	char		server[256];

	put(&parts, "Dead letters %s%s", dead > 0 ? TOP_WARN : TOP_BOLD, top_number(dead).text);
	put(&parts, "blocked %s%s", blocked > 0 ? TOP_BAD : TOP_BOLD, top_number(blocked).text);
	put(&parts, "retried " TOP_BOLD "%s", top_number(top_double(now, TOP_SUMMARY, 0, SUMMARY_RETRIED)).text);
	put(&parts, "relays %s%.0f of %.0f", active < 1 ? TOP_BAD : active < relays ? TOP_WARN :
																				  TOP_BOLD,
		active, relays);
	if (top_value(now, TOP_SUMMARY, 0, SUMMARY_SERVER) != NULL)
	{
		top_clean(top_value(now, TOP_SUMMARY, 0, SUMMARY_SERVER), server, sizeof(server));
		put(&parts, "%s", server);
	}
	if (top_value(now, TOP_SUMMARY, 0, SUMMARY_STREAM) != NULL)
	{
		top_clean(top_value(now, TOP_SUMMARY, 0, SUMMARY_STREAM), server, sizeof(server));
		put(&parts, "stream %s", server);
	}
	/* In a pipe, another line would move those that programs read. */
	if (state->interactive)
	{
		top_frame_add(frame, "%s", parts.text);
		parts = (Parts) {.width = frame->width};
	}
	put_messages(&parts, now);
	if (parts.used > 0)
		top_frame_add(frame, "%s", parts.text);
}

/* One stage of an event's way: the median and what is above it. */
static void
put_stage(Parts *parts, const TopSnapshot *now, const char *stage, const char *name, bool in_full)
{
	TopText		ages[4];

	for (int i = 0; i < PQntuples(now->results[TOP_LATENCY]); i++)
	{
		const char *found = top_value(now, TOP_LATENCY, i, 0);

		if (found == NULL || strcmp(found, stage) != 0 || top_double(now, TOP_LATENCY, i, 1) == 0)
			continue;
		for (int j = 0; j < 4; j++)
			ages[j] = top_age(top_double(now, TOP_LATENCY, i, 2 + j));
		if (in_full)
			put(parts, "%s p50 " TOP_BOLD "%s" TOP_PLAIN " p95 " TOP_BOLD "%s" TOP_PLAIN " p99 " TOP_BOLD "%s" TOP_PLAIN " max " TOP_BOLD "%s", name,
				ages[0].text, ages[1].text, ages[2].text, ages[3].text);
		else
			put(parts, "%s p95 " TOP_BOLD "%s", name, ages[1].text);
		return;
	}
	put(parts, "%s -", name);
}

static void
add_latencies(TopFrame *frame, const TopSnapshot *now)
{
	Parts		parts = {.width = frame->width};

	put_stage(&parts, now, "commit to ack", "Commit to ack", true);
	put_stage(&parts, now, "enqueue to commit", "enqueue to commit", false);
	put_stage(&parts, now, "ack to settle", "ack to settle", false);
	top_frame_add(frame, "%s", parts.text);
}

/* A bar a minute, newest at the right; the minute that isn't over is left out. */
static void
add_spark(TopFrame *frame, const TopSnapshot *now)
{
	double		values[120];
	char		bars[512];
	double		top = 0;
	int			known = PQntuples(now->results[TOP_FLOW]) - 1;
	int			count = frame->width - 30 < 120 ? frame->width - 30 : 120;

	if (count < 10)
		return;
	count = known < count ? known : count;
	for (int i = 0; i < count; i++)
	{
		values[count - 1 - i] = top_double(now, TOP_FLOW, i + 1, 2);
		top = values[count - 1 - i] > top ? values[count - 1 - i] : top;
	}
	top_spark(values, count, top, bars, sizeof(bars));
	top_frame_add(frame, "Published/min, max %-6s " TOP_GOOD "%s" TOP_PLAIN "|", top_number(top).text, bars);
}

/* A narrow screen has no space after a view's key. Where that is not enough, only the chosen name is in full. */
static void
add_tabs(TopFrame *frame, const TopState *state, const TopServer *server)
{
	char		line[TOP_LINE] = "";
	int			needed = -1;

	for (int i = 0; i < TOP_TABS; i++)
		needed += 3 + (int) strlen(top_views[i].title);
	for (int i = 0; i < TOP_TABS; i++)
	{
		bool		chosen = (int) state->view == i;
		bool		narrow = needed > frame->width;
		bool is_cut = needed - TOP_TABS > frame->width && !chosen;
		size_t		used = strlen(line);
		const char *look = top_server_lacks(server, (TopViewId) i) == NULL ? "" : TOP_DIM;

		snprintf(line + used, sizeof(line) - used, "%s%s%d%s%.*s" TOP_PLAIN, i == 0 ? "" : " ",
				 chosen ? TOP_CHOSEN : look, (i + 1) % 10, narrow ? "" : " ", is_cut ? 4 : 16, top_views[i].title);
	}
	top_frame_add(frame, "%s", line);
}

static const char *const help_lines[] = {
	TOP_BOLD "Keys",			/* NOLINT(bugprone-suspicious-missing-comma): one line, a mark and its text */
	"1 to 9, 0    types, streams, subjects, relays, dead letters, blocked,",
	"             errors, health, subscriptions, failing messages",
	"Tab, arrows  next or previous view",
	"up, down, PgUp, PgDn, Home, End, j, k   choose a row",
	"Enter        open a type's subjects, their dead letters, or a row's details",
	"Esc          back",
	"/            find a failing or parked message by the start of its event id",
	"R P D        retry, park or discard the chosen message, after a question",
	"R D          redrive or discard the chosen dead letter, after a question",
	"p            list the pauses: P pauses all publishing, R ends the chosen one",
	"< >          sort by the previous or next column",
	"r            reverse the sort order",
	"space        pause the screen",
	"+ -          double or halve the refresh interval",
	"Ctrl-L       redraw the screen",
	"q            quit",
	"",
	TOP_BOLD "Figures",
	"Waiting      committed and not published yet",
	"scheduled    waiting events that are not due yet",
	"unhandled    messages that are known to wait for subscriptions and queues",
	"failing      messages of queues that have failed, and get another attempt",
	"parked       messages that wait for you, with those behind them",
	"in, out      events committed and published per second",
	"Commit to ack, enqueue to commit, ack to settle: see outbox.latency",
	"A large backlog is estimated from a sample.",
	"*            in a subject: any aggregate's id",
	"SLOTS        how many of the 64 shares of the aggregates the relay owns",
	"DEPTH        events that wait for the failed one, counted up to 10,000",
};

static void
add_help(TopFrame *frame, TopState *state)
{
	int			count = (int) (sizeof(help_lines) / sizeof(help_lines[0]));

	for (int i = state->scroll; i < count && frame->count < frame->height - 1; i++)
		top_frame_add(frame, "%s", help_lines[i]);
}

static void
add_replies(TopFrame *frame, const TopAction *action)
{
	Parts		parts = {.width = frame->width};

	if (action->step == STEP_ASKING)
		put(&parts, TOP_BOLD "y" TOP_PLAIN " yes");
	else if (action->step == STEP_FOLLOWING)
		put(&parts, "Waiting for the sidecar  " TOP_BOLD "Esc" TOP_PLAIN " go back, without cancelling");
	else
		put(&parts, "Waiting for the server");
	if (action->step == STEP_LOOKING || action->step == STEP_ASKING)
		put(&parts, TOP_BOLD "n" TOP_PLAIN " no");
	if (action->step == STEP_ASKING && top_offers_all(action))
		put(&parts, TOP_BOLD "a" TOP_PLAIN " retry all %s parked messages of %s", top_fact(action, "in_queue"),
			top_fact_is(action, "is_queue", "t") ? "the queue" : "the subscription");
	top_frame_add(frame, "%s", parts.text);
}

static void
add_keys(TopFrame *frame, const TopState *state, const TopSnapshot *now)
{
	Parts		parts = {.width = frame->width};
	char		filter[256];
	bool		has_row = !state->help && now->view == state->view && state->chosen_source >= 0;

	if (state->filter[0] != '\0')
	{
		top_clean(state->filter, filter, sizeof(filter));
		top_clip(filter, filter, sizeof(filter), 30);
		put(&parts, TOP_WARN "%s %s", state->view == TOP_FAILING ? "event" : "type", filter);
	}
	if (state->has_lost_row && state->rows > 0 && !state->help)
		put(&parts, TOP_WARN "Your row has gone: choose one");
	else if (state->rows > state->page && !state->help && !state->details)
		put(&parts, TOP_BOLD "row %d of %d", state->chosen + 1, state->rows);
	put(&parts, "q quit");
	put(&parts, "? help");
	if (state->help || state->details || state->filter[0] != '\0')
		put(&parts, "Esc back");
	if (has_row && state->view == TOP_FAILING && now->server.may_retry)
		put(&parts, TOP_BOLD "R" TOP_PLAIN " retry  " TOP_BOLD "P" TOP_PLAIN " park  " TOP_BOLD "D" TOP_PLAIN " discard");
	if (has_row && state->view == TOP_DEAD && now->server.may_redrive)
		put(&parts, TOP_BOLD "R" TOP_PLAIN " redrive  " TOP_BOLD "D" TOP_PLAIN " discard");
	if (!state->help && state->view == TOP_PAUSES && now->server.may_pause)
		put(&parts, TOP_BOLD "P" TOP_PLAIN " pause all  " TOP_BOLD "R" TOP_PLAIN " end pause");
	if (!state->help && state->view == TOP_HEALTH)
		put(&parts, "p pauses");
	if (has_row && !state->details && (state->view == TOP_FAILING || state->view == TOP_DEAD))
		put(&parts, "Enter details");
	if (!state->help && !state->details && state->view == TOP_FAILING)
		put(&parts, "/ find");
	put(&parts, "space %s", state->paused ? "resume" : "pause");
	if (!state->help && !state->details)
	{
		put(&parts, "< > r sort");
		if (state->view != TOP_FAILING && state->view != TOP_DEAD)
			put(&parts, "Enter more");
		put(&parts, "Tab view");
		put(&parts, "+ - interval");
	}
	top_frame_add(frame, "%s", parts.text);
}

static void
add_figures(TopFrame *frame, const TopState *state, const TopSnapshot *now, const TopSnapshot *before)
{
	add_health(frame, state, now);
	if (now->server.is_source || now->server.is_consumer)
	{
		add_queue_figures(frame, now);
		return;
	}
	add_flow(frame, now, before);
	add_source(frame, now);
	add_trouble(frame, state, now);
	if (frame->height > 0 && frame->height < SMALL)
		return;
	add_latencies(frame, now);
	if (state->interactive)
		add_spark(frame, now);
}

/* Names the view. Only a terminal is told of rows that are left out, because programs read the lines of a pipe. */
static void
add_heading(TopFrame *frame, const TopState *state, const TopSnapshot *now)
{
	const char *value = top_field(now->results[TOP_ROWS], 0, "unlisted");
	double		unlisted = value == NULL || now->view != state->view ? 0 : strtod(value, NULL);
	const char *title = top_views[state->view].title;

	if (state->interactive)
	{
		add_tabs(frame, state, &now->server);
		if (unlisted > 0 && !state->details)
			top_frame_add(frame, TOP_WARN "%s more not listed." TOP_PLAIN " Press / to find an event by its id.",
						  top_number(unlisted).text);
	}
	if (!state->interactive || state->view >= TOP_TABS)
		top_frame_add(frame, "%s:", title);
}

static void
add_view(TopFrame *frame, TopState *state, const TopSnapshot *now, const TopSnapshot *before)
{
	const char *lack = top_server_lacks(&now->server, state->view);

	add_heading(frame, state, now);
	top_frame_paragraph(frame, state->action->has_succeeded ? TOP_GOOD : TOP_WARN, state->action->answer);
	if (lack != NULL)
	{
		top_frame_paragraph(frame, TOP_PLAIN, lack);
		state->rows = 0;
		state->chosen_source = -1;
	}
	else if (now->view != state->view || strcmp(now->filter, state->filter) != 0)
		top_frame_add(frame, TOP_DIM "...");
	else if (state->details)
		top_details_make(frame, state, now);
	else
		top_table_make(frame, state, now, before);
}

/* All lines. */
void
top_frame_make(TopFrame *frame, TopState *state, const TopSnapshot *now, const TopSnapshot *before)
{
	bool		asks = top_action_is_open(state->action);

	frame->count = 0;
	add_title(frame, state, now);
	if (state->help)
		add_help(frame, state);
	else if (asks)
		top_question_make(frame, state->action);
	else
	{
		add_figures(frame, state, now, before);
		add_view(frame, state, now, before);
	}
	if (!state->interactive)
		return;
	/* the last line is for the keys, whatever is above it */
	frame->count = frame->count < frame->height ? frame->count : frame->height - 1;
	while (frame->count < frame->height - 1)
		top_frame_add(frame, "%s", "");
	if (asks)
		add_replies(frame, state->action);
	else if (state->is_typing)
		top_frame_add(frame, "Event id: " TOP_BOLD "%s_" TOP_PLAIN "  Enter done  Esc cancel", state->filter);
	else
		add_keys(frame, state, now);
}
