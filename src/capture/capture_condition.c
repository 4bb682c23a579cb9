/*
 * capture_condition.c
 *	  The condition of a capture, which never runs with the writer's rights.
 *
 * A condition is the WHEN of the capture's triggers, so that PostgreSQL follows
 * renames, protects what it uses, and dumps it. But the executor evaluates a WHEN
 * as the writer. That is harmless only if it calls nothing but immutable built-in
 * functions. Any other condition is "confined" when its trigger is created:
 *
 *	WHEN ('MARK' IS NOT NULL OR (condition))
 *
 * The executor folds this to true without looking at the second part, and the
 * trigger function evaluates that part as the table's owner. The trigger is replaced
 * with the expression as it is stored, because parsing it again could run the
 * owner's code, too.
 */
#include "capture/capture.h"

#include "access/table.h"
#include "access/transam.h"
#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/pg_collation.h"
#include "catalog/pg_type.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/parser.h"
#include "rewrite/rewriteHandler.h"
#include "rewrite/rewriteManip.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"

#include "runtime/compat.h"

PG_FUNCTION_INFO_V1(outbox_is_unconfined);
PG_FUNCTION_INFO_V1(outbox_confine_condition);
PG_FUNCTION_INFO_V1(outbox_unconfined_conditions);
PG_FUNCTION_INFO_V1(outbox_confine_conditions);

/* Dumps and the view outbox.captures have this text, too. */
#define MARK "outbox evaluates this as the owner of the table"

static Node *
make_mark(void)
{
	NullTest *test = makeNode(NullTest);

	test->arg = (Expr *) makeConst(TEXTOID, -1, DEFAULT_COLLATION_OID, -1, CStringGetTextDatum(MARK), false, false);
	test->nulltesttype = IS_NOT_NULL;
	test->location = -1;
	return (Node *) test;
}

/* A pretty-printed "MARK OR (a OR b)" comes back as one OR with three parts. */
static bool
has_mark(Node *when)
{
	return is_orclause(when) && equal(linitial(((BoolExpr *) when)->args), make_mark());
}

/* Whether the executor leaves this tgqual, which may be NULL, to the trigger function. */
bool
outbox_condition_is_confined(const char *when)
{
	return when != NULL && has_mark(stringToNode(when));
}

/* --------------------------------------------------------------- confining */

static bool
is_not_built_in(Oid function, void *context)
{
	return function >= FirstUnpinnedObjectId;
}

static bool
calls_user_code(Node *node, void *context)
{
	if (node == NULL)
		return false;
	return IsA(node, CoerceToDomain) || check_functions_in_node(node, is_not_built_in, NULL) ||
		expression_tree_walker(node, calls_user_code, NULL);
}

/* Built-in functions that run queries or casts are not immutable. */
static bool
is_unconfined(Node *when)
{
	return !has_mark(when) && (calls_user_code(when, NULL) || contain_mutable_functions(when));
}

/* Does what CREATE OR REPLACE TRIGGER does, in the way in which PostgreSQL gives a partition its parent's trigger. */
static void
replace_condition(Oid table, Oid trigger, char enabled, Node *when)
{
	char *definition = TextDatumGetCString(DirectFunctionCall1(pg_get_triggerdef, ObjectIdGetDatum(trigger)));
	CreateTrigStmt *statement = castNode(CreateTrigStmt, linitial_node(RawStmt, raw_parser(definition, RAW_PARSE_DEFAULT))->stmt);
	RangeTblEntry row = {.type = T_RangeTblEntry, .rtekind = RTE_RELATION, .relid = table};
	ObjectAddress address;

	statement->replace = true;
	address = CreateTriggerFiringOn(statement, definition, table, InvalidOid, InvalidOid, InvalidOid,
									outbox_rule_function("capture_row"), InvalidOid, when, false, false, enabled);
	/* It records what a condition uses only if it has parsed the condition itself. */
	recordDependencyOnExpr(&address, when, list_make2(&row, &row), DEPENDENCY_NORMAL);
	CommandCounterIncrement();
}

/* Confines a capture's trigger and its clones in partitions, if its condition needs it. */
void
outbox_condition_confine(Oid table, const char *name)
{
	Relation relation = table_open(table, ShareRowExclusiveLock);
	TriggerDesc *triggers = CopyTriggerDesc(relation->trigdesc);

	table_close(relation, NoLock);
	for (int i = 0; triggers != NULL && i < triggers->numtriggers; i++)
	{
		const Trigger *trigger = &triggers->triggers[i];
		Node *when = trigger->tgqual == NULL ? NULL : stringToNode(trigger->tgqual);

		if (when != NULL && strcmp(trigger->tgname, name) == 0 && trigger->tgfoid == outbox_rule_function("capture_row") && is_unconfined(when))
			replace_condition(table, trigger->tgoid, trigger->tgenabled, (Node *) make_orclause(list_make2(make_mark(), when)));
	}
}

/* outbox.is_unconfined(condition pg_node_tree) */
Datum
outbox_is_unconfined(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(is_unconfined(stringToNode(text_to_cstring(PG_GETARG_TEXT_PP(0)))));
}

/* outbox.confine_condition(target regclass, name name) */
Datum
outbox_confine_condition(PG_FUNCTION_ARGS)
{
	PreventCommandIfReadOnly("outbox.confine_condition()");
	outbox_condition_confine(PG_GETARG_OID(0), NameStr(*PG_GETARG_NAME(1)));
	PG_RETURN_VOID();
}

