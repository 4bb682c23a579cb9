/*
 * top_question.c
 *	  The words of an action: the question, which names the event and what
 *	  follows for its aggregate, and the answer.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tools/top/top.h"

/* What the look has found; empty for null. */
const char *
top_fact(const TopAction *action, const char *name)
{
	const char *value = top_field(action->facts, 0, name);

	return value == NULL ? "" : value;
}

bool
top_fact_is(const TopAction *action, const char *name, const char *value)
{
	return strcmp(top_fact(action, name), value) == 0;
}

static long
count_of(const TopAction *action, const char *name)
{
	return strtol(top_fact(action, name), NULL, 10);
}

/* Whether the queue has parked more than this retry would take. */
bool
top_offers_all(const TopAction *action)
{
	long		taken = top_fact_is(action, "state", "parked") ? 1 + count_of(action, "behind") : 0;

	return action->verb == VERB_RETRY && count_of(action, "in_queue") > taken;
}

static TopText
counted(long count, const char *noun)
{
	TopText		out;

	snprintf(out.text, sizeof(out.text), "%ld %s%s", count, noun, count == 1 ? "" : "s");
	return out;
}

static TopText
cleaned(const char *text)
{
	TopText		out = {""};

	top_clean(text == NULL ? "-" : text, out.text, sizeof(out.text));
	return out;
}

/* ----------------------------------------------------------------- questions */

static const char *
effect_of_retry(const TopAction *action)
{
	if (top_fact_is(action, "poison_policy", "skip"))
		return "It is handled after the later messages of its aggregate, which have gone on.";
	if (top_fact_is(action, "state", "parked"))
		return "It is due at once, and those behind it follow in order. If it fails again, they may be parked again.";
	return "It is due at once, and the later messages of its aggregate follow in order.";
}

static const char *
effect_of_discard(const TopAction *action)
{
	bool		holds_none = !top_fact_is(action, "state", "parked") || top_fact_is(action, "behind", "0");

	if (holds_none || top_fact_is(action, "poison_policy", "skip"))
		return "It is removed for good, and never handled. Its aggregate goes on without it.";
	if (top_fact_is(action, "behind", ""))
		return "It is removed for good, and never handled. Any messages behind it stay parked until you retry them.";
	return "It is removed for good, and never handled. The later messages of its aggregate stay parked, "
		   "and you are asked next whether to retry them.";
}

static const char *
effect_of_redrive(const TopAction *action)
{
	if (top_fact_is(action, "state", "skipped"))
		return "It is sent again, and arrives after the later events of its aggregate, which have gone on.";
	if (top_fact_is(action, "state", "parked"))
		return "All parked dead letters of its aggregate are sent again, in order.";
	return "It is sent again, and the later events of its aggregate follow in order.";
}

static const char *
effect_of_discarding_dead(const TopAction *action)
{
	if (top_fact_is(action, "state", "skipped"))
		return "It is given up for good. The later events of its aggregate have gone on without it.";
	if (top_fact_is(action, "state", "parked") && count_of(action, "behind") > 0)
		return "It is given up for good. The other dead letters of its aggregate stay until you redrive them.";
	return "It is given up for good, and the later events of its aggregate go on without it.";
}

static const char *
effect_of(const TopAction *action)
{
	switch (action->verb)
	{
		case VERB_RETRY_BEHIND:
			return "They are handled in order, beginning with this event. Otherwise they stay parked.";
		case VERB_RETRY_ALL:
			return "Each aggregate's messages are due in order. This includes those that are parked until you confirm.";
		case VERB_PARK:
			return "It and the later messages of its aggregate are not handled until you retry or discard it.";
		case VERB_DISCARD:
			return effect_of_discard(action);
		case VERB_REDRIVE:
			return effect_of_redrive(action);
		case VERB_DISCARD_DEAD:
			return effect_of_discarding_dead(action);
		case VERB_PAUSE:
			return "No event is published until you end the pause. Enqueueing goes on, so the backlog grows.";
		case VERB_RESUME:
			return "Its events are published again, unless another pause covers them.";
		default:
			return effect_of_retry(action);
	}
}

static void
add_headline(TopFrame *frame, const TopAction *action)
{
	static const char *const headlines[] = {
		[VERB_RETRY] = "Retry this message now?",
		[VERB_PARK] = "Park this message?",
		[VERB_DISCARD] = "Discard this message?",
		[VERB_REDRIVE] = "Redrive this dead letter?",
		[VERB_DISCARD_DEAD] = "Discard this dead letter?",
		[VERB_PAUSE] = "Pause all publishing?",
		[VERB_RESUME] = "End this pause?",
	};

	if (action->verb == VERB_RETRY_ALL)
		top_frame_add(frame, TOP_WARN "Retry all %s?", counted(count_of(action, "in_queue"), "parked message").text);
	else if (action->verb == VERB_RETRY_BEHIND)
		top_frame_add(frame, TOP_WARN "Retry the %s behind it?", counted(count_of(action, "behind") + 1, "message").text);
	else
		top_frame_add(frame, TOP_WARN "%s", headlines[action->verb]);
}

