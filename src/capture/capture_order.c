/*
 * capture_order.c
 *	  Makes sure that a row's last event tells the row as it is.
 *
 * AFTER triggers don't always fire in the order of the changes. Those of a nested
 * statement fire before those of the outer one, and without an immediate unique
 * index, a row can take a key before another gives it up. So if a change may have
 * been overtaken, its event is followed by one with the row's present state.
 *
 * A row that has changed again is not reason enough: a foreign key's action queues
 * its events behind ours, and they will set it right. What counts is whether a
 * later command has had its event already, from any capture of the table.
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
}

/* Notes a change, and returns what was noted before it. */
static Reported
note(Oid table, const OutboxNewEvent *event, CommandId command, OutboxOperation operation)
{
	Reported   *entry = &reported[(event->agg_hash + table) % lengthof(reported)];
	Reported	before = {GetTopFullTransactionId(), -1, -1};

	if (FullTransactionIdEquals(entry->transaction, before.transaction))
		before = *entry;
	entry->transaction = before.transaction;
	entry->any = Max(before.any, command);
	entry->stored = operation == OUTBOX_OP_DELETE ? before.stored : Max(before.stored, command);
	entry->stored_at = entry->stored > before.stored ? event->position : before.stored_at;
	entry->joined = before.joined || operation == OUTBOX_OP_INSERT;
	return before;
}

/*
 * The step from the reported row to the present one has had its events. So an added update names the present row as the
 * old one, too: no condition or consumer that compares the two counts a change again.
 */
static bool
add_event(const OutboxRule *rule, OutboxOperation operation, const OutboxRowData *old, const OutboxRowData *new)
{
	bool		is_update = operation == OUTBOX_OP_UPDATE;
	OutboxCaptured out;

	if (is_update && !(outbox_capture_tells_apart(rule, old, new) && outbox_capture_wants_update(rule, old, new)))
		return false;
	old = is_update ? new : old;
	if (!outbox_condition_holds(rule, operation, true, old, new))
		return false;
	out = outbox_capture_events(rule, operation, old, new);
	outbox_append_events(out.events, out.count, OUTBOX_CONFLICT_ERROR);
	return true;
}

/* Several captures can divide a table's changes or its partitions. If this one can't add the event, the first that can does. */
static void
correct(const OutboxRule *rule, OutboxOperation operation, const OutboxRowData *old, const OutboxRowData *new)
{
	const OutboxRowData *row = old != NULL ? old : new;
	bool		is_ours = old != NULL || outbox_capture_covers(rule, row->relid);
	ListCell   *cell;

	if (is_ours && add_event(rule, operation, old, new))
		return;
	foreach(cell, outbox_capture_peers(rule, row->relid, operation))
	{
		const OutboxRule *other = lfirst(cell);
		TupleConversionMap *map = is_ours ? NULL : convert_tuples_by_name(rule->desc, other->desc);
		OutboxRowData theirs = *row;

		if (is_ours && (other->id == rule->id || other->root != rule->root))
			continue;
		if (map != NULL)
			outbox_rule_read_row(other, NULL, execute_attr_map_tuple(row->tuple, map), &theirs);
		if (strcmp(outbox_key_text(&other->key, &theirs), outbox_key_text(&rule->key, row)) == 0 &&
			add_event(other, operation, old, is_ours ? new : &theirs))
			return;
	}
}

/* Call it after the event of a row. The operation is what its aggregate sees, so a new key is an insert. */
static void
settle(const OutboxRule *rule, const OutboxNewEvent *event, const OutboxRowData *row, OutboxOperation operation)
{
	const OutboxIdentity *identity = &((const OutboxCapture *) rule->detail)->identity;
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
	is_leaving = removed && HeapTupleHeaderIndicatesMovedPartitions(row->tuple->t_data) && bms_num_members(identity->unenforced) > rule->key.count;
	may_be_replaced = (identity->deferrable && before.joined) || before.stored > row->command ||
		(identity->unenforced != NULL && before.stored == row->command && !is_leaving &&
		 (event->follows == 0 || event->follows >= before.stored_at));
	if (removed ? !may_be_replaced : before.any <= row->command)
		return;

	found = outbox_capture_find(rule, row, removed, may_be_replaced, &present);
	if (found == OUTBOX_FOUND_UNKNOWN)
		return;
	if (!removed && found == OUTBOX_FOUND_SAME)
	{
		if (outbox_capture_tells_apart(rule, row, &present))
			correct(rule, OUTBOX_OP_UPDATE, row, &present);
		return;
	}
	if (!removed)
		correct(rule, OUTBOX_OP_DELETE, row, NULL);
	if (found != OUTBOX_FOUND_NONE)
		correct(rule, OUTBOX_OP_INSERT, NULL, &present);
}

/* Enqueues the events of a change, whose rows come from outbox_capture_read(). */
void
outbox_capture_change(const OutboxRule *rule, OutboxOperation operation,
					  const OutboxRowData *old, const OutboxRowData *new)
{
	OutboxCaptured out;

	if (operation == OUTBOX_OP_UPDATE && !outbox_capture_wants_update(rule, old, new))
		return;
	outbox_capture_tell_drift(rule, rule->detail);
	out = outbox_capture_events(rule, operation, old, new);
	if (out.count > 0)
		outbox_append_events(out.events, out.count, OUTBOX_CONFLICT_ERROR);
	/* A projection may count changes, or write. So it is called only for those that happened. */
	if (rule->calls_function)
		return;
	if (out.removals > 0)
		settle(rule, &out.events[0], old, OUTBOX_OP_DELETE);
	if (out.count > out.removals)
		settle(rule, &out.events[out.removals], new,
			   old != NULL && outbox_key_same(&rule->key, rule->desc, old, new) ? OUTBOX_OP_UPDATE : OUTBOX_OP_INSERT);
}
