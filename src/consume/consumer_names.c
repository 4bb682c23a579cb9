/*
 * consumer_names.c
 *	  Keeps a database's owner from running code with the rights of a handler's role
 *	  by way of the search_path.
 *
 * Handlers may rely on that path to find the owner's tables and functions, so it stays.
 * What is refused is a stand-in: an object of a role without the handler's rights,
 * when a role with these rights has an object of the same name. Each query is checked after
 * its names are resolved and before anything of it runs, so an object that is created meanwhile gains nothing.
 */
#include "consume/consumer_store.h"

#include "catalog/namespace.h"
#include "catalog/pg_class.h"
#include "catalog/pg_database.h"
#include "catalog/pg_language.h"
#include "catalog/pg_namespace.h"
#include "catalog/pg_operator.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "parser/analyze.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/catcache.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"
#include "utils/varlena.h"

/* A system catalog of objects that are found through the search_path. */
typedef struct Kind
{
	const char *word;
	int by_oid;
	int by_name;
	bool has_overloads; /* by_name has more keys than name and schema */
	AttrNumber name;
	AttrNumber schema;
	AttrNumber owner;
	bool (*is_visible)(Oid object);
} Kind;

static const Kind functions = {"function", PROCOID, PROCNAMEARGSNSP, true, Anum_pg_proc_proname, Anum_pg_proc_pronamespace, Anum_pg_proc_proowner, FunctionIsVisible};
static const Kind operators = {"operator", OPEROID, OPERNAMENSP, true, Anum_pg_operator_oprname, Anum_pg_operator_oprnamespace, Anum_pg_operator_oprowner, OperatorIsVisible};
static const Kind relations = {"relation", RELOID, RELNAMENSP, false, Anum_pg_class_relname, Anum_pg_class_relnamespace, Anum_pg_class_relowner, RelationIsVisible};
static const Kind types = {"type", TYPEOID, TYPENAMENSP, false, Anum_pg_type_typname, Anum_pg_type_typnamespace, Anum_pg_type_typowner, TypeIsVisible};

typedef struct Handler
{
	Oid schema;
	Oid owner;
} Handler;

static const Consumer *guarded = NULL;
static post_parse_analyze_hook_type next_analyze_hook = NULL;
static needs_fmgr_hook_type next_needs_hook = NULL;

static Datum
field(int cache, HeapTuple tuple, AttrNumber number)
{
	bool isnull;

	return SysCacheGetAttr(cache, tuple, number, &isnull);
}

/* A role gains nothing if it has the current rights already, or may rewrite the handler. Superusers are members of every role. */
static bool
is_trusted(Oid role, const Handler *handler)
{
	return is_member_of_role(role, GetUserId()) || (OidIsValid(handler->owner) && is_member_of_role(role, handler->owner));
}

/* Returns whether the search_path is the session's, and the database's owner has something to gain by it. */
static bool
is_exposed(Handler *handler)
{
	List *names;
	oidvector *arguments;

	if (strcmp(namespace_search_path, GetConfigOptionResetString("search_path")) != 0)
		return false;
	names = textToQualifiedNameList(cstring_to_text(guarded->handler));
	arguments = buildoidvector(&guarded->message_type, 1);
	handler->schema = get_namespace_oid(strVal(linitial(names)), true);
	handler->owner = GetSysCacheOid3(PROCNAMEARGSNSP, Anum_pg_proc_proowner, CStringGetDatum(strVal(llast(names))),
									 PointerGetDatum(arguments), ObjectIdGetDatum(handler->schema));
	return !is_trusted(GetSysCacheOid1(DATABASEOID, Anum_pg_database_datdba, ObjectIdGetDatum(MyDatabaseId)), handler);
}

static bool
schema_has_trusted(const Kind *kind, Datum name, Oid schema, const Handler *handler)
{
	CatCList *list;
	bool found = false;

	if (!kind->has_overloads)
	{
		Oid owner = GetSysCacheOid2(kind->by_name, kind->owner, name, ObjectIdGetDatum(schema));

		return OidIsValid(owner) && is_trusted(owner, handler);
	}
	list = SearchSysCacheList1(kind->by_name, name);
	for (int i = 0; i < list->n_members && !found; i++)
	{
		HeapTuple tuple = &list->members[i]->tuple;

		found = DatumGetObjectId(field(kind->by_name, tuple, kind->schema)) == schema &&
			is_trusted(DatumGetObjectId(field(kind->by_name, tuple, kind->owner)), handler);
	}
	ReleaseSysCacheList(list);
	return found;
}

/* The owner may have taken a schema off the path, so those of the default path and the handler's count, too. */
static bool
has_trusted_namesake(const Kind *kind, Datum name, const Handler *handler)
{
	List *schemas = list_make3_oid(handler->schema, get_namespace_oid("public", true), get_namespace_oid(GetUserNameFromId(GetUserId(), false), true));
	ListCell *cell;

	schemas = list_concat(schemas, fetch_search_path(true));
	foreach(cell, schemas)
	{
		if (schema_has_trusted(kind, name, lfirst_oid(cell), handler))
			return true;
	}
	return false;
}

