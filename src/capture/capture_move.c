/*
 * capture_move.c
 *	  An UPDATE that moves a row to another partition, as one update.
 *
 * To row triggers it looks like a DELETE in one partition and an INSERT in
 * another, and UPDATE triggers don't fire. But the old tuple is marked as moved,
 * and the two events are queued one after the other. So a captured partitioned
 * table has one trigger more, for INSERT and DELETE without a condition, whose
 * name lets it fire before the others of its capture:
 *
 *	DELETE, moved	keeps the old row; the capture's DELETE trigger then passes it over
 *	INSERT			with a row kept: this is where it went; the capture's update is
 *					made of both, and its INSERT trigger passes it over
 *
 * A row kept whose INSERT doesn't come was deleted: a BEFORE trigger of the
 * other partition has refused it, or the capture does not cover that partition. That shows when the next
 * trigger of a capture fires, or at the end of the transaction.
 *
 * The condition of the update, and of such a delete, is the WHEN of the trigger on the
 * partitioned table, evaluated here because that trigger doesn't fire.
 */
#include "capture/capture.h"

#include "access/htup_details.h"
#include "access/xact.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"

/* A row that left its partition. */
typedef struct Move
{
	const OutboxRule *rule;
	int			depth;			/* of triggers, where it was seen */
	SubTransactionId subid;
	OutboxRowData old;
	bool		is_own;			/* this transaction has stored it, so that event may be yet to come */
	SubTransactionId ended_in;	/* a later subtransaction that has reported it, and may roll back; else 0 */
} Move;

/* Of the current transaction, in its memory; the newest last. */
static List *moves = NIL;
static List *ended = NIL;		/* those that a rollback would make pending again */

/* The row whose INSERT was the end of a move, until the capture's INSERT trigger has seen it. Its id is 0 otherwise. */
static OutboxPlace arrived;

/* -------------------------------------------------------------------- moves */

static void
append(List **list, Move *move)
{
	MemoryContext caller = MemoryContextSwitchTo(TopTransactionContext);

	*list = lappend(*list, move);
	MemoryContextSwitchTo(caller);
}

static void
free_move(Move *move)
{
	heap_freetuple(move->old.tuple);
	pfree(move->old.values);
	pfree(move);
}

/* Reports a move as an update, or as a delete if the new row is NULL. The rule is that of the last row's partition. */
static void
end_move(const OutboxRule *rule, Move *move, const OutboxRowData *new)
{
	OutboxOperation operation = new == NULL ? OUTBOX_OP_DELETE : OUTBOX_OP_UPDATE;

	if (move->is_own)
		outbox_capture_link(rule, &move->old, new);
	if (outbox_condition_holds(rule, operation, true, &move->old, new))
		outbox_capture_change(rule, operation, &move->old, new);
	if (move->ended_in == InvalidSubTransactionId)
		free_move(move);
}

/*
 * Takes the oldest move off the list that is of this capture and at that depth. With "or_ended", so is one that is deeper,
 * or that has left its captured table for the rule's. The rule may be NULL.
 */
static Move *
take(const OutboxRule *rule, int depth, bool or_ended)
{
	for (int i = 0; i < list_length(moves); i++)
	{
		Move	   *move = list_nth(moves, i);
		bool		is_here = rule != NULL && move->depth == depth;

		if ((is_here && move->rule->id == rule->id && move->rule->root == rule->root) ||
			(or_ended && (move->depth > depth || (is_here && !outbox_capture_covers(move->rule, rule->relid)))))
		{
			moves = list_delete_nth_cell(moves, i);
			move->ended_in = move->subid < GetCurrentSubTransactionId() ? GetCurrentSubTransactionId() : InvalidSubTransactionId;
			if (move->ended_in != InvalidSubTransactionId)
				append(&ended, move);
			return move;
		}
	}
	return NULL;
}

/* Ends as deletes what can't find its INSERT any more when a trigger of this capture fires at that depth. */
static void
flush(const OutboxRule *rule, int depth)
{
	Move	   *move;

	while ((move = take(rule, depth, true)) != NULL)
		end_move(move->rule, move, NULL);
}

/* Before the transaction commits or is prepared. */
void
outbox_capture_flush_moves(void)
{
	if (moves == NIL)
		return;
	PushActiveSnapshot(GetTransactionSnapshot());
	flush(NULL, -1);
	PopActiveSnapshot();
}

