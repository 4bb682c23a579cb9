/*
 * capture_copy.c
 *	  Finds the captures that make a whole copy of a table. Only those send corrections.
 *
 * A copy is one capture of all three operations. Or it is several captures of fewer, without "changed", that have the
 * same aggregate and columns and together have all three. A capture with a condition or a projection is in no copy.
 */
#include "capture/capture.h"

#include "access/table.h"

/* Whether a table is the captured one or a partition of it. */
bool
outbox_capture_covers(const OutboxRule *rule, Oid relid)
{
	return relid == rule->relid || list_member_oid(outbox_rule_lineage(relid), rule->root);
}

/* Whether this is a capture's trigger that has no condition, and is enabled for this session. */
static bool
reports_every_row(const Trigger *trigger)
{
	char role = SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA ? TRIGGER_FIRES_ON_REPLICA : TRIGGER_FIRES_ON_ORIGIN;

	return trigger->tgqual == NULL && (trigger->tgenabled == role || trigger->tgenabled == TRIGGER_FIRES_ALWAYS) &&
		trigger->tgfoid == outbox_rule_function("capture_row");
}

/*
 * Returns the rules that report an operation in the capture's copy, or NIL if it is in none. The table may also be
 * a partition with captures of its own. Their copy of the same aggregate is then the result.
 */
List *
outbox_capture_copy(const OutboxRule *rule, Oid relid, OutboxOperation operation)
{
	const OutboxCapture *ours = rule->detail;
	bool is_foreign = !outbox_capture_covers(rule, relid);
	bool is_part = is_foreign;
	TriggerData data = {.type = T_TriggerData};
	TriggerDesc *triggers;
	List *whole = NIL;
	List *parts = NIL;
	int events = 0;

	if (!is_foreign && ours->is_whole)
		return list_make1((void *) rule);
	data.tg_relation = table_open(relid, AccessShareLock);
	triggers = CopyTriggerDesc(data.tg_relation->trigdesc);
	for (int i = 0; triggers != NULL && i < triggers->numtriggers; i++)
	{
		const Trigger *trigger = data.tg_trigger = &triggers->triggers[i];
		const OutboxRule *other = reports_every_row(trigger) ? outbox_capture_rule(&data) : NULL;
		const OutboxCapture *capture = other == NULL ? NULL : other->detail;
		bool is_wanted = (trigger->tgtype & outbox_trigger_events[operation]) != 0;

		if (capture == NULL || capture->projection != NULL || strcmp(capture->aggregate_type, ours->aggregate_type) != 0 ||
			!equal(other->key.names, rule->key.names))
			continue;
		if (capture->is_whole && is_foreign && is_wanted)
			whole = lappend(whole, (void *) other);
		if (capture->is_whole || capture->has_changed || capture->column_count != ours->column_count)
			continue;
		/* A partition can have its columns in another order. */
		if (!equal(capture->column_names, ours->column_names) && list_difference(capture->column_names, ours->column_names) != NIL)
			continue;
		is_part = is_part || (other->id == rule->id && other->root == rule->root);
		events |= trigger->tgtype;
		if (is_wanted)
			parts = lappend(parts, (void *) other);
	}
	table_close(data.tg_relation, NoLock);
	return whole == NIL && is_part && TRIGGER_FOR_INSERT(events) && TRIGGER_FOR_UPDATE(events) && TRIGGER_FOR_DELETE(events) ? parts : whole;
}
