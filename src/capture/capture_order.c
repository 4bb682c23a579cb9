/*
 * capture_order.c
 *	  Makes sure that a row's last event in a whole copy tells the row as it is.
 *
 * AFTER triggers don't always fire in the order of the changes. Those of a nested
 * statement fire before those of the outer one, and without an immediate unique
 * index, a row can take a key before another gives it up. So if a change may have
 * been overtaken, its event is followed by a correction with the row's present state.
 *
 * A row that has changed again is not reason enough: a foreign key's action queues
 * its events behind ours, and they will set it right. What counts is whether a
 * later command has had its event already.
 */
#include "capture/capture.h"

#include "access/htup_details.h"
#include "access/tableam.h"
#include "access/xact.h"

#include "runtime/shmem.h"

/* The latest commands whose changes have had events in a transaction; -1 if there is none. */
typedef struct Reported
{
	FullTransactionId transaction;
	int64		any;
	int64		removed;		/* of the deletes */
	int64		stored;			/* of the inserts and updates */
	int64		stored_at;		/* the position of that command's first such event */
	bool		joined;			/* a row has come into the aggregate */
} Reported;

/* Aggregates share these entries, and a rollback to a savepoint leaves them. Both can cause needless lookups. */
static Reported reported[1024];

/* Reads a row that a trigger is given, with its place and the command that has stored or removed it. */
void
outbox_capture_read(const OutboxRule *rule, Relation table, HeapTuple tuple, bool removed, OutboxRowData *row)
{
	CommandId	command = table->rd_tableam == GetHeapamTableAmRoutine() ? outbox_capture_command(tuple->t_data, removed) : InvalidCommandId;

	outbox_rule_read_row(rule, table, tuple, row);
	row->address = tuple->t_self;
	/* A row of COPY FREEZE does not tell its command. */
	row->command = command == InvalidCommandId ? FirstCommandId : command;
	row->relid = rule->relid;
	row->has_moved = removed && HeapTupleHeaderIndicatesMovedPartitions(tuple->t_data);
}

/* Notes a change, and returns what was noted before it. */
static Reported
note(Oid table, const OutboxNewEvent *event, CommandId command, OutboxOperation operation)
{
	Reported   *entry = &reported[(event->agg_hash + table) % lengthof(reported)];
	Reported	before = {.transaction = GetTopFullTransactionId(), .any = -1, .removed = -1, .stored = -1};

	if (FullTransactionIdEquals(entry->transaction, before.transaction))
		before = *entry;
	entry->transaction = before.transaction;
	entry->any = Max(before.any, command);
	entry->removed = operation == OUTBOX_OP_DELETE ? Max(before.removed, command) : before.removed;
	entry->stored = operation == OUTBOX_OP_DELETE ? before.stored : Max(before.stored, command);
	entry->stored_at = entry->stored > before.stored ? event->position : before.stored_at;
	entry->joined = before.joined || operation == OUTBOX_OP_INSERT;
	return before;
}

/* Whether an update that meets the condition makes an event. */
static bool
is_event(const OutboxRule *rule, const OutboxRowData *old, const OutboxRowData *new)
{
	const Bitmapset *watched = ((const OutboxCapture *) rule->detail)->watched;

	return watched == NULL || !outbox_value_same(rule->desc, watched, old, new);
}

/* A correction of an update has the present row as the old one too, so that no consumer counts a change again. */
static void
correct(const OutboxRule *rule, OutboxOperation operation, const OutboxRowData *row)
{
	ListCell   *cell;

	foreach(cell, outbox_capture_copy(rule, row->relid, operation))
	{
		const OutboxRule *sender = lfirst(cell);
		TupleConversionMap *map = sender->root == rule->root ? NULL : convert_tuples_by_name(rule->desc, sender->desc);
		OutboxRowData shown = *row;
		OutboxCaptured out;

		if (map != NULL)
			outbox_rule_read_row(sender, NULL, execute_attr_map_tuple(row->tuple, map), &shown);
		out = outbox_capture_events(sender, operation, operation == OUTBOX_OP_INSERT ? NULL : &shown, operation == OUTBOX_OP_DELETE ? NULL : &shown);
		Assert(out.count == 1);
		outbox_event_mark(out.events, "outbox-correction");
		outbox_append_events(out.events, out.count, OUTBOX_CONFLICT_ERROR);
	}
}