/* Forgets the moves of a subtransaction and of those that began later, which are parts of it. Those it has ended are open again. */
void
outbox_capture_forget_moves(SubTransactionId first)
{
	ListCell   *cell;

	arrived.id = 0;
	for (; ended != NIL && ((Move *) llast(ended))->ended_in >= first; ended = list_delete_last(ended))
		append(&moves, llast(ended));
	foreach(cell, moves)
	{
		if (((Move *) lfirst(cell))->subid < first)
			continue;
		free_move(lfirst(cell));
		moves = foreach_delete_current(moves, cell);
	}
}

static void
keep(const OutboxRule *rule, const TriggerData *trigger, int depth)
{
	MemoryContext caller;
	OutboxRowData row;
	Move	   *move;

	outbox_capture_read(rule, trigger->tg_relation, trigger->tg_trigtuple, true, &row);
	caller = MemoryContextSwitchTo(TopTransactionContext);
	move = palloc(sizeof(Move));
	*move = (Move) {rule, depth, GetCurrentSubTransactionId(), row, TransactionIdIsCurrentTransactionId(HeapTupleHeaderGetRawXmin(trigger->tg_trigtuple->t_data))};
	outbox_rule_read_row(rule, NULL, heap_form_tuple(rule->desc, row.values, row.nulls), &move->old);
	moves = lappend(moves, move);
	MemoryContextSwitchTo(caller);
}

static bool
is_marked(const TriggerData *trigger)
{
	return HeapTupleHeaderIndicatesMovedPartitions(trigger->tg_trigtuple->t_data);
}

/*
 * If a moving row is refused or leaves the captured partition, the next INSERT is that of another row. Within one command,
 * PostgreSQL does not tell which it is. If in doubt, a deletion and an insert are right for both.
 */
static bool
is_another_row(const OutboxRule *rule, Relation table, const OutboxRowData *old, const OutboxRowData *new)
{
	const OutboxCapture *capture = rule->detail;

	if (old->relid == new->relid || (capture->identity.columns != NULL && old->command != new->command))
		return true;
	return (table->trigdesc->trig_insert_before_row || capture->identity.top != rule->root) && outbox_value_same(rule->desc, rule->key.columns, old, new) &&
		(capture->event_types[OUTBOX_OP_INSERT] != NULL || capture->event_types[OUTBOX_OP_DELETE] != NULL) &&
		!outbox_value_same(rule->desc, capture->identity.unenforced, old, new);
}

static void
arrive(const OutboxRule *rule, const TriggerData *trigger, Move *move)
{
	OutboxRowData new;

	outbox_capture_read(rule, trigger->tg_relation, trigger->tg_trigtuple, false, &new);
	if (rule->desc->natts != move->rule->desc->natts || is_another_row(rule, trigger->tg_relation, &move->old, &new))
	{
		end_move(move->rule, move, NULL);
		return;
	}
	end_move(rule, move, &new);
	/* This comes last, because the owner's code resets it if it catches an error or writes a captured table. */
	arrived = (OutboxPlace) {rule->id, new.relid, new.address};
}

/*
 * Whether a capture's INSERT or DELETE trigger sees one half of a move, which
 * is none of its business.
 */
bool
outbox_capture_is_move(const OutboxRule *rule, const TriggerData *trigger)
{
	if (rule->relid == rule->root || TRIGGER_FIRED_BY_UPDATE(trigger->tg_event))
	{
		if (moves != NIL)
			flush(rule, outbox_capture_trigger_depth());
		return false;
	}
	if (TRIGGER_FIRED_BY_DELETE(trigger->tg_event))
		return is_marked(trigger);
	return arrived.id == rule->id && arrived.relid == rule->relid &&
		ItemPointerEquals(&arrived.address, &trigger->tg_trigtuple->t_self);
}

/* Keeps the first half of a move, or ends it with the second. The caller has called outbox_guard_start(). */
void
outbox_capture_follow_move(const TriggerData *trigger)
{
	const OutboxRule *rule;
	Move	   *move;

	arrived.id = 0;
	/* Most rows are neither: nothing is looked up for them. */
	if (moves == NIL && (TRIGGER_FIRED_BY_INSERT(trigger->tg_event) || !is_marked(trigger)))
		return;
	rule = outbox_capture_rule(trigger);
	move = TRIGGER_FIRED_BY_INSERT(trigger->tg_event) ? take(rule, outbox_capture_trigger_depth(), false) : NULL;
	flush(rule, outbox_capture_trigger_depth());
	if (move != NULL)
		arrive(rule, trigger, move);
	else if (TRIGGER_FIRED_BY_DELETE(trigger->tg_event) && is_marked(trigger))
		keep(rule, trigger, outbox_capture_trigger_depth());
}
