/*
 * top_action.c
 *	  The steps of an action: a key chooses an event, a look at the server finds
 *	  its present state, the user confirms the question, and a call acts.
 *	  On a source, the call may only make a request, which is then followed.
 *	  The SQL is in top_statements.c, and the words are in top_question.c.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tools/top/top.h"

#define POLL_US 250000

/* Whether it concerns a dead letter or a pause, and not a message. */
static bool
is_of_relay(const TopAction *action)
{
	return action->event[EVENT_DURABLE] == NULL;
}

static void
go_to_step(TopAction *action, TopStep step)
{
	action->step = step;
	action->is_sent = false;
	action->due_us = step == STEP_FOLLOWING ? cli_now_us() + POLL_US : 0;
}

static void
give_up(TopAction *action, const char *why)
{
	snprintf(action->answer, sizeof(action->answer), "%s", why);
	action->has_succeeded = false;
	top_action_end(action);
}

/* Copies one of the event's values from a result. An action must never go on with a part of them. */
static void
hold(TopAction *action, int which, const PGresult *from, int row, const char *column)
{
	const char *value = top_field(from, row, column);

	free(action->event[which]);
	action->event[which] = value == NULL ? NULL : strdup(value);
	if (value != NULL && action->event[which] == NULL)
		abort();
}

static void
begin(TopAction *action, TopVerb verb, const TopSnapshot *now, int row)
{
	const PGresult *rows = now->results[TOP_ROWS];
	const char *time = now->view == TOP_DEAD ? "failed_at" : "paused_at";

	top_action_end(action);
	hold(action, EVENT_ID, rows, row, "event_id");
	hold(action, EVENT_STREAM, rows, row, "stream");
	hold(action, EVENT_DURABLE, rows, row, "durable");
	hold(action, EVENT_NUMBER, rows, row, now->view == TOP_FAILING ? "id" : time);
	hold(action, EVENT_AGGREGATE_TYPE, rows, row, "aggregate_type");
	hold(action, EVENT_AGGREGATE_ID, rows, row, "aggregate_id");
	hold(action, EVENT_TYPE, rows, row, "event_type");
	hold(action, EVENT_SUBJECT, rows, row, "subject");
	action->verb = verb;
	go_to_step(action, STEP_LOOKING);
}

/* For the keys R, P and D on a row, which is -1 if none is chosen. It does nothing in a view that lacks the key. */
void
top_action_begin(TopAction *action, int key, const TopSnapshot *now, int row)
{
	if (now->view == TOP_PAUSES && key != 'D')
	{
		if (!now->server.may_pause)
			give_up(action, "Your role may only read. An operator (outbox.grant_operator) may pause and resume.");
		else if (key == 'P')
			begin(action, VERB_PAUSE, now, -1);
		else if (row >= 0)
			begin(action, VERB_RESUME, now, row);
	}
	else if (row < 0)
		return;
	else if (now->view == TOP_DEAD && key != 'P')
	{
		if (now->server.may_redrive)
			begin(action, key == 'R' ? VERB_REDRIVE : VERB_DISCARD_DEAD, now, row);
		else
			give_up(action, "Your role may only read. An operator (outbox.grant_operator) may act on dead letters.");
	}
	else if (now->view != TOP_FAILING)
		return;
	else if (!now->server.may_retry)
		give_up(action, "Your role may only read. The queue's role and operators (outbox.grant_operator) may act.");
	else if (key == 'R')
		begin(action, VERB_RETRY, now, row);
	else
		begin(action, key == 'P' ? VERB_PARK : VERB_DISCARD, now, row);
}

/* Fills action->payload for the details of a row, at once or when the server has answered. */
void
top_action_show_payload(TopAction *action, const TopSnapshot *now, int row)
{
	const char *role = top_field(now->results[TOP_ROWS], row, "run_as");

	if (now->view != TOP_FAILING && now->view != TOP_DEAD)
		return;
	top_action_end(action);
	action->payload_query = top_payload_query(now, row);
	if (action->payload_query != NULL)
	{
		strcpy(action->payload, "...");
		begin(action, VERB_SHOW_PAYLOAD, now, row);
	}
	else if (role != NULL)
		snprintf(action->payload, sizeof(action->payload),
				 "Only role %s and readers (outbox.grant_reader) may read it.", role);
	else
		strcpy(action->payload, "Only readers (outbox.grant_reader) may read it.");
}

/* Whether the screen is that of a question. */
bool
top_action_is_open(const TopAction *action)
{
	return action->step != STEP_NONE && action->verb != VERB_SHOW_PAYLOAD;
}

/* A key while the action is open. One that comes before the question does not confirm it. */
void
top_action_reply(TopAction *action, int key)
{
	if (key == 'n' && action->step != STEP_ACTING)
		top_action_end(action);
	else if (key == 'y' && action->step == STEP_ASKING)
		go_to_step(action, STEP_ACTING);
	else if (key == 'a' && action->step == STEP_ASKING && top_offers_all(action))
		action->verb = VERB_RETRY_ALL;
}

