/*
 * choice.c
 *	  Chooses the bridge's next call to the source, and its time.
 *
 * While events flow, the cheap outbox.source_next() fetches them. It tells the
 * source nothing and learns nothing else. So outbox.source_read() still does the
 * bookkeeping once a second: it brings the outcomes, trims, and renews the lease.
 * An idle source gets reads and probes only.
 */
#include "bridge/choice.h"

#include "datatype/timestamp.h"
#include "utils/memutils.h"

#include "bridge/probe.h"
#include "bridge/statement.h"
#include "log/catalog.h"
#include "runtime/clock.h"
#include "runtime/settings.h"

#define IDLE_NAP_MS 50 /* an idle source is asked so often, unless the interval is longer */

#define BOOKKEEPING_US USECS_PER_SEC
#define IDLE_US USECS_PER_SEC
#define LARGE_PAGE_ROWS 100
#define MIN_PAUSE_US INT64CONST(100000)
#define MAX_PAUSE_US (10 * USECS_PER_MINUTE)
#define NEVER PG_INT64_MAX

static char *standing; /* the lasting keys of the answer that has offered outbox.source_next(); NULL without an offer */
static int64 paused_until; /* outbox.source_next() has declined or failed */
static int64 bookkeeping_at = NEVER; /* it has made receipts since the last read that got an answer */
static int64 looked_at; /* when the last call began that asked for events */
static int64 active_at; /* when the last event came */
static int64 large_page_at;
static bool is_behind; /* the last call brought as many events as a page can have */

static bool
may_call_next(int64 now)
{
	return standing != NULL && now >= paused_until && now - active_at < IDLE_US;
}

/*
 * One report a second is enough, unless pages are large: a backfill may be waiting for their outcomes. That does not
 * matter while this worker is behind, and reports would then slow it down.
 */
bool
outbox_choice_is_report_due(int64 report_at)
{
	int64 now = outbox_clock_now();
	bool may_be_awaited = !is_behind && now - large_page_at < 2 * BOOKKEEPING_US;
	bool can_wait = bookkeeping_at != NEVER && may_call_next(now) && !may_be_awaited;

	return now >= bookkeeping_at || (now >= report_at && !can_wait);
}

static const char *
keep_column(const OutboxRequest *request, int column)
{
	return outbox_spi_is_null(0, column) ? NULL : MemoryContextStrdup(request->context, outbox_spi_text(0, column));
}

/*
 * Returns false if the report cannot wait. Of the outcomes, only "published" can. A page is stored with "unreported",
 * because outbox.bridge_advance() forgets the events whose outcomes are in the request.
 */
static bool
prepare_next(OutboxRequest *request, const char *report)
{
	/* RESERVE: the margin is that of outbox.source_answer(). */
	static OutboxBridgeStatement split = {
		"SELECT request - ARRAY(SELECT jsonb_object_keys(report)),"
		" request#>>'{receipt, id}', request#>>'{receipt, at}', coalesce(((request->>'given')::bigint[])[2], 0),"
		" (request->'position')::bigint + (request->'rows')::bigint + 1000, request->>'rows'"
		" FROM (SELECT $1::jsonb, $2::jsonb OFFSET 0) r (request, report)"
		" WHERE NOT report ? 'more' AND NOT report @? '$.outcomes[*] ? (@.outcome != \"published\")'"};

	if (!outbox_bridge_run(&split, (const char *[]) {request->text, report, NULL}))
		return false;
	request->unreported = keep_column(request, 1);
	for (int i = 0; i < OUTBOX_NEXT_ARGUMENTS; i++)
		request->next_arguments[i] = keep_column(request, 2 + i);
	return true;
}

/* The fresh receipts of outbox.source_next() make the source seem quiet, so it would not answer by itself. */
static void
insist(OutboxRequest *request)
{
	static OutboxBridgeStatement add = {"SELECT $1::jsonb || $2::jsonb"};
	const char *keys = request->leaves_page ? "{\"more\": true, \"no_page\": true}" : "{\"more\": true}";

	(void) outbox_bridge_run(&add, (const char *[]) {request->text, keys, NULL});
	request->text = keep_column(request, 1);
	request->gist = NULL;
}

