/*
 * capture_fit.c
 *	  Has the tables that a transaction has created or altered judged before its commit.
 *
 * A deferred trigger would not do, because migration tools run SET CONSTRAINTS ALL
 * IMMEDIATE between their statements. sql/install/capture/fit.sql has the rules.
 */
#include "capture/capture.h"

#include "access/xact.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"

PG_FUNCTION_INFO_V1(outbox_check_fit_at_commit);

/* The OIDs as the text of an array without its end, in the transaction's memory; NULL if there are none. */
static StringInfo changed_tables = NULL;

static void
check_fit(XactEvent event, void *arg)
{
	StringInfo tables = changed_tables;
	const char *array;

	changed_tables = NULL;
	if (tables == NULL || (event != XACT_EVENT_PRE_COMMIT && event != XACT_EVENT_PRE_PREPARE))
		return;
	/* The transaction may have dropped the extension. */
	if (outbox_database_catalog(true) == NULL)
		return;
	array = psprintf("%s}", tables->data);
	PushActiveSnapshot(GetTransactionSnapshot());
	(void) outbox_rule_query("SELECT outbox.refuse_misfits($1::oid[])", 1, &array);
	PopActiveSnapshot();
}

/* outbox.check_fit_at_commit(relid oid) RETURNS void */
Datum
outbox_check_fit_at_commit(PG_FUNCTION_ARGS)
{
	static bool is_registered = false;

	if (!is_registered)
		RegisterXactCallback(check_fit, NULL);
	is_registered = true;
	if (changed_tables == NULL)
	{
		MemoryContext caller = MemoryContextSwitchTo(TopTransactionContext);

		changed_tables = makeStringInfo();
		MemoryContextSwitchTo(caller);
	}
	appendStringInfo(changed_tables, "%c%u", changed_tables->len == 0 ? '{' : ',', PG_GETARG_OID(0));
	PG_RETURN_VOID();
}
