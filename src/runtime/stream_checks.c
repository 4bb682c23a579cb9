/*
 * stream_checks.c
 *	  Tells retention which streams a database's relays cannot check for a loss.
 *
 * A relay may know nothing of what another one has published. So the report of each
 * running relay counts. That of a relay that has left counts until there is a later one.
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

/* An empty report is written again only after this time. */
#define RENEW_US USECS_PER_SEC

/* If two names have the same hash, retention only waits for both streams. */
static uint32
hash_of(const char *stream)
{
	return hash_bytes((const unsigned char *) stream, (int) strlen(stream));
}

void
outbox_stream_checks_report(OutboxDatabase *database, int place, const char *const *unchecked, int count)
{
	OutboxStreamChecks *checks = &database->relays->checks[place];
	int64 valid_until = outbox_clock_now() + VALID_US;

	Assert(place < OUTBOX_SERVER_RELAYS && count <= lengthof(checks->unchecked));
	/* Only this relay writes here, so it reads without the lock. */
	if (count == 0 && checks->count == 0 && valid_until - checks->valid_until < RENEW_US)
		return;
	LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
	checks->valid_until = valid_until;
	checks->count = count;
	for (int i = 0; i < count; i++)
		checks->unchecked[i] = hash_of(unchecked[i]);
	LWLockRelease(&database->status_lock);
}

void
outbox_stream_checks_forget(OutboxDatabase *database, int place)
{
	LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
	database->relays->checks[place].valid_until = OUTBOX_LONG_AGO;
	LWLockRelease(&database->status_lock);
}

static bool
lists(const OutboxStreamChecks *checks, uint32 hash)
{
	for (int i = 0; i < checks->count; i++)
	{
		if (checks->unchecked[i] == hash)
			return true;
	}
	return false;
}

/* outbox.stream_is_unchecked(stream text) returns NULL if there is no recent report, and false if the server runs no relays. */
Datum
outbox_stream_is_unchecked(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);
	uint32 hash = hash_of(text_to_cstring(PG_GETARG_TEXT_PP(0)));
	OutboxStreamChecks checks[OUTBOX_SERVER_RELAYS];
	const OutboxStreamChecks *latest = NULL;
	int64 now = outbox_clock_now();

	if (outbox_workers == 0)
		PG_RETURN_BOOL(false);
	if (database == NULL)
		PG_RETURN_NULL();
	LWLockAcquire(&database->status_lock, LW_SHARED);
	memcpy(checks, database->relays->checks, sizeof(checks));
	LWLockRelease(&database->status_lock);
	for (int i = 0; i < OUTBOX_SERVER_RELAYS; i++)
	{
		if (checks[i].valid_until < now)
			continue;
		if (pg_atomic_read_u32(&database->relays->places[i].pid) != 0 && lists(&checks[i], hash))
			PG_RETURN_BOOL(true);
		if (latest == NULL || checks[i].valid_until > latest->valid_until)
			latest = &checks[i];
	}
	if (latest == NULL)
		PG_RETURN_NULL();
	PG_RETURN_BOOL(lists(latest, hash));
}
