/*
 * capture_owner.c
 *	  Runs the code that a table's owner has given a capture (a condition, a
 *	  projection, a cast to json) with that owner's rights.
 *
 * Owner and writer are protected from each other, as in REINDEX: the code is a
 * security-restricted operation, it sees none of the writer's search_path, and
 * the settings that it changes are restored afterwards.
 */
#include "capture/capture.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "catalog/namespace.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_database.h"
#include "catalog/pg_depend.h"
#include "catalog/pg_namespace.h"
#include "catalog/pg_type.h"
#include "miscadmin.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"

/*
 * The search_path is pg_catalog unless another is given. An error before
 * outbox_role_restore() restores everything with the transaction.
 */
void
outbox_capture_become_owner(const OutboxRule *rule, const char *search_path, OutboxSavedRole *writer)
{
	const OutboxCapture *capture = rule->detail;

	outbox_role_switch(rule->owner, writer);
	(void) outbox_settings_fix(capture->money_locale);
	if (search_path != NULL)
		(void) set_config_option("search_path", search_path, PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
}

/* Whether a role has nothing to gain from the owner's rights. Superusers are members of every role. */
static bool
is_trusted(Oid role, Oid owner)
{
	if (role == ROLE_PG_DATABASE_OWNER)
	{
		HeapTuple database = SearchSysCache1(DATABASEOID, ObjectIdGetDatum(MyDatabaseId));

		if (!HeapTupleIsValid(database))
			elog(ERROR, "cache lookup failed for database %u", MyDatabaseId);
		role = ((Form_pg_database) GETSTRUCT(database))->datdba;
		ReleaseSysCache(database);
	}
	return role != ACL_ID_PUBLIC && is_member_of_role(role, owner);
}

static bool
only_trusted_create(Oid schema, Oid owner)
{
	HeapTuple tuple = SearchSysCache1(NAMESPACEOID, ObjectIdGetDatum(schema));
	bool trusted;
	bool isnull;
	Datum datum;

	if (!HeapTupleIsValid(tuple))
		return false;
	trusted = is_trusted(((Form_pg_namespace) GETSTRUCT(tuple))->nspowner, owner);
	datum = SysCacheGetAttr(NAMESPACEOID, tuple, Anum_pg_namespace_nspacl, &isnull);
	if (!isnull)
	{
		Acl *acl = DatumGetAclP(datum);

		for (int i = 0; trusted && i < ACL_NUM(acl); i++)
			trusted = (ACLITEM_GET_PRIVS(ACL_DAT(acl)[i]) & ACL_CREATE) == 0 || is_trusted(ACL_DAT(acl)[i].ai_grantee, owner);
	}
	ReleaseSysCache(tuple);
	return trusted;
}

/* Every table and view has a row type of its name, so this check covers them, too. */
static void
refuse_shadow(Oid temporary_type, Oid schema, Oid owner)
{
	HeapTuple tuple = SearchSysCacheCopy1(TYPEOID, ObjectIdGetDatum(temporary_type));
	Form_pg_type type = tuple == NULL ? NULL : (Form_pg_type) GETSTRUCT(tuple);

	if (type != NULL && !is_trusted(type->typowner, owner) &&
		SearchSysCacheExists2(TYPENAMENSP, NameGetDatum(&type->typname), ObjectIdGetDatum(schema)))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("temporary object \"%s\" hides the one in schema \"%s\"", NameStr(type->typname), get_namespace_name(schema)),
				 errdetail("The code of a capture could use it with the rights of the table's owner."),
				 errhint("Give the temporary object another name.")));
}

/*
 * No search_path can leave out the temporary schema. So where the owner's code may miss an object of
 * that schema, another role must not have put a temporary one of the same name in its place.
 */
void
outbox_capture_refuse_shadows(const OutboxRule *rule, Oid schema)
{
	Oid temporary;
	Oid toast;
	Relation catalog;
	ScanKeyData keys[2];
	SysScanDesc scan;
	HeapTuple tuple;

	GetTempNamespaceState(&temporary, &toast);
	if (!OidIsValid(temporary))
		return;
	catalog = table_open(DependRelationId, AccessShareLock);
	ScanKeyInit(&keys[0], Anum_pg_depend_refclassid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(NamespaceRelationId));
	ScanKeyInit(&keys[1], Anum_pg_depend_refobjid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(temporary));
	scan = systable_beginscan(catalog, DependReferenceIndexId, true, NULL, 2, keys);
	while ((tuple = systable_getnext(scan)) != NULL)
	{
		Form_pg_depend object = (Form_pg_depend) GETSTRUCT(tuple);

		if (object->classid == TypeRelationId || object->classid == RelationRelationId)
			refuse_shadow(object->classid == TypeRelationId ? object->objid : get_rel_type_id(object->objid), schema, rule->owner);
	}
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
}

/*
 * The search_path of a condition: the table's schema and public, where its
 * functions expect their tables. A schema in which somebody could plant a
 * function to gain the owner's rights is left out, unless the owner's own
 * session searches it anyway. Inside another role's SECURITY DEFINER function,
 * the path may be that role's choice.
 */
const char *
outbox_capture_search_path(const OutboxRule *rule)
{
	Oid schemas[2] = {get_rel_namespace(rule->root), get_namespace_oid("public", true)};
	List *searched = GetOuterUserId() == rule->owner && GetUserId() == rule->owner ? fetch_search_path(false) : NIL;
	StringInfoData path;

	initStringInfo(&path);
	appendStringInfoString(&path, "pg_catalog, ");
	for (size_t i = 0; i < lengthof(schemas); i++)
	{
		if (list_member_oid(searched, schemas[i]) || only_trusted_create(schemas[i], rule->owner))
			appendStringInfo(&path, "%s, ", quote_identifier(get_namespace_name(schemas[i])));
		else
			outbox_capture_refuse_shadows(rule, schemas[i]);
	}
	appendStringInfoString(&path, "pg_temp");
	return path.data;
}
