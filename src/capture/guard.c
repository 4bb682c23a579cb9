/*
 * guard.c
 *	  Refuses, at commit, a transaction that changed a guarded table without
 *	  enqueuing an event.
 *
 * The lock of an aggregate knows whether its holder has made an event. A change
 * that has its event already needs nothing more: what takes the event back takes
 * the change, too. The others are listed, and checked before the commit, after all
 * deferred triggers. Each has the id of its subtransaction; those grow, so a rollback
 * to a savepoint takes the changes from its id on off the end of the list.
 */
#include "capture/capture.h"

#include "access/xact.h"
#include "lib/qunique.h"
#include "miscadmin.h"
#include "utils/acl.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"

#include "log/log.h"
#include "runtime/aggregate_lock.h"
#include "runtime/settings.h"

PG_FUNCTION_INFO_V1(outbox_guard_row);
PG_FUNCTION_INFO_V1(outbox_guard_truncate);

/* How far back a change looks for one of the same aggregate. */
#define LOOK_BACK 16

typedef struct Guard
{
	const char *aggregate_type;
	bool		any;			/* an event of any aggregate will do */
	bool		warns;
	List	   *exempt;
} Guard;

typedef struct Change
{
	uint64		agg_hash;
	uint64		other_hash;		/* of an update of the key: either will do */
	SubTransactionId subid;
	Oid			root;
	bool		any;
	bool		warns;
	int64		rule_id;
	const char *aggregate_type;	/* of the transaction's memory, as is the id */
	const char *aggregate_id;
} Change;

/* The changes that had no event when they were made, in the transaction's memory. */
static List *changes = NIL;

/* ------------------------------------------------------------------- commit */

static int
compare_hashes(const void *a, const void *b)
{
	uint64		left = *(const uint64 *) a;
	uint64		right = *(const uint64 *) b;

	return left < right ? -1 : left > right;
}

static bool
has_event(const Change *change)
{
	if (change->any)
		return outbox_aggregate_lock_has_any_event();
	return outbox_aggregate_lock_has_event(change->agg_hash) ||
		(change->other_hash != change->agg_hash && outbox_aggregate_lock_has_event(change->other_hash));
}

/* What a change needs, in words; more: further aggregates that lack it. */
static const char *
wanted(const Change *change, int more)
{
	StringInfoData out;

	initStringInfo(&out);
	if (change->any)
		appendStringInfo(&out, "The table is guarded: a change, here of \"%s\", needs an event.", change->aggregate_id);
	else
		appendStringInfo(&out, "The table is guarded: a change needs an event of aggregate \"%s\" of type \"%s\".",
						 change->aggregate_id, change->aggregate_type);
	if (!change->any && more == 1)
		appendStringInfoString(&out, " So does 1 other aggregate.");
	else if (!change->any && more > 1)
		appendStringInfo(&out, " So do %d other aggregates.", more);
	return out.data;
}

static void
complain(const Change *change, int more)
{
	const char *table = get_rel_name(change->root);
	const char *lacks = change->any ? "" : psprintf(" for \"%s\"", change->aggregate_id);

	if (table == NULL)
		return; /* dropped in the same transaction */
	ereport(change->warns ? WARNING : ERROR,
			(errcode(ERRCODE_INTEGRITY_CONSTRAINT_VIOLATION),
			 errmsg("transaction changed table \"%s\" without enqueuing an event%s", table, lacks),
			 errdetail_internal("%s", wanted(change, more)),
			 errhint("Call outbox.enqueue() in the same transaction, or let outbox.capture() make the events.")));
}

/* Complains of the rule of that change, for all its changes that lack an event, and takes them off the list. */
static void
complain_of_rule(int first)
{
	const Change *change = list_nth(changes, first);
	uint64	   *missing = palloc(sizeof(uint64) * (list_length(changes) - first));
	int			count = 0;
	int			kept = first;

	for (int i = first; i < list_length(changes); i++)
	{
		Change	   *other = list_nth(changes, i);

		if (other->rule_id != change->rule_id || other->root != change->root)
			lfirst(list_nth_cell(changes, kept++)) = other;
		else if (!has_event(other))
			missing[count++] = other->agg_hash;
	}
	changes = list_truncate(changes, kept);
	qsort(missing, count, sizeof(uint64), compare_hashes);
	complain(change, (int) qunique(missing, count, sizeof(uint64), compare_hashes) - 1);
	pfree(missing);
}

/* May raise an error: the transaction isn't over. */
static void
check(void)
{
	int			i = 0;

	while (i < list_length(changes))
	{
		if (has_event(list_nth(changes, i)))
			i++;
		else
			complain_of_rule(i);
	}
}

static void
xact_callback(XactEvent event, void *arg)
{
	if (event == XACT_EVENT_PRE_COMMIT || event == XACT_EVENT_PRE_PREPARE)
	{
		/* These may still make events. */
		outbox_capture_flush_moves();
		check();
	}
	else if (event == XACT_EVENT_COMMIT || event == XACT_EVENT_ABORT || event == XACT_EVENT_PREPARE)
	{
		outbox_capture_forget_moves(TopSubTransactionId);
		changes = NIL;
	}
}

