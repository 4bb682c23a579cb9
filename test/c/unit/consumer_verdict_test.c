/*
 * consumer_verdict_test.c
 *	  src/consume/consumer_verdict.c alone: a table of what follows each kind of failed try.
 */
#include <limits.h>
#include <string.h>

#include "consume/consumer_verdict.h"
#include "unit.h"

#define MS INT64_C(1000)

/*
 * The base delay is 100 ms, and the longest 30 s. "goes" has a letter for each place that the message comes from:
 * (m)emory, (t)able or (p)arked. It has such a group for each situation: usual, holding all later messages, without
 * room in the table, and both. The second text is for the policy block. A capital says that it may move.
 */
static const struct
{
	ConsumerCause cause;
	int attempts;
	int max_attempts;
	int delay_ms;
	int deaths;
	const char *goes[2];
	int attempts_then;
	int delay_then_ms;
} cases[] = {
	{CAUSE_MESSAGE, 0, 10, 0, 0, {"mtp mtp mtp mtp", "mtp mtp mtp mtp"}, 1, 100},
	{CAUSE_MESSAGE, 1, 10, 100, 2, {"mtp mtp mtp mtp", "mtp mtp mtp mtp"}, 2, 200},
	{CAUSE_MESSAGE, 2, 10, 200, 0, {"Mtp mtp Mtp mtp", "Mtp mtp Mtp mtp"}, 3, 400},
	{CAUSE_MESSAGE, 8, 10, 0, 0, {"Mtp mtp Mtp mtp", "Mtp mtp Mtp mtp"}, 9, 25600},
	{CAUSE_MESSAGE, 9, 10, 0, 0, {"ppp ppp ppp ppp", "ttp ttp Mtp mtp"}, 10, 30000},
	{CAUSE_MESSAGE, 0, 1, 0, 0, {"ppp ppp ppp ppp", "ttp ttp mtp mtp"}, 1, 100},
	{CAUSE_MESSAGE, INT_MAX, 10, 0, 0, {"ppp ppp ppp ppp", "ttp ttp Mtp mtp"}, INT_MAX - 1, 30000},
	{CAUSE_UNKNOWN, 0, 1, 0, 0, {"mtp mtp mtp mtp", "mtp mtp mtp mtp"}, 0, 0},
	{CAUSE_UNKNOWN, 12, 10, 400, 3, {"mtp mtp mtp mtp", "mtp mtp mtp mtp"}, 12, 0},
	{CAUSE_CONFLICT, 0, 1, 0, 0, {"mtt mtt mtt mtt", "mtt mtt mtt mtt"}, 0, 100},
	{CAUSE_CONFLICT, 0, 1, 100, 0, {"mtt mtt mtt mtt", "mtt mtt mtt mtt"}, 0, 200},
	{CAUSE_CONFLICT, 0, 1, 200, 0, {"Mtt mtt Mtt mtt", "Mtt mtt Mtt mtt"}, 0, 400},
	{CAUSE_CONFLICT, 12, 10, 30000, 2, {"Mtt mtt Mtt mtt", "Mtt mtt Mtt mtt"}, 12, 30000},
	{CAUSE_SUBSCRIPTION, 0, 1, 0, 0, {"mtt mtt mtt mtt", "mtt mtt mtt mtt"}, 0, 100},
	{CAUSE_SUBSCRIPTION, 12, 10, 20000, 2, {"mtt mtt mtt mtt", "mtt mtt mtt mtt"}, 12, 30000},
	{CAUSE_DEATH, 0, 1, 0, 1, {"ttt ttt ttt ttt", "ttt ttt ttt ttt"}, 0, 0},
	{CAUSE_DEATH, 12, 10, 400, 2, {"ttt ttt ttt ttt", "ttt ttt ttt ttt"}, 12, 0},
	{CAUSE_DEATH, 1, 100, 0, 3, {"ppp ppp ppp ppp", "ppp ppp ppp ppp"}, 4, 0},
};

static void
check_case(size_t n, bool blocks)
{
	char goes[] = "... ... ... ...";
	bool is_counted_right = true;

	for (int situation = 0; situation < 4; situation++)
	{
		for (ConsumerPlace from = PLACE_MEMORY; from <= PLACE_PARKED; from++)
		{
			ConsumerPolicy policy = {cases[n].max_attempts, blocks, situation < 2, 100 * MS, 30000 * MS};
			ConsumerHistory history = {from, cases[n].attempts, cases[n].delay_ms * MS, cases[n].deaths, situation % 2};
			ConsumerVerdict verdict = consumer_verdict(cases[n].cause, &history, &policy);

			goes[4 * situation + from] = (verdict.may_move ? "MTP" : "mtp")[verdict.place];
			is_counted_right &= verdict.attempts == cases[n].attempts_then &&
				(verdict.place == PLACE_PARKED || verdict.delay == cases[n].delay_then_ms * MS);
		}
	}
	ok(strcmp(goes, cases[n].goes[blocks]) == 0 && is_counted_right, "case %zu, block %d: %s", n, blocks, goes);
}

static bool
may_move_at_once(int base_ms, int max_ms)
{
	ConsumerPolicy policy = {10, false, true, base_ms * MS, max_ms * MS};

	return consumer_verdict(CAUSE_CONFLICT, &(ConsumerHistory) {0}, &policy).may_move;
}

int
main(void)
{
	for (size_t n = 0; n < sizeof(cases) / sizeof(cases[0]); n++)
	{
		check_case(n, false);
		check_case(n, true);
	}
	ok(may_move_at_once(1000, 30000), "a long first delay may be spent in the table");
	ok(may_move_at_once(100, 10), "and so may one that cannot grow");
	return unit_done();
}
