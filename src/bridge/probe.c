/*
 * probe.c
 *	  Replaces the reads of an idle source with probes.
 *
 * A request that got no answer gets none again until the source changes, or until
 * its receipt is due for renewal. A probe asks for the former in a few bytes. A
 * full read once a second finds the latter, and whatever else a probe can miss.
 */
#include "bridge/probe.h"

#include "datatype/timestamp.h"
#include "utils/builtins.h"
#include "utils/memutils.h"

#include "runtime/clock.h"
#include "source/source.h"

#define FULL_READ_US USECS_PER_SEC

static bool has_stamp;
static int32 stamp;
static char *unanswered; /* the gist of the last read, if that has succeeded without an answer */
static int64 read_at;

void
outbox_probe_set_stamp(const char *text)
{
	has_stamp = text != NULL;
	if (has_stamp)
		stamp = pg_strtoint32(text);
}

static bool
may_probe(const char *gist)
{
	return has_stamp && gist != NULL && unanswered != NULL && strcmp(gist, unanswered) == 0 &&
		outbox_clock_now() - read_at < FULL_READ_US;
}

const char *
outbox_probe_or_read(const char *conninfo, const char *request, const char *gist)
{
	const char *error = NULL;

	if (may_probe(gist) && (error = outbox_source_probe(stamp)) == NULL && outbox_source_rows() == 0)
		return NULL;
	if (unanswered != NULL)
		pfree(unanswered);
	unanswered = NULL;
	if (error != NULL)
		return error;
	read_at = outbox_clock_now();
	error = outbox_source_read(conninfo, request);
	if (error == NULL && outbox_source_rows() == 0 && gist != NULL)
		unanswered = MemoryContextStrdup(TopMemoryContext, gist);
	return error;
}
