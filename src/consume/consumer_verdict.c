/*
 * consumer_verdict.c
 *	  Decides what follows a failed try of a message.
 */
#include "consume/consumer_verdict.h"

#include <limits.h>

/* This holds under every policy, because each death may restart the server. */
#define MAX_DEATHS 3

/* A message that may soon succeed stays in memory, because its successors are handled faster there. */
#define SHORT_DELAY_US 250000

static int64_t
least(int64_t one, int64_t other)
{
	return one < other ? one : other;
}

ConsumerVerdict
consumer_verdict(ConsumerCause cause, const ConsumerHistory *history, const ConsumerPolicy *policy)
{
	bool counts = cause == CAUSE_MESSAGE;
	bool is_deadly = cause == CAUSE_DEATH && history->deaths >= MAX_DEATHS;
	int attempts = (int) least((int64_t) history->attempts + (is_deadly ? MAX_DEATHS : counts), INT_MAX - 1);
	bool is_spent = counts && attempts >= policy->max_attempts;
	int64_t doubled = counts ? policy->base_delay << least(history->attempts, 20) : 2 * history->delay;
	int64_t delay = least(doubled > policy->base_delay ? doubled : policy->base_delay, policy->max_delay);
	bool is_long = delay > SHORT_DELAY_US || delay >= least(4 * policy->base_delay, policy->max_delay);
	/* Moving is of no use if all later messages would follow. */
	bool may_move = is_long && cause != CAUSE_SUBSCRIPTION && !history->holds_all;

	if (cause == CAUSE_UNKNOWN)
		return (ConsumerVerdict) {history->place, attempts, 0, false};
	if (is_deadly || (is_spent && !policy->blocks) || (counts && history->place == PLACE_PARKED))
		return (ConsumerVerdict) {PLACE_PARKED, attempts, 0, false};
	if (cause == CAUSE_DEATH || history->place != PLACE_MEMORY || (is_spent && policy->has_room))
		return (ConsumerVerdict) {PLACE_TABLE, attempts, cause == CAUSE_DEATH ? 0 : delay, false};
	return (ConsumerVerdict) {PLACE_MEMORY, attempts, delay, may_move};
}