void
outbox_choice_complete(OutboxRequest *request, const char *report)
{
	int64 now = outbox_clock_now();
	bool is_offered = may_call_next(now);
	bool left_last_page = request->leaves_page;

	request->unreported = NULL;
	request->leaves_page = false;
	if (now < bookkeeping_at && (!is_offered || prepare_next(request, report)))
		return;
	/* Constant reports would starve the events, so two reads in a row never leave their pages. */
	request->leaves_page = is_offered && !left_last_page;
	insist(request);
}

/* Each failure stops the relays for a moment, so a lasting one is tried more and more rarely. */
static const char *
call_next(const OutboxRequest *request, OutboxCall *call)
{
	static int64 pause_us = MIN_PAUSE_US;
	bool is_declined;
	const char *error = outbox_source_next(request->next_arguments, standing, &is_declined);

	*call = is_declined ? CALL_DECLINED : CALL_NEXT;
	pause_us = error == NULL ? MIN_PAUSE_US : Min(4 * pause_us, MAX_PAUSE_US);
	if (error != NULL || is_declined)
	{
		paused_until = outbox_clock_now() + pause_us;
		outbox_choice_drop_offer();
	}
	return error;
}

const char *
outbox_choice_call(const OutboxRequest *request, OutboxCall *call)
{
	int64 began = outbox_clock_now();
	const char *error;

	*call = CALL_READ;
	if (request->unreported != NULL && may_call_next(began))
		error = call_next(request, call);
	else
		error = outbox_probe_or_read(request->conninfo, request->text, request->gist);
	if (error != NULL)
		return error;
	if (!request->leaves_page)
		looked_at = began;
	if (outbox_source_rows() > 0)
		bookkeeping_at = *call == CALL_NEXT ? Min(bookkeeping_at, began + BOOKKEEPING_US) : NEVER;
	if (outbox_source_rows() > 1)
		active_at = outbox_clock_now();
	if (outbox_source_rows() > LARGE_PAGE_ROWS)
		large_page_at = active_at;
	is_behind = outbox_source_rows() > OUTBOX_PAGE_ROWS;
	return NULL;
}

/*
 * outbox.bridge_advance() replaces all that it has kept of the last answer. So the answer of a cheap page repeats the
 * read's, except for the keys that describe one call.
 */
void
outbox_choice_take_offer(const char *answer, int backend)
{
	static OutboxBridgeStatement lasting = {
		"SELECT ($1::jsonb #- '{queues, list}')"
		" - '{receipt, reserved, above, more, lag, has_page, stamp, next, configuration, erased, requests}'::text[]"};

	outbox_choice_drop_offer();
	(void) outbox_bridge_run(&lasting, (const char *[]) {answer, NULL});
	standing = MemoryContextStrdup(TopMemoryContext, outbox_spi_text(0, 1));
	outbox_source_note_backend(backend);
}

void
outbox_choice_drop_offer(void)
{
	if (standing != NULL)
		pfree(standing);
	standing = NULL;
}

/* PACE: a read costs the source as much as many events do, so reads keep their interval. The naps grow with the time since the last event. */
long
outbox_choice_nap(OutboxCall last)
{
	int64 now = outbox_clock_now();
	long longest = Min(2 * outbox_bridge_read_interval, IDLE_NAP_MS);
	long shortest = Max(outbox_bridge_read_interval - (now - looked_at) / 1000, OUTBOX_MIN_NAP_MS);

	/* The bookkeeping goes into the pause between two pages, so that it delays no event. */
	if (last == CALL_NEXT && bookkeeping_at <= looked_at + outbox_bridge_read_interval * INT64CONST(1000))
	{
		bookkeeping_at = now;
		return 0;
	}
	return Max(Min((now - active_at) / 8000, longest), shortest);
}
