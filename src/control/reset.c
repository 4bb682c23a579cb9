/*
 * reset.c
 *	  The part of outbox.reset() that SQL can't do: the workers leave, and writers wait.
 */
#include "postgres.h"

#include "fmgr.h"
#include "miscadmin.h"
#include "utils/inval.h"

#include "control/command_locks.h"
#include "control/give_way.h"
#include "log/catalog.h"
#include "log/database.h"
#include "runtime/relays.h"
#include "runtime/settings.h"

PG_FUNCTION_INFO_V1(outbox_reset_begin);

/* outbox.max_pending must not go on counting what a departed relay knew of. */
static void
forget_backlog(OutboxDatabase *database)
{
	for (int i = 0; i < OUTBOX_MAX_RELAYS; i++)
	{
		OutboxPlace *place = &database->relays->places[i];

		if (pg_atomic_read_u32(&place->pid) != 0)
			continue;
		pg_atomic_write_u64(&place->known_pending, 0);
		pg_atomic_write_u64(&place->read_up_to, 0);
	}
}

/* outbox.reset_begin() RETURNS bigint: the highest position that shared memory knows to be used. */
Datum
outbox_reset_begin(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database;

	if (!outbox_allow_reset)
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("outbox.reset() is not allowed in this database"),
				 errdetail("It removes all events, including those that are not published yet."),
				 errhint("In a test database, a superuser can allow it with ALTER DATABASE ... SET outbox.allow_reset = on.")));
	PreventCommandIfReadOnly("outbox.reset()");
	/* Without the preloaded library there are no workers to send away, so only writers must wait. */
	if (outbox_shared != NULL)
		outbox_give_way_until_commit(outbox_lock_for_reset);
	else
		outbox_lock_for_reset();
	/* Sessions must look at outbox.resets again. */
	CacheInvalidateRelcacheByRelid(outbox_database_catalog(false)->id_key);
	database = outbox_database_attach(outbox_database_catalog(false));
	if (database == NULL)
		PG_RETURN_INT64(0);
	forget_backlog(database);
	PG_RETURN_INT64((int64) pg_atomic_read_u64(&database->max_assigned));
}