static void
take_payload(TopAction *action, const TopCall *call)
{
	const char *hex = top_field(call->result, 0, "start");
	const char *total = top_field(call->result, 0, "total");
	unsigned char bytes[TOP_PAYLOAD_BYTES];
	size_t		length = 0;

	for (; hex != NULL && length < sizeof(bytes) && strnlen(hex, 2) == 2; hex += 2)
		bytes[length++] = (unsigned char) strtoul((char[]) {hex[0], hex[1], '\0'}, NULL, 16);
	if (call->error[0] != '\0')
		snprintf(action->payload, sizeof(action->payload), "It could not be read: %s", call->error);
	else if (PQntuples(call->result) == 0)
		strcpy(action->payload, "It could not be read, because the event has changed since the last refresh.");
	else
		top_payload(bytes, length, total == NULL ? 0 : strtod(total, NULL), action->payload, sizeof(action->payload));
	top_action_end(action);
}

static void
take_facts(TopAction *action, TopCall *call)
{
	bool		is_sequel = action->verb == VERB_RETRY_BEHIND;

	PQclear(action->facts);
	action->facts = call->result;
	call->result = NULL;
	if (call->error[0] == '\0' && PQntuples(action->facts) > 0)
	{
		if (is_sequel)
		{
			hold(action, EVENT_ID, action->facts, 0, "event_id");
			hold(action, EVENT_NUMBER, action->facts, 0, "id");
			hold(action, EVENT_TYPE, action->facts, 0, "event_type");
		}
		if (action->verb == VERB_PARK && top_fact_is(action, "state", "parked"))
			give_up(action, "This message is parked already.");
		else
			go_to_step(action, STEP_ASKING);
		return;
	}
	/* The answer of the discard stays on the screen. */
	if (!is_sequel)
		top_answer_make(action, call);
	top_action_end(action);
}

static void
take_outcome(TopAction *action, const TopCall *call)
{
	top_answer_make(action, call);
	if (action->verb == VERB_DISCARD && call->is_committed)
	{
		action->verb = VERB_RETRY_BEHIND;
		go_to_step(action, STEP_LOOKING);
	}
	else
		top_action_end(action);
}

/* The answer is what stays on the screen if the user stops waiting. */
static void
take_request(TopAction *action, const TopCall *call)
{
	hold(action, EVENT_REQUEST, call->result, 0, PQfname(call->result, 0));
	snprintf(action->answer, sizeof(action->answer), "Requested as %s. For the outcome, see outbox.requests.",
			 action->event[EVENT_REQUEST]);
	action->has_succeeded = action->is_late = false;
	go_to_step(action, STEP_FOLLOWING);
}

/* A finished request gets the answer that the call has with the extension. */
static void
take_progress(TopAction *action, const TopCall *call)
{
	const char *state = top_field(call->result, 0, "state");
	const char *error = top_field(call->result, 0, "last_error");
	TopCall		outcome = {.result = call->result, .is_committed = top_has_effect(call->result)};

	if (state == NULL)
	{
		snprintf(action->answer, sizeof(action->answer), "The outcome of request %s is not known: %s",
				 action->event[EVENT_REQUEST], call->error[0] != '\0' ? call->error : "the source no longer has it.");
		top_action_end(action);
	}
	else if (strcmp(state, "waiting") == 0)
	{
		action->is_late = top_is_true(call->result, 0, "is_late");
		go_to_step(action, STEP_FOLLOWING);
	}
	else
	{
		top_clean(error == NULL ? "" : error, outcome.error, sizeof(outcome.error));
		take_outcome(action, &outcome);
	}
}

static void
send_step(TopAction *action, TopLink *link)
{
	bool		writes = action->step == STEP_ACTING;
	const char *query = writes ? top_act_query(action) : top_look_query(action);

	top_link_call(link, is_of_relay(action) ? strdup(query) : top_with_messages(&link->server, query),
				  action->event, writes);
	action->is_sent = true;
}

static void
take_call(TopAction *action, TopCall *call, const TopServer *server)
{
	if (action->verb == VERB_SHOW_PAYLOAD)
		take_payload(action, call);
	else if (action->step == STEP_LOOKING)
		take_facts(action, call);
	else if (action->step == STEP_FOLLOWING)
		take_progress(action, call);
	else if (server->is_source && is_of_relay(action) && call->is_committed)
		take_request(action, call);
	else
		take_outcome(action, call);
}

static bool
needs_server(const TopAction *action)
{
	return action->step != STEP_NONE && action->step != STEP_ASKING && action->due_us <= cli_now_us();
}

/* Does what can be done now. Returns whether the rows on the screen may have become old by that. */
bool
top_action_work(TopAction *action, TopLink *link)
{
	bool		was_open = top_action_is_open(action);
	TopStep		first_step = action->step;

	/* It runs again for the step that an answer leads to, and for a call that fails at once. */
	while (needs_server(action))
	{
		if (action->is_sent && link->call.is_over)
			take_call(action, &link->call, &link->server);
		else if (!action->is_sent && link->state == LINK_IDLE)
			send_step(action, link);
		else if (!action->is_sent && (link->state == LINK_DOWN || link->state == LINK_CONNECTING))
		{
			/* A confirmation is not kept until the server is back, which can take hours. */
			take_call(action, &(TopCall) {.error = "there is no connection to the server."}, &link->server);
		}
		else
			break;
	}
	return was_open && action->step != first_step && action->step != STEP_ASKING;
}

/* Forgets the event, but not the answer. A call that is still under way is left to the link. */
void
top_action_end(TopAction *action)
{
	for (int i = 0; i < TOP_PARAMETERS; i++)
	{
		free(action->event[i]);
		action->event[i] = NULL;
	}
	PQclear(action->facts);
	action->facts = NULL;
	go_to_step(action, STEP_NONE);
}