static void
check_object(const Kind *kind, Oid object, const Handler *handler)
{
	HeapTuple tuple = SearchSysCacheCopy1(kind->by_oid, ObjectIdGetDatum(object));
	Datum name;
	Oid owner;

	if (!HeapTupleIsValid(tuple))
		elog(ERROR, "cache lookup failed for %s %u", kind->word, object);
	name = field(kind->by_oid, tuple, kind->name);
	owner = DatumGetObjectId(field(kind->by_oid, tuple, kind->owner));
	if (is_trusted(owner, handler) || !kind->is_visible(object) || !has_trusted_namesake(kind, name, handler))
		return;
	ereport(ERROR,
			(errcode(OUTBOX_ERRCODE_STAND_IN),
			 errmsg("%s %s.%s of role \"%s\" may stand in for another one of that name", kind->word,
					get_namespace_name(DatumGetObjectId(field(kind->by_oid, tuple, kind->schema))), NameStr(*DatumGetName(name)),
					GetUserNameFromId(owner, false)),
			 errdetail("The handler sets no search_path, so that role could gain the handler's rights."),
			 errhint("Use ALTER FUNCTION %s SET search_path.", guarded->handler)));
}

static bool
check_function(Oid function, void *handler)
{
	check_object(&functions, function, handler);
	return false;
}

static bool
check_node(Node *node, void *handler)
{
	if (node == NULL)
		return false;
	if (IsA(node, Query))
	{
		Node *utility = ((Query *) node)->utilityStmt;

		if (utility == NULL)
			return query_tree_walker((Query *) node, check_node, handler, QTW_EXAMINE_RTES_BEFORE);
		return check_node(IsA(utility, CallStmt) ? (Node *) ((CallStmt *) utility)->funcexpr : (Node *) UtilityContainsQuery(utility), handler);
	}
	if (IsA(node, RangeTblEntry))
	{
		if (((RangeTblEntry *) node)->rtekind == RTE_RELATION)
			check_object(&relations, ((RangeTblEntry *) node)->relid, handler);
		return false;
	}
	if (IsA(node, OpExpr) || IsA(node, DistinctExpr) || IsA(node, NullIfExpr))
		check_object(&operators, ((OpExpr *) node)->opno, handler);
	else if (IsA(node, ScalarArrayOpExpr))
		check_object(&operators, ((ScalarArrayOpExpr *) node)->opno, handler);
	else if (IsA(node, CoerceToDomain))
		check_object(&types, ((CoerceToDomain *) node)->resulttype, handler);
	else if (IsA(node, RowCompareExpr))
	{
		const List *compared = ((RowCompareExpr *) node)->opnos;

		for (int i = 0; i < list_length(compared); i++)
			check_object(&operators, list_nth_oid(compared, i), handler);
	}
	(void) check_functions_in_node(node, check_function, handler);
	return expression_tree_walker(node, check_node, handler);
}

static void
check_query(ParseState *state, Query *query, JumbleState *jumble)
{
	Handler handler;

	if (next_analyze_hook != NULL)
		next_analyze_hook(state, query, jumble);
	if (is_exposed(&handler))
		(void) check_node((Node *) query, &handler);
}

/* The planner reads the text of an SQL function without check_query() when it inlines it, which this hook prevents. */
static bool
must_not_inline(Oid function)
{
	Handler handler;

	if (next_needs_hook != NULL && next_needs_hook(function))
		return true;
	return GetSysCacheOid1(PROCOID, Anum_pg_proc_prolang, ObjectIdGetDatum(function)) == SQLlanguageId &&
		GetSysCacheOid1(PROCOID, Anum_pg_proc_pronamespace, ObjectIdGetDatum(function)) != PG_CATALOG_NAMESPACE && is_exposed(&handler);
}

/* Where the path does not name pg_catalog, it comes first. A setting of the role has priority over this one. */
static void
put_catalog_first(void)
{
	List *schemas;
	ListCell *cell;
	StringInfoData path;

	if (!SplitIdentifierString(pstrdup(namespace_search_path), ',', &schemas))
		return;
	initStringInfo(&path);
	foreach(cell, schemas)
	{
		if (strcmp(lfirst(cell), "pg_catalog") != 0)
			appendStringInfo(&path, "%s%s", path.len > 0 ? ", " : "", quote_identifier(lfirst(cell)));
	}
	SetConfigOption("search_path", path.data, PGC_USERSET, PGC_S_DATABASE);
}

/* Call it once, in a transaction that commits. It holds for the rest of the process. */
void
outbox_consumer_guard_names(const Consumer *consumer)
{
	static SPIPlanPtr plan = NULL;
	Oid type = OIDOID;
	Datum database = ObjectIdGetDatum(MyDatabaseId);
	Handler handler;

	guarded = consumer;
	outbox_consumer_run_own(&plan, "SELECT FROM pg_db_role_setting s, unnest(s.setconfig) c WHERE s.setdatabase = $1 AND s.setrole = 0 AND starts_with(c, 'search_path=')",
							1, &type, &database);
	if (SPI_processed > 0 && is_exposed(&handler))
		put_catalog_first();
	next_analyze_hook = post_parse_analyze_hook;
	post_parse_analyze_hook = check_query;
	next_needs_hook = needs_fmgr_hook;
	needs_fmgr_hook = must_not_inline;
}
