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

static bool
is_enabled(const Trigger *trigger)
{
	char role = SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA ? TRIGGER_FIRES_ON_REPLICA : TRIGGER_FIRES_ON_ORIGIN;

	return trigger->tgenabled == role || trigger->tgenabled == TRIGGER_FIRES_ALWAYS;
}

static bool
is_alike(const OutboxCapture *one, const OutboxCapture *other)
{
	return strcmp(one->aggregate_type, other->aggregate_type) == 0 && equal(one->key_names, other->key_names) &&
		equal(one->sorted_names, other->sorted_names);
}

/*
 * Returns the rules that report an operation in the capture's copy, or NIL if it is in none. The table may also be
 * a partition with captures of its own. Their copy counts if it has the same aggregate and columns.
 */
List *
outbox_capture_copy(const OutboxRule *rule, Oid relid, OutboxOperation operation)
{
	TriggerData data = {.type = T_TriggerData, .tg_relation = table_open(relid, AccessShareLock)};
	TriggerDesc *triggers = CopyTriggerDesc(data.tg_relation->trigdesc);
	Oid function = outbox_rule_function("capture_row");
	bool is_foreign = !outbox_capture_covers(rule, relid);
	bool is_part = false;
	List *whole = NIL;
	List *parts = NIL;
	int events = 0;

	for (int i = 0; triggers != NULL && i < triggers->numtriggers && whole == NIL; i++)
	{
		const Trigger *trigger = data.tg_trigger = &triggers->triggers[i];
		const OutboxRule *other = trigger->tgfoid == function && trigger->tgqual == NULL && is_enabled(trigger) ? outbox_capture_rule(&data) : NULL;
		const OutboxCapture *capture = other == NULL ? NULL : other->detail;
		bool is_wanted = (trigger->tgtype & outbox_trigger_events[operation]) != 0;
		bool is_ours;

		if (capture == NULL || capture->projection != NULL || !is_alike(rule->detail, capture))
			continue;
		is_ours = is_foreign || (other->id == rule->id && other->root == rule->root);
		if (capture->has_all_operations && is_ours && is_wanted)
			whole = list_make1((void *) other);
		if (capture->has_all_operations || capture->has_changed)
			continue;
		is_part = is_part || is_ours;
		events |= trigger->tgtype;
		if (is_wanted)
			parts = lappend(parts, (void *) other);
	}
	table_close(data.tg_relation, NoLock);
	return whole == NIL && is_part && TRIGGER_FOR_INSERT(events) && TRIGGER_FOR_UPDATE(events) && TRIGGER_FOR_DELETE(events) ? parts : whole;
}
