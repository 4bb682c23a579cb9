/*
 * events_view.c
 *	  Makes the view outbox.events act like a table for an ORM.
 *
 * PostgreSQL has neither row-level security nor ON CONFLICT for a view with
 * triggers, so two things are changed in a statement after its analysis:
 *
 * - If the role lacks SELECT for what the statement reads of outbox.events, the
 *   statement gets outbox.inserted_events instead, which has the same columns.
 *   No check is skipped: the role could have named that view itself.
 * - ON CONFLICT DO NOTHING becomes a value in the row, which the trigger obeys.
 *
 * A view's triggers cannot be enabled for session_replication_role = replica.
 * INSERT and COPY would then report rows and enqueue nothing, so they are refused.
 *
 * Statements that name no view of ours are only looked at.
 */
#include "control/events_view.h"

#include "access/sysattr.h"
#include "catalog/namespace.h"
#include "catalog/pg_class.h"
#include "catalog/pg_type.h"
#include "commands/extension.h"
#include "commands/trigger.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "parser/analyze.h"
#include "parser/parse_relation.h"
#include "parser/parsetree.h"
#include "storage/lmgr.h"
#include "utils/acl.h"
#include "utils/lsyscache.h"

#include "log/log.h"
#include "runtime/compat.h"
#include "runtime/extension.h"

static post_parse_analyze_hook_type previous_hook = NULL;
static ExecutorStart_hook_type previous_start_hook = NULL;

/* The query of a view is stored, so it must not depend on the rights that its creator has today. */
static bool defining_view = false;

static bool
is_our_relation(Oid relation, const char *wanted)
{
	const char *name = get_rel_name(relation);

	return name != NULL && strcmp(name, wanted) == 0 &&
		get_rel_namespace(relation) == get_namespace_oid(OUTBOX_SCHEMA, true) &&
		OidIsValid(get_extension_oid(OUTBOX_EXTENSION, true));
}

static bool
is_our_view(const RangeTblEntry *entry, const char *wanted)
{
	return entry->rtekind == RTE_RELATION && entry->relkind == RELKIND_VIEW && is_our_relation(entry->relid, wanted);
}

/* Whether the executor would let the current role read these columns. */
static bool
may_select(Oid view, const Bitmapset *columns)
{
	int			member = -1;

	if (pg_class_aclcheck(view, GetUserId(), ACL_SELECT) == ACLCHECK_OK)
		return true;
	if (bms_is_empty(columns))
		return pg_attribute_aclcheck_all(view, GetUserId(), ACL_SELECT, ACLMASK_ANY) == ACLCHECK_OK;
	while ((member = bms_next_member(columns, member)) >= 0)
	{
		AttrNumber	column = (AttrNumber) (member + FirstLowInvalidHeapAttributeNumber);

		if ((column == InvalidAttrNumber ? pg_attribute_aclcheck_all(view, GetUserId(), ACL_SELECT, ACLMASK_ALL) :
										   pg_attribute_aclcheck(view, column, GetUserId(), ACL_SELECT)) != ACLCHECK_OK)
			return false;
	}
	return true;
}

/*
 * The other view makes up only for SELECT. So outbox.events stays in the range table, unused, and the executor checks
 * the other privileges on it or on its columns, each time that a prepared statement runs.
 */
static void
keep_for_write_check(Query *query, RangeTblEntry *entry)
{
	RangeTblEntry *kept = copyObject(entry);

	outbox_copy_permissions(query, kept);
	outbox_permissions_of(query, kept)->requiredPerms &= ~ACL_SELECT;
	query->rtable = lappend(query->rtable, kept);
}

static void
redirect_if_refused(Query *query, RangeTblEntry *entry)
{
	OutboxPermissions *wanted = outbox_permissions_of(query, entry);
	Oid			inserted;

	if ((wanted->requiredPerms & ACL_SELECT) == 0 || may_select(entry->relid, wanted->selectedCols))
		return;
	inserted = get_relname_relid(OUTBOX_INSERTED_EVENTS, get_rel_namespace(entry->relid));
	if (!OidIsValid(inserted) || pg_class_aclmask(inserted, GetUserId(), wanted->requiredPerms, ACLMASK_ALL) != wanted->requiredPerms)
		return;
	if (wanted->requiredPerms != ACL_SELECT)
		keep_for_write_check(query, entry);
	LockRelationOid(inserted, entry->rellockmode);
	entry->relid = inserted;
	wanted->relid = inserted;
}

/* Whether the clause is DO NOTHING, without a target or on event_id. */
static bool
skips_known_ids(const OnConflictExpr *clause, Oid view)
{
	const Node *target;

	if (clause->action != ONCONFLICT_NOTHING || list_length(clause->arbiterElems) > 1)
		return false;
	if (clause->arbiterElems == NIL)
		return true;
	target = linitial_node(InferenceElem, clause->arbiterElems)->expr;
	return IsA(target, Var) && ((const Var *) target)->varattno == get_attnum(view, "event_id");
}

