/*
 * capture_policy.c
 *	  Fails a capture's code that reads a table whose rows are all hidden from it.
 *
 * That code runs as the captured table's owner. Policies are often written only for
 * the application's role, and PostgreSQL hides all rows from a role without a policy.
 * The code would then make a wrong event, or none.
 */
#include "capture/capture.h"

#include "miscadmin.h"
#include "rewrite/rowsecurity.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

static row_security_policy_hook_type previous_hook = NULL;

static bool
can_show_rows(const RowSecurityPolicy *policy, CmdType command)
{
	const Oid *roles = (const Oid *) ARR_DATA_PTR(policy->roles);

	if (!policy->permissive || (command == CMD_SELECT && policy->polcmd != '*' && policy->polcmd != ACL_SELECT_CHR))
		return false;
	for (int i = 0; i < ARR_DIMS(policy->roles)[0]; i++)
	{
		if (roles[i] == ACL_ID_PUBLIC || has_privs_of_role(GetUserId(), roles[i]))
			return true;
	}
	return false;
}

/* The query may read the table through a view, to whose owner other policies apply. The hook is not told that. */
static bool
has_view_with_policy(Relation table)
{
	return outbox_rule_query(psprintf("SELECT 'yes' FROM pg_depend d JOIN pg_rewrite r ON r.oid = d.objid JOIN pg_class v ON v.oid = r.ev_class"
									  " JOIN pg_policy p ON p.polrelid = d.refobjid, unnest(p.polroles) role"
									  " WHERE d.classid = 'pg_rewrite'::regclass AND d.refclassid = 'pg_class'::regclass AND d.refobjid = '%u'"
									  " AND v.relkind = 'v' AND p.polcmd IN ('r', '*') AND p.polpermissive AND role <> 0 AND pg_has_role(v.relowner, role, 'USAGE')"
									  " AND NOT (SELECT o.rolsuper OR o.rolbypassrls FROM pg_roles o WHERE o.oid = v.relowner)"
									  " AND has_table_privilege('%u'::oid, v.oid, 'SELECT') LIMIT 1",
									  RelationGetRelid(table), GetUserId()),
							 0, NULL) != NULL;
}

/* PostgreSQL calls this for further policies whenever it applies a table's own to a query. */
static List *
refuse_hidden_table(CmdType command, Relation table)
{
	List *added = previous_hook == NULL ? NIL : previous_hook(command, table);
	const char *role = GetUserNameFromId(GetUserId(), false);
	ListCell *cell;

	foreach(cell, list_concat_copy(added, table->rd_rsdesc == NULL ? NIL : table->rd_rsdesc->policies))
	{
		if (can_show_rows(lfirst(cell), command))
			return added;
	}
	if (has_view_with_policy(table))
		return added;
	ereport(ERROR,
			(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
			 errmsg("row-level security hides all rows of table \"%s\" from a capture", RelationGetRelationName(table)),
			 errdetail("Its projection or condition runs as role \"%s\", to which no policy applies.", role),
			 errhint("Run CREATE POLICY outbox_capture ON %s FOR SELECT TO %s USING (true);",
					 quote_qualified_identifier(get_namespace_name(RelationGetNamespace(table)), RelationGetRelationName(table)),
					 quote_identifier(role))));
}

/* Calls a function that runs the user's code. */
void
outbox_capture_check_policies(void (*run)(void *), void *arg)
{
	row_security_policy_hook_type outer_hook = row_security_policy_hook_permissive;

	if (outer_hook != refuse_hidden_table)
		previous_hook = outer_hook;
	row_security_policy_hook_permissive = refuse_hidden_table;
	PG_TRY();
	{
		run(arg);
	}
	PG_CATCH();
	{
		row_security_policy_hook_permissive = outer_hook;
		PG_RE_THROW();
	}
	PG_END_TRY();
	row_security_policy_hook_permissive = outer_hook;
}