static void
subxact_callback(SubXactEvent event, SubTransactionId id, SubTransactionId parent, void *arg)
{
	if (event != SUBXACT_EVENT_ABORT_SUB)
		return;
	outbox_capture_forget_moves(id);
	while (changes != NIL && ((Change *) llast(changes))->subid >= id)
	{
		pfree(llast(changes));
		changes = list_delete_last(changes);
	}
}

/*
 * In each session by itself, as enqueueing works without the preloaded library, too.
 * The callbacks also serve capture_move.c, because its events must come before the check.
 * They are registered after the feed's, and so called before them.
 */
void
outbox_guard_start(void)
{
	static bool	registered = false;

	if (registered)
		return;
	RegisterXactCallback(xact_callback, NULL);
	RegisterSubXactCallback(subxact_callback, NULL);
	registered = true;
}

/* -------------------------------------------------------------------- notes */

/* Noted already, at or above this level of savepoints. */
static bool
is_recent(const Change *change)
{
	for (int i = list_length(changes) - 1; i >= Max(list_length(changes) - LOOK_BACK, 0); i--)
	{
		const Change *other = list_nth(changes, i);

		if (other->rule_id == change->rule_id && other->root == change->root &&
			(change->any || (other->agg_hash == change->agg_hash && other->other_hash == change->other_hash)))
			return true;
	}
	return false;
}

static void
note_change(const OutboxRule *rule, const char *id, const char *other_id)
{
	const Guard *guard = rule->detail;
	uint64		agg_hash = outbox_append_hash(guard->aggregate_type, id);
	Change		change = {
		.agg_hash = agg_hash,
		.other_hash = other_id == NULL ? agg_hash : outbox_append_hash(guard->aggregate_type, other_id),
		.subid = GetCurrentSubTransactionId(),
		.root = rule->root,
		.any = guard->any || rule->key.missing != NULL,
		.warns = guard->warns,
		.rule_id = rule->id};
	MemoryContext caller;

	if (has_event(&change) || is_recent(&change))
		return;
	outbox_guard_start();
	caller = MemoryContextSwitchTo(TopTransactionContext);
	change.aggregate_type = pstrdup(guard->aggregate_type);
	change.aggregate_id = pstrdup(id);
	changes = lappend(changes, memcpy(palloc(sizeof(Change)), &change, sizeof(Change)));
	MemoryContextSwitchTo(caller);
}

/* ----------------------------------------------------------------- triggers */

/* An OutboxRuleLoad. */
static void
load(OutboxRule *rule, Jsonb *definition)
{
	Guard	   *guard = palloc0(sizeof(Guard));

	rule->detail = guard;
	guard->aggregate_type = outbox_rule_text(definition, "aggregate_type");
	guard->any = outbox_rule_bool(definition, "any_event");
	guard->warns = outbox_rule_bool(definition, "warns");
	guard->exempt = outbox_rule_texts(definition, "exempt_roles");
}

/* By the current user, as privileges are; a superuser isn't everybody here. */
static bool
is_exempt(const Guard *guard)
{
	if (!outbox_guard)
		return true;
	for (int i = 0; i < list_length(guard->exempt); i++)
	{
		Oid			role = get_role_oid(strVal(list_nth(guard->exempt, i)), true);

		if (OidIsValid(role) && is_member_of_role_nosuper(GetUserId(), role))
			return true;
	}
	return false;
}

/* The rule, or NULL when there is nothing to guard. */
static const OutboxRule *
rule_of(const TriggerData *trigger)
{
	const OutboxRule *rule = outbox_rule_get(trigger, "guard", load);

	return rule == NULL || is_exempt(rule->detail) ? NULL : rule;
}

/* AFTER INSERT, UPDATE or DELETE, FOR EACH ROW. */
Datum
outbox_guard_row(PG_FUNCTION_ARGS)
{
	const TriggerData *trigger = outbox_rule_fired(fcinfo, "guard", true);
	const OutboxRule *rule = outbox_rule_is_restored(trigger) ? NULL : rule_of(trigger);
	OutboxRowData first;
	OutboxRowData second;

	if (rule == NULL)
		return PointerGetDatum(NULL);
	outbox_rule_read_row(rule, trigger->tg_relation, trigger->tg_trigtuple, &first);
	if (!TRIGGER_FIRED_BY_UPDATE(trigger->tg_event))
	{
		note_change(rule, outbox_key_text(&rule->key, &first), NULL);
		return PointerGetDatum(NULL);
	}
	outbox_rule_read_row(rule, trigger->tg_relation, trigger->tg_newtuple, &second);
	if (!outbox_value_same(rule->desc, rule->key.columns, &first, &second))
		note_change(rule, outbox_key_text(&rule->key, &second), outbox_key_text(&rule->key, &first));
	else if (!outbox_value_same(rule->desc, rule->columns, &first, &second))
		note_change(rule, outbox_key_text(&rule->key, &second), NULL);
	return PointerGetDatum(NULL);
}

/* AFTER TRUNCATE: an event of the aggregate "*", as a capture makes it, or any. */
Datum
outbox_guard_truncate(PG_FUNCTION_ARGS)
{
	const OutboxRule *rule = rule_of(outbox_rule_fired(fcinfo, "guard", false));

	if (rule != NULL)
		note_change(rule, "*", NULL);
	return PointerGetDatum(NULL);
}
