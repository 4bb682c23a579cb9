/*
 * capture.c
 *	  The triggers of outbox.capture(): from changes of rows to events.
 *
 * They fire AFTER, for each row, and see what was stored. Conditions are the
 * triggers' WHEN, see capture_condition.c. What an UPDATE across partitions looks like, and what is
 * done about it, is in capture_move.c. The writer needs no rights on our schema, and
 * lends none: the user's code runs with those of the table's owner (capture_owner.c).
 */
#include "capture/capture.h"

#include "access/xact.h"
#include "catalog/partition.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"

#include "log/log.h"

PG_FUNCTION_INFO_V1(outbox_capture_row);
PG_FUNCTION_INFO_V1(outbox_capture_cross);
PG_FUNCTION_INFO_V1(outbox_capture_truncate);

/* AFTER INSERT, UPDATE or DELETE, FOR EACH ROW. */
Datum
outbox_capture_row(PG_FUNCTION_ARGS)
{
	const TriggerData *trigger = outbox_rule_fired(fcinfo, "capture", true);
	const OutboxRule *rule;
	OutboxRowData first;
	OutboxRowData second;

	if (outbox_rule_is_restored(trigger))
		return PointerGetDatum(NULL);
	rule = outbox_capture_rule(trigger);
	/* A move may be flushed just before the commit, too late for the guard to register if its projection writes. */
	outbox_guard_start();
	if (outbox_capture_is_move(rule, trigger))
		return PointerGetDatum(NULL);
	outbox_capture_read(rule, trigger->tg_relation, trigger->tg_trigtuple, !TRIGGER_FIRED_BY_INSERT(trigger->tg_event), &first);
	if (TRIGGER_FIRED_BY_INSERT(trigger->tg_event))
		outbox_capture_change(rule, OUTBOX_OP_INSERT, NULL, &first);
	else if (TRIGGER_FIRED_BY_DELETE(trigger->tg_event))
		outbox_capture_change(rule, OUTBOX_OP_DELETE, &first, NULL);
	else
	{
		outbox_capture_read(rule, trigger->tg_relation, trigger->tg_newtuple, false, &second);
		outbox_capture_change(rule, OUTBOX_OP_UPDATE, &first, &second);
	}
	return PointerGetDatum(NULL);
}

/* AFTER INSERT OR DELETE, FOR EACH ROW, of a captured partitioned table. */
Datum
outbox_capture_cross(PG_FUNCTION_ARGS)
{
	outbox_guard_start();
	outbox_capture_follow_move(outbox_rule_fired(fcinfo, "capture", true));
	return PointerGetDatum(NULL);
}

/* ---------------------------------------------------------------- TRUNCATE */

static void
refuse_truncate(const OutboxRule *rule)
{
	ereport(ERROR,
			(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
			 errmsg("cannot truncate table \"%s\" because its changes are captured", get_rel_name(rule->root)),
			 errdetail("No event would tell which rows have gone."),
			 errhint("Use DELETE, or call outbox.capture() with on_truncate => 'event' for one event of the whole table."
					 " Keep the other arguments, which outbox.captures shows.")));
}

/*
 * Notes that the statement has truncated the trigger's table. Returns whether that is a partition of a table that it
 * has truncated, too: the triggers of that one have fired before.
 */
static bool
is_truncated_with_parent(const OutboxRule *rule)
{
	static List *tables = NIL;
	static FullTransactionId transaction;
	static CommandId statement;
	CommandId	current = ActiveSnapshotSet() ? GetActiveSnapshot()->curcid : GetCurrentCommandId(true);
	MemoryContext caller = MemoryContextSwitchTo(TopTransactionContext);

	if (!FullTransactionIdEquals(transaction, GetTopFullTransactionId()) || statement != current)
		tables = NIL;
	transaction = GetTopFullTransactionId();
	statement = current;
	tables = lappend_oid(tables, rule->relid);
	MemoryContextSwitchTo(caller);
	return rule->relid != rule->root && list_member_oid(tables, get_partition_parent(rule->relid, true));
}

/* BEFORE TRUNCATE refuses it, and AFTER TRUNCATE makes an event. Each partition has this trigger, too. */
Datum
outbox_capture_truncate(PG_FUNCTION_ARGS)
{
	const TriggerData *trigger = outbox_rule_fired(fcinfo, "capture", false);
	const OutboxRule *rule = outbox_capture_rule(trigger);
	const OutboxCapture *capture;
	OutboxNewEvent event;

	if (rule == NULL)
		return PointerGetDatum(NULL);
	capture = rule->detail;
	if (TRIGGER_FIRED_BEFORE(trigger->tg_event))
		refuse_truncate(rule);
	if (is_truncated_with_parent(rule))
		return PointerGetDatum(NULL);

	event = (OutboxNewEvent) {.aggregate_type = capture->aggregate_type,
							  .aggregate_id = "*",
							  .event_type = capture->event_types[OUTBOX_OP_TRUNCATE],
							  .dataschema = capture->dataschema,
							  .payload_kind = PAYLOAD_JSONB,
							  .payload = cstring_to_text(outbox_event_utf8(capture->table_json))};
	outbox_event_check(&event);
	outbox_append_events(&event, 1, OUTBOX_CONFLICT_ERROR);
	return PointerGetDatum(NULL);
}
