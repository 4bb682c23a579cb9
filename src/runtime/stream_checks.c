/*
 * stream_checks.c
 *	  Tells retention which streams a database's relays cannot check for a loss.
 *
 * All relays of a database watch the same streams, so the latest report counts.
 * Without a recent report, as after a restart, no stream counts as checked.
 */
#include "runtime/stream_checks.h"

#include "common/hashfn.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "utils/builtins.h"

#include "runtime/clock.h"
#include "runtime/settings.h"

PG_FUNCTION_INFO_V1(outbox_stream_is_unchecked);

/* This is longer than the time between an idle relay's looks at its streams, and between two tries of the cleaner. */
#define VALID_US (10 * USECS_PER_MINUTE)

/* If two names have the same hash, retention only waits for both streams. */
static uint32
hash_of(const char *stream)
{
	return hash_bytes((const unsigned char *) stream, (int) strlen(stream));
}

void
outbox_stream_checks_report(OutboxDatabase *database, const char *const *unchecked, int count)
{
	OutboxStreamChecks *checks = &database->relays->checks;
	int64 now = outbox_clock_now();

	Assert(count <= lengthof(checks->unchecked));
	LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
	checks->valid_until = now + VALID_US;
	checks->count = count;
	for (int i = 0; i < count; i++)
		checks->unchecked[i] = hash_of(unchecked[i]);
	LWLockRelease(&database->status_lock);
}

void
outbox_stream_checks_forget(OutboxDatabase *database)
{
	LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
	database->relays->checks.valid_until = OUTBOX_LONG_AGO;
	LWLockRelease(&database->status_lock);
}

/* outbox.stream_is_unchecked(stream text) returns NULL if there is no recent report, and false if the server runs no relays. */
Datum
outbox_stream_is_unchecked(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);
	uint32 hash = hash_of(text_to_cstring(PG_GETARG_TEXT_PP(0)));
	OutboxStreamChecks checks;

	if (outbox_workers == 0)
		PG_RETURN_BOOL(false);
	if (database == NULL)
		PG_RETURN_NULL();
	LWLockAcquire(&database->status_lock, LW_SHARED);
	checks = database->relays->checks;
	LWLockRelease(&database->status_lock);
	if (checks.valid_until < outbox_clock_now())
		PG_RETURN_NULL();
	for (int i = 0; i < checks.count; i++)
	{
		if (checks.unchecked[i] == hash)
			PG_RETURN_BOOL(true);
	}
	PG_RETURN_BOOL(false);
}
