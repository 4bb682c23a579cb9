/*
 * check_turns.c
 *	  The promises of docs/producing.md: what waits stops nothing that is due, and heads go in the order of priority.
 *
 * They are checked in the runs with a crowd, whose only faults are restarts and refused events.
 */
#include "check.h"
#include "pg_process.h"

/* A relay needs this long at most to find a due head, including its start. */
#define PATIENCE (3 * SECOND)

/* Heads whose ranks are closer than this may go in any order. */
#define SAME_RANK (20 * MS)

static int64_t moved_at[SIM_STREAMS];

/* A restart begins the patience anew. */
void
sim_check_restart(void)
{
	for (int i = 0; i < SIM_STREAMS; i++)
		moved_at[i] = sim_now;
}

static int
stream_of(const Row *row)
{
	return row->type == 0 || plan.routed == 0 ? 0 : 1 + (int) ((row->hash >> 8) % plan.routed);
}

static int64_t
later(int64_t a, int64_t b)
{
	return a > b ? a : b;
}

/* Since when, by the wall clock, an event that was never sent has been a due head; SIM_NEVER if it is none. */
static int64_t
due_since(const Row *row)
{
	int64_t since = later(row->committed, row->not_before);
	Row **rows;
	int count;

	if (row->sent || row->xact->state != XACT_COMMITTED || row->xact->locked || ((plan.pause || plan.mute) && row->type == 1))
		return SIM_NEVER;
	(void) sim_log_search_aggregate(row->hash, 0, &rows, &count);
	for (int i = 0; plan.preserve_order && rows[i] != row; i++)
	{
		if (rows[i]->settled == NULL || rows[i]->settled->state != XACT_COMMITTED)
			return SIM_NEVER;
		since = later(since, rows[i]->not_before);
	}
	return since > sim_now + sim_wall_offset ? SIM_NEVER : since;
}

/* The row is sent. The events behind the first one of a batch have no rank of their own. */
void
sim_check_turn(Row *sent, bool is_first)
{
	int64_t rank = sent->created - sent->priority * SECOND;
	bool is_new = !sent->sent;

	sent->sent = true;
	if (is_new && !(plan.mute && sent->type == 1))
		moved_at[stream_of(sent)] = sim_now;
	for (int i = 0; plan.crowd && sim_faults && is_new && is_first && i < sim_log_count(); i++)
	{
		Row *row = sim_log_at(i);
		int64_t since = stream_of(row) == stream_of(sent) ? due_since(row) : SIM_NEVER;

		if (since == SIM_NEVER || since - row->priority * SECOND + SAME_RANK >= rank ||
			!sim_pg_is_owner(sim_self, UINT64_C(1) << (row->hash & 63)))
			continue;
		row->overtaken = row->overtaken_in == sim_self->loaded_csn ? row->overtaken + 1 : 1;
		row->overtaken_in = sim_self->loaded_csn;
		if (row->overtaken > 2 * plan.max_in_flight)
			sim_fail("position %lld is overtaken by more than two windows of events that rank below it, now by %lld",
					 (long long) row->position, (long long) sent->position);
	}
}

/* Looks ten times a second. A stream that gets other events is bounded by the rule above. */
void
sim_check_due(void *arg, int64_t number)
{
	if (!sim_faults)
		return;
	for (int i = 0; i < sim_log_count(); i++)
	{
		Row *row = sim_log_at(i);

		if (due_since(row) == SIM_NEVER)
			row->due_at = 0;
		else if (row->due_at == 0)
			row->due_at = sim_now;
		else if (sim_now > later(row->due_at, moved_at[stream_of(row)]) + PATIENCE)
			sim_fail("position %lld is due, but nothing new is sent", (long long) row->position);
	}
	sim_at(sim_now + SECOND / 10, sim_check_due, arg, number);
}
