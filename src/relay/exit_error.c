/*
 * exit_error.c
 *	  Keeps the error that has ended a relay, for outbox.health().
 */
#include "relay/exit_error.h"

#include "fmgr.h"
#include "miscadmin.h"
#include "utils/memutils.h"

#include "log/text.h"
#include "runtime/relays.h"

PG_FUNCTION_INFO_V1(outbox_relay_exit_error);

/* A FATAL error cannot be caught. */
static const char *message = "a FATAL error, whose text is in the server log";

/* Monitors get only the primary message, because a detail can quote a row. */
void
outbox_exit_error_keep(void)
{
	MemoryContext caller = MemoryContextSwitchTo(TopMemoryContext);
	const ErrorData *error = CopyErrorData();

	if (error->message != NULL)
		message = error->message;
	MemoryContextSwitchTo(caller);
}

void
outbox_exit_error_report(Oid dboid, bool has_failed)
{
	OutboxDatabase *database = outbox_shmem_find(dboid);

	if (database == NULL)
		return;
	LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
	strlcpy(database->relays->exit_error, has_failed ? message : "", OUTBOX_TEXT_SIZE);
	LWLockRelease(&database->status_lock);
}

/* outbox.relay_exit_error() */
Datum
outbox_relay_exit_error(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);
	char error[OUTBOX_TEXT_SIZE];

	if (database == NULL)
		PG_RETURN_NULL();
	LWLockAcquire(&database->status_lock, LW_SHARED);
	strlcpy(error, database->relays->exit_error, sizeof(error));
	LWLockRelease(&database->status_lock);
	if (error[0] == '\0')
		PG_RETURN_NULL();
	PG_RETURN_DATUM(outbox_text_datum(error));
}
