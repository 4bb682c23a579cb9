/*
 * citus.c
 *	  Keeps events and the inbox atomic with the distributed writes of Citus.
 *
 * Citus doesn't count a write to a plain table. If a transaction has written to one
 * worker, that worker commits first, and a crash of the coordinator loses our rows.
 * Any write to a Citus local table makes it commit in two phases instead. Citus
 * remembers that until the transaction ends, also after a rollback to a savepoint.
 * outbox.use_citus() creates such a table, which stays empty.
 */
#include "log/citus.h"

#include "access/htup_details.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_class.h"
#include "commands/extension.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "storage/sinval.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/syscache.h"

#include "log/catalog.h"

/* Citus recognizes the sessions that its nodes open to each other by this application_name, too. */
#define INTERNAL_SESSION "citus_internal gpid="

static bool known_absent = false;

/* CREATE EXTENSION citus creates tables, so every session learns of it here. */
static void
invalidate(Datum arg, Oid relid)
{
	known_absent = false;
}

/* Whether the current database has Citus. Only the answer "no" is cached. */
bool
outbox_citus_is_installed(void)
{
	static bool registered = false;
	uint64 messages = SharedInvalidMessageCounter;
	bool installed;

	if (known_absent)
		return false;
	if (!registered)
		CacheRegisterRelcacheCallback(invalidate, (Datum) 0);
	registered = true;
	installed = OidIsValid(get_extension_oid("citus", true));
	/* The look-up may have brought the news that its answer is out of date. */
	known_absent = !installed && messages == SharedInvalidMessageCounter;
	return installed;
}

/* A superuser writes to the table, so one that another role has created under its name doesn't count. */
static bool
has_table(void)
{
	HeapTuple tuple = SearchSysCache2(RELNAMENSP, CStringGetDatum("two_phase"), ObjectIdGetDatum(get_namespace_oid("outbox_citus", true)));
	bool trusted = tuple != NULL && superuser_arg(((Form_pg_class) GETSTRUCT(tuple))->relowner);

	if (tuple != NULL)
		ReleaseSysCache(tuple);
	return trusted;
}

/* A trigger fires for a write that the sending node knows of. Anything else may be a read to it, which commits at once. */
static void
refuse_outside_trigger(void)
{
	if (DatumGetInt32(OidFunctionCall0(F_PG_TRIGGER_DEPTH)) == 0)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("cannot enqueue or accept an event in a query that Citus has sent to another node"),
				 errdetail("That node could commit even if the transaction fails."),
				 errhint("Call the function in a statement that names no distributed table, within the same transaction.")));
}

/* Called before the transaction writes an event, a row of the inbox or a handler's effects. */
void
outbox_citus_before_write(void)
{
	static FullTransactionId done_in;
	OutboxSavedRole work;

	/* No transaction id is assigned here, because a standby could not do that. */
	if (likely(known_absent) || (FullTransactionIdIsValid(done_in) && FullTransactionIdEquals(done_in, GetTopFullTransactionIdIfAny())))
		return;
	if (!outbox_citus_is_installed())
		return;
	if (strncmp(application_name, INTERNAL_SESSION, strlen(INTERNAL_SESSION)) == 0)
		refuse_outside_trigger();
	else if (has_table())
	{
		outbox_database_begin_own(&work);
		if (SPI_execute("SELECT 1 WHERE outbox.citus_commit_in_two_phases()", false, 0) == SPI_OK_SELECT && SPI_processed > 0)
			done_in = GetTopFullTransactionId();
		outbox_database_end_own(&work);
	}
}