/* Each value gets one line, so that a long one cannot push the rest off the screen. */
static void
add_event(TopFrame *frame, const TopAction *action)
{
	char	   *const *event = action->event;
	long		behind = count_of(action, "behind");

	if (action->verb != VERB_RETRY_ALL)
	{
		top_frame_add(frame, TOP_DIM "event      " TOP_PLAIN "%s  %s", cleaned(event[EVENT_ID]).text,
					  cleaned(event[EVENT_TYPE]).text);
		top_frame_add(frame, TOP_DIM "aggregate  " TOP_PLAIN "%s",
					  top_aggregate(event[EVENT_AGGREGATE_TYPE], event[EVENT_AGGREGATE_ID]).text);
	}
	if (event[EVENT_DURABLE] != NULL)
		top_frame_add(frame, TOP_DIM "consumer   " TOP_PLAIN "%s/%s", cleaned(event[EVENT_STREAM]).text,
					  cleaned(event[EVENT_DURABLE]).text);
	if (action->verb == VERB_RETRY_ALL || action->verb == VERB_RETRY_BEHIND)
		return;
	top_frame_add(frame, TOP_DIM "state      " TOP_PLAIN "%s, after %s", cleaned(top_fact(action, "state")).text,
				  counted(count_of(action, "attempts"), "attempt").text);
	if (behind > 0 && event[EVENT_DURABLE] != NULL)
		top_frame_add(frame, TOP_DIM "behind it  " TOP_PLAIN "%s", counted(behind, "parked message").text);
	else if (behind > 0 && top_fact_is(action, "state", "parked"))
		top_frame_add(frame, TOP_DIM "with it    " TOP_PLAIN "%s", counted(behind, "parked dead letter").text);
}

static void
add_pause(TopFrame *frame, const TopAction *action)
{
	const char *type = action->event[EVENT_AGGREGATE_TYPE];
	const char *subject = action->event[EVENT_SUBJECT];

	top_frame_add(frame, TOP_DIM "type       " TOP_PLAIN "%s", type == NULL ? "(all)" : cleaned(type).text);
	top_frame_add(frame, TOP_DIM "subject    " TOP_PLAIN "%s", subject == NULL ? "(all)" : cleaned(subject).text);
	top_frame_add(frame, TOP_DIM "reason     " TOP_PLAIN "%s", cleaned(top_fact(action, "reason")).text);
}

void
top_question_make(TopFrame *frame, const TopAction *action)
{
	if (action->verb == VERB_RETRY_BEHIND)
		top_frame_paragraph(frame, TOP_GOOD, action->answer);
	if (action->step == STEP_LOOKING)
	{
		top_frame_add(frame, TOP_DIM "...");
		return;
	}
	top_frame_add(frame, "%s", "");
	add_headline(frame, action);
	if (action->verb == VERB_RESUME)
		add_pause(frame, action);
	else if (action->verb != VERB_PAUSE)
		add_event(frame, action);
	top_frame_add(frame, "%s", "");
	top_frame_paragraph(frame, TOP_PLAIN, action->step == STEP_FOLLOWING ? action->answer : effect_of(action));
	if (action->step == STEP_FOLLOWING && action->is_late)
		top_frame_paragraph(frame, TOP_WARN,
							"No sidecar has carried it out yet. Check that one runs. The request stays until then.");
}

/* ------------------------------------------------------------------- answers */

/*
 * The functions only make an event due. Whether it then succeeds is not known here.
 * No view shows a discard that waits for the relay, and that wins over a later redrive.
 */
static void
say_success(TopAction *action, long count)
{
	char	   *out = action->answer;
	size_t		size = sizeof(action->answer);
	TopText		id = cleaned(action->event[EVENT_ID]);

	if (action->verb == VERB_PARK)
		snprintf(out, size, "Parked event %s.", id.text);
	else if (action->verb == VERB_DISCARD || action->verb == VERB_DISCARD_DEAD)
		snprintf(out, size, "Discarded event %s.", id.text);
	else if (action->verb == VERB_REDRIVE)
		snprintf(out, size, "Asked to redrive event %s: %s will be sent again, unless somebody has just discarded it.",
				 id.text, counted(count, "event").text);
	else if (action->verb == VERB_PAUSE)
		snprintf(out, size, "Paused all publishing.");
	else if (action->verb == VERB_RESUME)
		snprintf(out, size, "Ended the pause.");
	else if (action->verb == VERB_RETRY_ALL)
		snprintf(out, size, "%s will be tried again.", counted(count, "message").text);
	else
		snprintf(out, size, "%s will be tried, from event %s on.", counted(count, "message").text, id.text);
}

/* Why a call that was not refused has changed nothing. */
static const char *
reason_for_nothing(const TopAction *action, const TopCall *call)
{
	bool		is_of_failing = top_fact_is(action, "state", "failing") || top_fact_is(action, "state", "waiting");

	if (action->verb == VERB_RETRY_ALL)
		return "no parked message is left to retry.";
	if (action->verb == VERB_PAUSE)
		return "all publishing is paused already.";
	if (action->verb == VERB_RESUME)
		return "this pause has ended meanwhile.";
	if (is_of_failing && PQntuples(call->result) > 0)
		return "a handler or another session has this message right now. Try again.";
	return "this event has been handled, retried, parked or discarded meanwhile.";
}

/* Puts the outcome of a call into action->answer. */
void
top_answer_make(TopAction *action, const TopCall *call)
{
	action->has_succeeded = call->is_committed;
	if (call->is_committed)
		say_success(action, strtol(PQgetvalue(call->result, 0, 0), NULL, 10));
	else if (call->is_in_doubt)
		snprintf(action->answer, sizeof(action->answer),
				 "It is not known whether this took effect, so check the list: %s", call->error);
	else
		snprintf(action->answer, sizeof(action->answer), "Nothing was changed: %s",
				 call->error[0] != '\0' ? call->error : reason_for_nothing(action, call));
}
