/*
 * command_locks.c
 *	  Says which relations a command locks before it begins its work.
 */
#include "control/command_locks.h"

#include "catalog/pg_class.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "storage/lmgr.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"

#include "control/lock_together.h"
#include "log/catalog.h"
#include "runtime/compat.h"

/* A statement locks a view before it enqueues, and enqueue locks the sequence before the tables. */
#define OWN_RELATIONS(condition)                                             \
	"SELECT oid FROM pg_class WHERE relnamespace = 'outbox'::regnamespace "  \
	"AND (relkind IN ('v', 'r') OR relname = 'position') AND " condition " " \
	"ORDER BY strpos('vSr', relkind::text), oid"

/*
 * Applications use the inbox and read events both before and after they enqueue, so a moment in which all of these are
 * free may never come. No script alters the inbox, and none since that to 1.3.0 alters what a reader of events locks.
 * A script that does must narrow this condition, or test/t/update/beside_writers.pl fails.
 */
#define MAY_BE_ALTERED                                                                     \
	"relname !~ '^inbox(_version)?$' "                                                     \
	"AND (relname !~ '^((own_|inserted_)?events|log|log_[0-7]|delivery|ring|watermark)$' " \
	"OR (SELECT extversion FROM pg_extension WHERE extname = 'outbox') IN ('1.1.0', '1.2.0'))"

/* The trigger of an adopted table calls a function of its own, which depends on the extension. */
#define TABLES_WITH_OUR_TRIGGERS                                                  \
	"SELECT DISTINCT t.tgrelid FROM pg_trigger t "                                \
	"JOIN pg_depend d ON d.classid = 'pg_proc'::regclass AND d.objid = t.tgfoid " \
	"JOIN pg_extension e ON d.refclassid = e.tableoid AND d.refobjid = e.oid "    \
	"WHERE e.extname = 'outbox' ORDER BY 1"

PG_FUNCTION_INFO_V1(outbox_lock_table);
PG_FUNCTION_INFO_V1(outbox_count_giving_way);

/* Returns the OIDs that a query of the catalog finds, in its order. */
static List *
find_relations(const char *query)
{
	MemoryContext caller = CurrentMemoryContext;
	List *relations = NIL;
	OutboxSavedRole work;

	outbox_database_begin_own(&work);
	outbox_spi_run(query, 0, NULL, NULL);
	MemoryContextSwitchTo(caller);
	for (uint64 row = 0; row < SPI_processed; row++)
		relations = lappend_oid(relations, DatumGetObjectId(outbox_spi_value(row, 1)));
	outbox_database_end_own(&work);
	return relations;
}

/* The catalog already has the version to which the next script leads. The first script's locks cover the later ones. */
void
outbox_lock_for_update(void)
{
	outbox_lock_together(find_relations(OWN_RELATIONS(MAY_BE_ALTERED)), AccessExclusiveLock);
}

void
outbox_lock_for_reset(void)
{
	outbox_lock_together(find_relations(OWN_RELATIONS("true")), AccessExclusiveLock);
}

/*
 * The relays have left, so an event that commits from now on is dropped without being published. Therefore a drop never
 * releases the sequence to try again. It fails instead, if a transaction in its way wants to enqueue.
 */
void
outbox_lock_for_drop(void)
{
	LockRelationOid(outbox_database_catalog(false)->sequence, AccessExclusiveLock);
	outbox_lock_together(find_relations(OWN_RELATIONS("true")), AccessExclusiveLock);
}

void
outbox_lock_for_cascading_drop(void)
{
	outbox_lock_for_drop();
	outbox_lock_together(find_relations(TABLES_WITH_OUR_TRIGGERS), AccessExclusiveLock);
}

/* outbox.lock_table_tree(target regclass, mode integer), with a mode of storage/lockdefs.h */
Datum
outbox_lock_table(PG_FUNCTION_ARGS)
{
	Oid target = PG_GETARG_OID(0);
	LOCKMODE mode = PG_GETARG_INT32(1);

	PreventCommandDuringRecovery("outbox.lock_table()");
	if (mode < AccessShareLock || mode > AccessExclusiveLock)
		ereport(ERROR, (errcode(ERRCODE_INVALID_PARAMETER_VALUE), errmsg("there is no lock mode %d", mode)));
	if (get_rel_relkind(target) != RELKIND_RELATION && get_rel_relkind(target) != RELKIND_PARTITIONED_TABLE)
		ereport(ERROR,
				(errcode(ERRCODE_WRONG_OBJECT_TYPE),
				 errmsg("%s is not a table", DatumGetCString(DirectFunctionCall1(regclassout, ObjectIdGetDatum(target)))),
				 errhint("Give a table or a partitioned table.")));
	if (!outbox_owns_table(target, GetUserId()))
		aclcheck_error(ACLCHECK_NOT_OWNER, OBJECT_TABLE, get_rel_name(target));
	outbox_lock_together(find_all_inheritors(target, NoLock, NULL), mode);
	PG_RETURN_VOID();
}

static void
run_query(void *query)
{
	outbox_spi_run(query, 0, NULL, NULL);
}

/* outbox.count_giving_way(query text) RETURNS bigint, the query's only value or else its number of rows. It runs as the caller. */
Datum
outbox_count_giving_way(PG_FUNCTION_ARGS)
{
	int64 count;

	outbox_spi_connect();
	outbox_with_deadlock_checks(run_query, text_to_cstring(PG_GETARG_TEXT_PP(0)), 1);
	count = (int64) SPI_processed;
	if (SPI_tuptable != NULL && count == 1 && SPI_tuptable->tupdesc->natts == 1 && SPI_gettypeid(SPI_tuptable->tupdesc, 1) == INT8OID)
		count = DatumGetInt64(outbox_spi_value(0, 1));
	SPI_finish();
	PG_RETURN_INT64(count);
}
