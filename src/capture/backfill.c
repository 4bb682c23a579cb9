/*
 * backfill.c
 *	  Enqueues the snapshot of one stored row, for outbox.backfill().
 *
 * The row is never locked, so no writer waits for it or fails on it. The order
 * comes from the aggregate's lock: while we hold that, we check that our version
 * of the row is the newest committed one. A writer that has changed it and not
 * committed yet enqueues after us. We never wait for an aggregate while we hold
 * another, so we close no deadlock.
 *
 * The caller names the row by its address, so it can't supply the content.
 */
#include "capture/capture.h"

#include "access/table.h"
#include "access/tableam.h"
#include "miscadmin.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/snapmgr.h"

#include "log/database.h"
#include "log/log.h"
#include "runtime/aggregate_lock.h"
#include "runtime/compat.h"

PG_FUNCTION_INFO_V1(outbox_backfill_row);

/* Live events overtake the snapshots that have waited for less than ten seconds. */
#define SNAPSHOT_PRIORITY (-10)

/* The rule of a capture on a table or partition. The current role must own the captured table. */
static const OutboxRule *
find_rule(Relation table, int64 id)
{
	const Trigger *found = outbox_rule_trigger(table, outbox_rule_function("capture_row"), id, 1, TRIGGER_TYPE_EVENT_MASK);
	Trigger		trigger;
	const OutboxRule *rule;

	if (found == NULL || found->tgenabled == TRIGGER_DISABLED || table->rd_rel->relkind != RELKIND_RELATION)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("changes of table \"%s\" are not captured", RelationGetRelationName(table)),
				 errdetail("A trigger of the capture is missing or disabled."),
				 errhint("Call outbox.capture() again, keeping the arguments that outbox.captures shows.")));
	/* Building the rule reads catalogs, which may free the table's description of its triggers. */
	trigger = *found;
	trigger.tgname = pstrdup(found->tgname);
	rule = outbox_capture_rule(&(TriggerData) {.tg_relation = table, .tg_trigger = &trigger});
	if (rule == NULL || !outbox_owns_table(rule->root, GetUserId()))
		aclcheck_error(ACLCHECK_NOT_OWNER, OBJECT_TABLE, RelationGetRelationName(table));
	return rule;
}

typedef struct RowContext
{
	Relation table;
	ItemPointer address;
} RowContext;

/* A row that is older than the capture may make no valid event, and its owner has to find it. */
static void
row_error_context(void *arg)
{
	const RowContext *row = arg;

	errcontext("while backfilling the row with ctid (%u,%u) in table \"%s\"", ItemPointerGetBlockNumber(row->address),
			   ItemPointerGetOffsetNumber(row->address), RelationGetRelationName(row->table));
}

static bool
is_unchanged(Relation table, TupleTableSlot *slot)
{
	Snapshot	latest = RegisterSnapshot(GetLatestSnapshot());
	bool		is_visible = table_tuple_satisfies_snapshot(table, slot, latest);

	UnregisterSnapshot(latest);
	return is_visible;
}

/* Returns the number of events, or -1 if the row has changed, or another transaction has held one of its aggregates. */
static int
enqueue_row(const OutboxRule *rule, Relation table, TupleTableSlot *slot, const char *event_type, bool only_wait)
{
	const OutboxCapture *capture = rule->detail;
	OutboxCaptured out = {0};
	OutboxRowData row;
	OutboxLockMark mark;
	CommandId	command;
	uint64		key;

	outbox_rule_read_row(rule, table, ExecFetchSlotHeapTuple(slot, false, NULL), &row);
	key = outbox_append_hash(capture->aggregate_type, outbox_key_text(&rule->key, &row));
	/* A projection may read the aggregate's other rows, so it runs under the lock. */
	if (!only_wait && !outbox_aggregate_lock_try(key, false))
		return -1;
	outbox_capture_tell_drift(rule, capture);
	mark = outbox_aggregate_lock_mark();
	command = capture->locks_later ? outbox_capture_next_command() : InvalidCommandId;
	outbox_capture_event(rule, OUTBOX_OP_SNAPSHOT, NULL, &row, &out);
	for (int i = 0; i < out.count; i++)
	{
		OutboxNewEvent *event = &out.events[i];

		if (event->event_type == NULL)
			event->event_type = event_type;
		event->priority = SNAPSHOT_PRIORITY;
		outbox_event_check(event);
		key = outbox_append_hash(event->aggregate_type, event->aggregate_id);
		if (only_wait)
			break;
		if (!outbox_aggregate_lock_try(key, false))
			return -1;
	}
	if (only_wait)
		(void) outbox_aggregate_lock_try(key, true);
	if (only_wait || (outbox_aggregate_lock_overtaken(mark) && outbox_capture_next_command() == command) || !is_unchanged(table, slot))
		return -1;
	if (out.count > 0)
		outbox_append_events(out.events, out.count, OUTBOX_CONFLICT_ERROR);
	return out.count;
}

/*
 * outbox.backfill_row(relid oid, address tid, capture_id bigint, event_type text, only_wait boolean)
 * RETURNS integer. With only_wait, it queues for the lock of the row's aggregate
 * and enqueues nothing; the transaction must not hold an aggregate yet.
 */
Datum
outbox_backfill_row(PG_FUNCTION_ARGS)
{
	ItemPointer address = (ItemPointer) PG_GETARG_POINTER(1);
	Relation table;
	const OutboxRule *rule;
	TupleTableSlot *slot;
	TableScanDesc scan;
	int			count = -1;

	outbox_shmem_require();
	/* After a restart, this restores the aggregate locks of prepared transactions. */
	(void) outbox_database_attach(outbox_database_lock_to_write());
	table = table_open(PG_GETARG_OID(0), AccessShareLock);
	rule = find_rule(table, PG_GETARG_INT64(2));
	slot = table_slot_create(table, NULL);
	/* The scan serves only to check the address: reading an invalid one could extend the table. */
	scan = table_beginscan_tid(table, GetActiveSnapshot());
	if (table_tuple_tid_valid(scan, address) && table_tuple_fetch_row_version(table, address, GetActiveSnapshot(), slot))
	{
		RowContext row = {table, address};
		ErrorContextCallback callback = {error_context_stack, row_error_context, &row};

		error_context_stack = &callback;
		count = enqueue_row(rule, table, slot, text_to_cstring(PG_GETARG_TEXT_PP(3)), PG_GETARG_BOOL(4));
		error_context_stack = callback.previous;
	}
	table_endscan(scan);
	ExecDropSingleTupleTableSlot(slot);
	table_close(table, NoLock);
	PG_RETURN_INT32(count);
}