/* Gives an integer column this value in all rows of an INSERT. */
static void
set_column(Query *query, AttrNumber column, int32 number)
{
	Const	   *value = makeConst(INT4OID, -1, InvalidOid, sizeof(int32), Int32GetDatum(number), false, true);
	TargetEntry *target = get_tle_by_resno(query->targetList, column);
	const Var  *source;
	const List *rows;

	if (target == NULL)
	{
		query->targetList = lappend(query->targetList, makeTargetEntry((Expr *) value, column, NULL, false));
		return;
	}
	source = (const Var *) target->expr;
	if (!IsA(source, Var) || rt_fetch(source->varno, query->rtable)->rtekind != RTE_VALUES)
	{
		target->expr = (Expr *) value;
		return;
	}
	/* The rewriter refuses a DEFAULT in a column of VALUES that nothing refers to. */
	rows = rt_fetch(source->varno, query->rtable)->values_lists;
	for (int i = 0; i < list_length(rows); i++)
		lfirst(list_nth_cell((List *) list_nth(rows, i), source->varattno - 1)) = copyObject(value);
}

static void
pass_on_conflict(Query *query)
{
	const RangeTblEntry *entry = rt_fetch(query->resultRelation, query->rtable);

	if (!is_our_view(entry, OUTBOX_EVENTS) && !is_our_view(entry, OUTBOX_INSERTED_EVENTS))
		return;
	if (!skips_known_ids(query->onConflict, entry->relid))
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("outbox.events supports only ON CONFLICT (event_id) DO NOTHING"),
				 errdetail("An event can't be changed once it is enqueued, and event_id is the only key that a caller can give."),
				 errhint("Use that clause, or call outbox.enqueue() with on_conflict => 'return'.")));
	query->onConflict = NULL;
	set_column(query, get_attnum(entry->relid, "attempts"), OUTBOX_ATTEMPTS_DO_NOTHING);
}

static bool adapt(Query *query);

static bool
adapt_sublinks(Node *node, void *found)
{
	if (node == NULL)
		return false;
	if (!IsA(node, Query))
		return expression_tree_walker(node, adapt_sublinks, found);
	*(bool *) found |= adapt((Query *) node);
	return false;
}

/* Returns whether the query or one of its subqueries names outbox.events. */
static bool
adapt(Query *query)
{
	bool		found = false;
	ListCell   *cell;

	check_stack_depth();
	if (query->onConflict != NULL)
		pass_on_conflict(query);
	foreach(cell, query->rtable)
	{
		RangeTblEntry *entry = lfirst_node(RangeTblEntry, cell);

		if (entry->rtekind == RTE_SUBQUERY)
			found |= adapt(entry->subquery);
		else if (is_our_view(entry, OUTBOX_EVENTS))
		{
			redirect_if_refused(query, entry);
			found = true;
		}
	}
	foreach(cell, query->cteList)
		found |= adapt(castNode(Query, lfirst_node(CommonTableExpr, cell)->ctequery));
	if (query->hasSubLinks)
		(void) query_tree_walker(query, adapt_sublinks, &found, QTW_IGNORE_RC_SUBQUERIES);
	return found;
}

static void
after_analysis(ParseState *state, Query *query, JumbleState *jumble)
{
	if (previous_hook)
		previous_hook(state, query, jumble);
	/* With this flag, a cached plan is analyzed again when another role runs it. */
	if (query->commandType != CMD_UTILITY && !defining_view && adapt(query))
		query->hasRowSecurity = true;
}

/* Fails if the target of an INSERT or COPY is one of our views. The caller has checked the replication role. */
static void
refuse_replica(Oid target)
{
	if (is_our_relation(target, OUTBOX_EVENTS) || is_our_relation(target, OUTBOX_INSERTED_EVENTS))
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("cannot insert into outbox.events while session_replication_role is \"replica\""),
				 errdetail("The trigger that enqueues the event would not fire."),
				 errhint("Call outbox.enqueue(), or reset session_replication_role.")));
}

static void
check_replica_plan(const Plan *plan, const List *rtable)
{
	const ModifyTable *write = (const ModifyTable *) plan;

	if (plan != NULL && IsA(plan, ModifyTable) && (write->operation == CMD_INSERT || write->operation == CMD_MERGE))
		refuse_replica(rt_fetch(write->nominalRelation, rtable)->relid);
}

/* Only the plan shows an INSERT that comes through a user's view or rule. One in a WITH clause is a subplan. */
static void
executor_start(QueryDesc *query, int flags)
{
	if (SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA)
	{
		const PlannedStmt *statement = query->plannedstmt;

		check_replica_plan(statement->planTree, statement->rtable);
		for (int i = 0; i < list_length(statement->subplans); i++)
			check_replica_plan(list_nth(statement->subplans, i), statement->rtable);
	}
	if (previous_start_hook)
		previous_start_hook(query, flags);
	else
		standard_ExecutorStart(query, flags);
}

void
outbox_events_view_check_copy(const Node *statement)
{
	const CopyStmt *copy = (const CopyStmt *) statement;

	if (SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA && IsA(statement, CopyStmt) && copy->is_from)
		refuse_replica(RangeVarGetRelid(copy->relation, NoLock, true));
}

void
outbox_events_view_note_utility(const Node *statement)
{
	defining_view = statement != NULL && IsA(statement, ViewStmt);
}

void
outbox_events_view_install(void)
{
	previous_hook = post_parse_analyze_hook;
	post_parse_analyze_hook = after_analysis;
	previous_start_hook = ExecutorStart_hook;
	ExecutorStart_hook = executor_start;
}
