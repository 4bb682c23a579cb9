/*
 * verify_erase.c
 *	  One step of outbox.erase() in verify's worker: the database's part, or one stream.
 *
 * The caller's transaction can commit nothing while it waits, so the steps run here.
 * This file only picks the messages that name the aggregate, or none. outbox.erase_judge()
 * decides which of them are proven to be its own, and a second scan deletes those.
 */
#include "postgres.h"

#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "utils/builtins.h"
#include "utils/memutils.h"

#include "log/log.h"
#include "verify/verify_private.h"
#include "runtime/meter.h"
#include "runtime/test_points.h"

static BrokerErasure erasure;
static StringInfoData sequences; /* an array of int64 */
static int64 unproven;
static int64 unnamed;

/* Inside SPI. $1 is the step, $2 the stream, and $3 the argument. */
static void
run(const OutboxVerify *verify, const char *query, const char *argument)
{
	Oid types[] = {TEXTOID, TEXTOID, TEXTOID};
	Datum values[] = {CStringGetTextDatum(verify->order->step), CStringGetTextDatum(verify->order->stream), CStringGetTextDatum(argument)};

	outbox_spi_run(query, lengthof(types), types, values);
}

static const char *
text_at(uint64 row, int column)
{
	const char *text = outbox_spi_text(row, column);

	return text == NULL ? "" : outbox_event_utf8(text);
}

static void
add_candidate(StringInfo json, const OutboxSighting *seen, int64 flags)
{
	char id[37];

	outbox_encode_uuid(seen->event_id, id);
	appendStringInfo(json, "%s{\"sequence\":%lld,\"event_id\":\"%s\",\"position\":%lld,\"stored_us\":%lld,\"subject\":%llu,"
						   "\"has_source\":%d,\"has_batch\":%d,\"has_attributes\":%d,\"waits\":%d}",
					 json->len == 0 ? "" : ",", (long long) seen->sequence, id, (long long) seen->position, (long long) seen->stored_at,
					 (unsigned long long) seen->subject, (flags & VERIFY_HAS_OUR_SOURCE) != 0, (flags & VERIFY_HAS_OUR_BATCH) != 0,
					 seen->has_attributes, seen->kind == OUTBOX_COPY_WAITING);
}

/* Takes the next sightings of the scan. Call this outside a transaction. */
static void
take_sightings(OutboxVerify *verify, const OutboxSighting *sightings, size_t count)
{
	StringInfoData json;

	MemoryContextSwitchTo(TopMemoryContext);
	initStringInfo(&json);
	for (const OutboxSighting *seen = sightings; seen < sightings + count; seen++)
	{
		if (seen->names_erased || !seen->has_attributes)
			add_candidate(&json, seen, outbox_verify_identity_flags(verify, seen));
	}
	if (json.len > 0)
	{
		outbox_replay_begin();
		run(verify, "SELECT * FROM outbox.erase_judge($1::jsonb, $2, $3::jsonb)", psprintf("[%s]", json.data));
		for (uint64 i = 0; i < SPI_processed; i++)
		{
			int64 sequence = pg_strtoint64(text_at(i, 1));

			if (text_at(i, 2)[0] == 't')
				appendBinaryStringInfo(&sequences, (const char *) &sequence, sizeof(sequence));
			unproven += text_at(i, 2)[0] == 'f';
			unnamed += text_at(i, 2)[0] == '\0';
		}
		outbox_replay_end();
	}
	pfree(json.data);
}

/* A scan that has failed may have read another life of the stream, so nothing is deleted then. */
static void
erase_stream(OutboxVerify *verify, bool dry_run)
{
	static VerifyStream stream;
	BrokerScanResult deletion = {0};

	strlcpy(stream.name, verify->order->stream, sizeof(stream.name));
	verify->streams = &stream;
	verify->erasure = &erasure;
	verify->take = take_sightings;
	outbox_verify_identity_begin(verify);
	MemoryContextSwitchTo(TopMemoryContext);
	initStringInfo(&sequences);
	(void) outbox_verify_read_stream(verify, &stream);
	OUTBOX_TEST_POINT("erase-read-stream");
	CHECK_FOR_INTERRUPTS();
	erasure.sequences = (int64_t *) sequences.data;
	erasure.count = sequences.len / (int) sizeof(int64);
	erasure.created = stream.scan.extent.created;
	if (!dry_run && erasure.count > 0 && stream.scan.end == BROKER_SCAN_READ)
		(void) outbox_verify_scan(verify, &stream, "", &deletion);
	/* outbox.erase_stream() reads this. */
	snprintf(verify->order->erasure, sizeof(verify->order->erasure), "%lld %lld %lld %lld %d %d %d %d\n%s", (long long) erasure.count,
			 (long long) deletion.deleted, (long long) unproven, (long long) unnamed, stream.scan.end == BROKER_SCAN_READ,
			 stream.scan.end == BROKER_SCAN_NO_STREAM, stream.scan.end == BROKER_SCAN_UNREAD,
			 stream.scan.extent.unsafe_to_overwrite || deletion.extent.unsafe_to_overwrite, deletion.text[0] != '\0' ? deletion.text : stream.scan.text);
}

/* The counters of errors keep the last text of an outside relay, which may quote any event. */
static void
erase_counted_errors(OutboxDatabase *database)
{
	LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
	for (int i = 0; i < OUTBOX_ERROR_CODES; i++)
	{
		if (strstr(database->meters->errors[i].last_error, "outside relay: ") != NULL)
			strcpy(database->meters->errors[i].last_error, "erased");
	}
	LWLockRelease(&database->status_lock);
}

/* The result takes the place of the step. */
void
outbox_verify_erase(OutboxVerify *verify)
{
	VerifyOrder *order = verify->order;
	bool dry_run;

	outbox_replay_begin();
	run(verify, "SELECT $1::jsonb @> '{\"dry_run\": true}', CASE WHEN $2 = '' THEN outbox.erase_step($1::jsonb) END, $1::jsonb->>'type', $1::jsonb->>'id'", "");
	(void) outbox_encode_ce_value(text_at(0, 3), erasure.type, sizeof(erasure.type));
	(void) outbox_encode_ce_value(text_at(0, 4), erasure.id, sizeof(erasure.id));
	dry_run = text_at(0, 1)[0] == 't';
	if (order->stream[0] == '\0')
		strlcpy(order->erasure, text_at(0, 2), sizeof(order->erasure));
	outbox_replay_end();
	if (order->stream[0] != '\0')
		erase_stream(verify, dry_run);
	else
		erase_counted_errors(verify->database);
}