/* The SQL objects of version 1.1.0 name these two symbols. They call them only under their own library. */
Datum
outbox_confine_conditions(PG_FUNCTION_ARGS)
{
	ereport(ERROR,
			(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
			 errmsg("library and extension are of different versions"),
			 errhint("Run ALTER EXTENSION outbox UPDATE, which also confines the conditions.")));
}

Datum
outbox_unconfined_conditions(PG_FUNCTION_ARGS)
{
	return outbox_confine_conditions(fcinfo);
}

/* -------------------------------------------------------------- evaluating */

int
outbox_capture_trigger_depth(void)
{
	return DatumGetInt32(OidFunctionCall0(F_PG_TRIGGER_DEPTH));
}

/*
 * Takes out the mark, and gives current_user and pg_trigger_depth() the values
 * that they have in any other WHEN. It is called as the writer.
 */
static Node *
as_the_writer_sees(Node *node, void *context)
{
	if (node == NULL)
		return NULL;
	if (IsA(node, NullTest) && equal(node, make_mark()))
		return makeBoolConst(false, false);
	if (IsA(node, SQLValueFunction))
	{
		SQLValueFunctionOp op = ((SQLValueFunction *) node)->op;

		if (op == SVFOP_CURRENT_USER || op == SVFOP_CURRENT_ROLE || op == SVFOP_USER)
			return (Node *) makeConst(NAMEOID, -1, C_COLLATION_OID, NAMEDATALEN,
									  DirectFunctionCall1(namein, CStringGetDatum(GetUserNameFromId(GetUserId(), false))), false, false);
	}
	if (IsA(node, FuncExpr) && ((FuncExpr *) node)->funcid == F_PG_TRIGGER_DEPTH)
		return (Node *) makeConst(INT4OID, -1, InvalidOid, sizeof(int32), Int32GetDatum(Max(outbox_capture_trigger_depth() - 1, 0)), false, true);
	return expression_tree_mutator(node, as_the_writer_sees, NULL);
}

static TupleTableSlot *
make_slot(const OutboxRule *rule, const OutboxRowData *row)
{
	TupleTableSlot *slot = MakeSingleTupleTableSlot(rule->desc, &TTSOpsHeapTuple);

	if (row == NULL)
		return ExecStoreAllNullTuple(slot);
	ExecStoreHeapTuple(row->tuple, slot, false);
	slot->tts_tableOid = rule->relid;
	return slot;
}

static void
tell_context(void *search_path)
{
	errcontext("condition of outbox.capture(), run as the table's owner with search_path %s", (const char *) search_path);
}

typedef struct Evaluation
{
	Node *condition;
	EState *estate;
	bool holds;
} Evaluation;

static void
run_condition(void *arg)
{
	Evaluation *evaluation = arg;
	ExprState *state = ExecPrepareQual(make_ands_implicit((Expr *) evaluation->condition), evaluation->estate);

	evaluation->holds = ExecQual(state, GetPerTupleExprContext(evaluation->estate));
}

static bool
evaluate(const OutboxRule *rule, Node *when, const OutboxRowData *old, const OutboxRowData *new)
{
	EState *estate = CreateExecutorState();
	MemoryContext caller = MemoryContextSwitchTo(estate->es_query_cxt);
	ExprContext *context = GetPerTupleExprContext(estate);
	const char *search_path = outbox_capture_search_path(rule);
	ErrorContextCallback callback = {error_context_stack, tell_context, (void *) search_path};
	Node *node = as_the_writer_sees(when, NULL);
	Evaluation evaluation = {node, estate};
	OutboxSavedRole writer;

	ChangeVarNodes(node, PRS2_OLD_VARNO, INNER_VAR, 0);
	ChangeVarNodes(node, PRS2_NEW_VARNO, OUTER_VAR, 0);
	context->ecxt_innertuple = make_slot(rule, old);
	context->ecxt_outertuple = make_slot(rule, new);

	/* Preparing it already calls the immutable functions. */
	outbox_capture_become_owner(rule, search_path, &writer);
	error_context_stack = &callback;
	outbox_capture_check_policies(run_condition, &evaluation);
	error_context_stack = callback.previous;
	ExecDropSingleTupleTableSlot(context->ecxt_innertuple);
	ExecDropSingleTupleTableSlot(context->ecxt_outertuple);
	MemoryContextSwitchTo(caller);
	FreeExecutorState(estate);
	outbox_role_restore(&writer);
	return evaluation.holds;
}

/*
 * Whether the condition of the trigger for that operation holds; false if there is no
 * such trigger. It is taken from the captured table itself, because a partition's
 * owner may be another role. heed_disabled: a disabled trigger counts as missing.
 */
bool
outbox_condition_holds(const OutboxRule *rule, OutboxOperation operation, bool heed_disabled, const OutboxRowData *old, const OutboxRowData *new)
{
	Relation root = table_open(rule->root, AccessShareLock);
	const Trigger *trigger = outbox_rule_trigger(root, outbox_rule_function("capture_row"), rule->id, 1, outbox_trigger_events[operation]);
	bool found = trigger != NULL && !(heed_disabled && trigger->tgenabled == TRIGGER_DISABLED);
	Node *when = found && trigger->tgqual != NULL ? stringToNode(trigger->tgqual) : NULL;
	Node *expanded = outbox_expand_virtual_columns(outbox_expand_virtual_columns(when, root, PRS2_OLD_VARNO), root, PRS2_NEW_VARNO);

	table_close(root, NoLock);
	return found && (when == NULL || evaluate(rule, expanded, old, new));
}
