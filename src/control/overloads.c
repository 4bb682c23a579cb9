/*
 * overloads.c
 *	  GRANT and REVOKE on a function of ours that is named without its arguments.
 *
 * Names such as outbox.enqueue and outbox.history were unique in earlier releases, so
 * users' migrations say GRANT EXECUTE ON FUNCTION outbox.enqueue. PostgreSQL refuses
 * that for an overloaded name. Here it is made to mean all of the overloads.
 */
#include "control/overloads.h"

#include "catalog/namespace.h"
#include "commands/extension.h"
#include "nodes/makefuncs.h"
#include "utils/lsyscache.h"

#include "runtime/extension.h"

/* Returns the overloads that the name finds, if there are several and all are in our schema. */
static FuncCandidateList
our_overloads(const ObjectWithArgs *function)
{
	FuncCandidateList candidates;

	if (!function->args_unspecified || !OidIsValid(get_extension_oid(OUTBOX_EXTENSION, true)))
		return NULL;
	candidates = FuncnameGetCandidates(function->objname, -1, NIL, false, false, false, true);
	if (candidates == NULL || candidates->next == NULL)
		return NULL;
	for (FuncCandidateList each = candidates; each != NULL; each = each->next)
	{
		if (get_func_namespace(each->oid) != get_namespace_oid(OUTBOX_SCHEMA, true))
			return NULL;
	}
	return candidates;
}

static ObjectWithArgs *
with_arguments(List *name, FuncCandidateList overload)
{
	ObjectWithArgs *function = makeNode(ObjectWithArgs);

	function->objname = name;
	for (int i = 0; i < overload->nargs; i++)
		function->objargs = lappend(function->objargs, makeTypeNameFromOid(overload->args[i], -1));
	return function;
}

PlannedStmt *
outbox_overloads_expand(PlannedStmt *statement)
{
	const GrantStmt *grant = (const GrantStmt *) statement->utilityStmt;
	List	   *functions = NIL;
	ListCell   *cell;

	if (!IsA(grant, GrantStmt) || grant->targtype != ACL_TARGET_OBJECT ||
		(grant->objtype != OBJECT_FUNCTION && grant->objtype != OBJECT_ROUTINE))
		return statement;
	foreach(cell, grant->objects)
	{
		ObjectWithArgs *function = lfirst_node(ObjectWithArgs, cell);
		FuncCandidateList overload = our_overloads(function);

		if (overload == NULL)
			functions = lappend(functions, function);
		for (; overload != NULL; overload = overload->next)
			functions = lappend(functions, with_arguments(function->objname, overload));
	}
	if (list_length(functions) == list_length(grant->objects))
		return statement;
	/* The original may belong to a cached plan. */
	statement = copyObject(statement);
	((GrantStmt *) statement->utilityStmt)->objects = copyObject(functions);
	return statement;
}