/* Call it after the event of a row. The operation is what its aggregate sees, so a new key is an insert. */
static void
settle(const OutboxRule *rule, const OutboxNewEvent *event, const OutboxRowData *row, OutboxOperation operation)
{
	const OutboxCapture *capture = rule->detail;
	const OutboxIdentity *identity = &capture->identity;
	Reported	before = note(identity->top, event, row->command, operation);
	bool		removed = operation == OUTBOX_OP_DELETE;
	bool		is_leaving;
	bool		may_be_replaced;
	OutboxRowData present;
	OutboxFound found;

	/* Nothing has overtaken the transaction's first event of an aggregate. Only a preloaded library knows of that. */
	if (identity->columns == NULL || (event->follows == 0 && outbox_shared != NULL))
		return;
	/* One of an aggregate's several rows has left a partition with a capture of its own. Its insert comes next. */
	is_leaving = row->has_moved && bms_num_members(identity->unenforced) > rule->key.count;
	may_be_replaced = (identity->deferrable && before.joined) || before.stored > row->command ||
		(identity->unenforced != NULL && before.stored == row->command && !is_leaving &&
		 (event->follows == 0 || event->follows >= before.stored_at));
	if ((removed ? !may_be_replaced : before.any <= row->command) || outbox_capture_copy(rule, row->relid, operation) == NIL)
		return;

	found = outbox_capture_find(rule, row, removed, may_be_replaced, &present);
	if (found == OUTBOX_FOUND_UNKNOWN)
		return;
	/* The row has left its aggregate. That needs no correction unless a delete has been reported since. */
	if (found == OUTBOX_FOUND_GONE || (!removed && found != OUTBOX_FOUND_SAME && before.removed > row->command))
	{
		correct(rule, OUTBOX_OP_DELETE, row);
		removed = true;
	}
	if (found == OUTBOX_FOUND_NONE || found == OUTBOX_FOUND_GONE)
		return;
	if (removed)
		correct(rule, OUTBOX_OP_INSERT, &present);
	else if (!outbox_value_same(rule->desc, capture->shown, row, &present) && is_event(rule, row, &present))
		correct(rule, OUTBOX_OP_UPDATE, &present);
}

/* Enqueues the events of a change, whose rows come from outbox_capture_read(). */
void
outbox_capture_change(const OutboxRule *rule, OutboxOperation operation,
					  const OutboxRowData *old, const OutboxRowData *new)
{
	const OutboxCapture *capture = rule->detail;
	OutboxCaptured out;

	if (capture->confined && !outbox_condition_holds(rule, operation, false, old, new))
		return;
	if (operation == OUTBOX_OP_UPDATE && !is_event(rule, old, new))
		return;
	outbox_capture_tell_drift(rule, capture);
	out = outbox_capture_events(rule, operation, old, new);
	if (out.count > 0)
		outbox_append_events(out.events, out.count, OUTBOX_CONFLICT_ERROR);
	/* These captures are in no copy, so their events must not count as having overtaken one of a copy. */
	if (rule->calls_function || rule->when != NULL)
		return;
	if (out.removals > 0)
		settle(rule, &out.events[0], old, OUTBOX_OP_DELETE);
	if (out.count > out.removals)
		settle(rule, &out.events[out.removals], new,
			   old != NULL && outbox_value_same(rule->desc, rule->key.columns, old, new) ? OUTBOX_OP_UPDATE : OUTBOX_OP_INSERT);
}
