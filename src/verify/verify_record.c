/*
 * verify_record.c
 *	  Writes the results of a verify to outbox.verify_runs and outbox.verify_finding.
 */
#include "postgres.h"

#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "utils/builtins.h"

#include "verify/verify_private.h"
#include "runtime/wishes.h"

static const char *const kind_names[VERIFY_COUNTS] = {
	[VERIFY_MISSING] = "missing",
	[VERIFY_EXPIRED] = "expired",
	[VERIFY_UNVERIFIABLE] = "unverifiable",
	[VERIFY_DUPLICATED] = "duplicated",
	[VERIFY_OUT_OF_ORDER] = "out_of_order",
};

/* Inside SPI. A stream that is no longer in use has no row yet. */
static void
record_stream(OutboxVerify *verify, const VerifyStream *stream)
{
	Oid types[4 + VERIFY_COUNTS] = {UUIDOID, TEXTOID, TEXTOID, INT8OID};
	Datum values[lengthof(types)] = {UUIDPGetDatum(&verify->job->batch_id), CStringGetTextDatum(stream->name),
									 CStringGetTextDatum(stream->scan.extent.created), Int64GetDatum(stream->scan.extent.last_sequence)};

	for (int i = 0; i < VERIFY_COUNTS; i++)
	{
		types[4 + i] = INT8OID;
		values[4 + i] = Int64GetDatum(stream->counts[i]);
	}
	outbox_spi_run("INSERT INTO outbox.verify_runs SELECT batch_id, $2, started_at, NULL, from_time, to_time, from_position, to_position, repair, last_position"
				   " FROM outbox.verify_runs WHERE batch_id = $1 LIMIT 1 ON CONFLICT DO NOTHING",
				   2, types, values);
	outbox_spi_run("UPDATE outbox.verify_runs SET stream_created = nullif($3, ''), last_sequence = CASE WHEN $3 <> '' THEN $4 END,"
				   " (checked, missing, expired, unverifiable, duplicated, out_of_order, repaired, replayed, unpublished) = ($5, $6, $7, $8, $9, $10, $11, $12, $13)"
				   " WHERE batch_id = $1 AND stream = $2",
				   lengthof(types), types, values);
}

static void
record_streams(OutboxVerify *verify)
{
	for (int i = 0; i < verify->stream_count; i++)
	{
		if (verify->streams[i].listed || verify->streams[i].counts[VERIFY_CHECKED] > 0)
			record_stream(verify, &verify->streams[i]);
	}
}

/* A repair changes the details of the events that it leaves out, and adds those that the first list had no room for. */
static void
record_finding(OutboxVerify *verify, const VerifyFinding *finding, const char *addition)
{
	const VerifyMeaning *meaning = &outbox_verify_reasons[finding->reason];
	int64 event_id[2] = {finding->id.halves[1], finding->id.halves[0]};
	Oid types[] = {UUIDOID, INT8OID, TEXTOID, TEXTOID, UUIDOID, INT8OID, TEXTOID};
	Datum values[] = {UUIDPGetDatum(&verify->job->batch_id), Int64GetDatum(finding->position), CStringGetTextDatum(kind_names[meaning->kind]),
					  CStringGetTextDatum(verify->streams[finding->stream].name), PointerGetDatum(event_id), Int64GetDatum(finding->sequence),
					  CStringGetTextDatum(psprintf("%s%s", meaning->detail, addition))};

	outbox_spi_run("INSERT INTO outbox.verify_finding VALUES ($1, $2, $3, $4, $5, nullif($6, 0), $7)"
				   " ON CONFLICT (batch_id, position, finding) DO UPDATE SET detail = $7",
				   lengthof(types), types, values);
}

/* Records the comparison. A stream without events has only zeros. */
void
outbox_verify_record(OutboxVerify *verify)
{
	Oid types[] = {UUIDOID};
	Datum values[] = {UUIDPGetDatum(&verify->job->batch_id)};

	outbox_replay_begin();
	/* Without the lock, the findings of two runs that end together would both stay. */
	outbox_spi_run("LOCK TABLE outbox.verify_finding IN SHARE ROW EXCLUSIVE MODE", 0, NULL, NULL);
	outbox_spi_run("DELETE FROM outbox.verify_finding WHERE true", 0, NULL, NULL);
	for (int i = 0; i < verify->finding_count; i++)
		record_finding(verify, &verify->findings[i], "");
	outbox_spi_run("UPDATE outbox.verify_runs SET (checked, missing, expired, unverifiable, duplicated, out_of_order, repaired, replayed, unpublished)"
				   " = (0, 0, 0, 0, 0, 0, 0, 0, 0) WHERE batch_id = $1",
				   lengthof(types), types, values);
	record_streams(verify);
	outbox_replay_end();
	verify->recorded = true;
}

/* Counts the repair's current batch up to a position, and forgets the rest of it. Call this outside a transaction. */
void
outbox_verify_record_batch(OutboxVerify *verify, int64 reached)
{
	int size = verify->batch_size;
	bool has_begun = false;

	verify->batch_size = 0;
	verify->batch_number++;
	for (const VerifyAttempt *attempt = verify->batch; attempt < verify->batch + size && attempt->finding.position <= reached; attempt++)
	{
		VerifyStream *target = &verify->streams[attempt->finding.routed];
		bool is_repaired = attempt->finding.reason != VERIFY_NO_ROOM && attempt->finding.reason != VERIFY_REFUSED;

		target->planned = amount_less(target->planned, (OutboxAmount) {1, attempt->finding.bytes});
		verify->attempted = attempt->finding.position;
		verify->streams[attempt->finding.stream].counts[VERIFY_REPAIRED] += is_repaired;
		target->missing_of_others -= is_repaired && attempt->finding.routed != attempt->finding.stream;
		if (!is_repaired && verify->unrepaired++ < VERIFY_LISTED)
		{
			if (!has_begun)
				outbox_replay_begin();
			has_begun = true;
			record_finding(verify, &attempt->finding, attempt->refusal);
		}
	}
	if (has_begun)
		outbox_replay_end();
}

/* Records the repair. Unless it is done, only the events up to the position reached were answered. */
void
outbox_verify_record_end(OutboxVerify *verify, int64 reached, bool done)
{
	Oid types[] = {UUIDOID, INT8OID, TEXTOID, TEXTOID};
	Datum values[lengthof(types)] = {UUIDPGetDatum(&verify->job->batch_id)};

	/* An error in here brings the worker back, which must not fail in the same way again. */
	verify->recorded = false;
	outbox_verify_record_batch(verify, done ? PG_INT64_MAX : reached);
	outbox_replay_begin();
	values[1] = Int64GetDatum(verify->attempted);
	values[2] = CStringGetTextDatum(outbox_verify_reasons[VERIFY_NO_STREAM].detail);
	values[3] = CStringGetTextDatum(outbox_verify_reasons[VERIFY_NOT_THERE].detail);
	outbox_spi_run("UPDATE outbox.verify_finding SET repaired = true WHERE batch_id = $1 AND position <= $2 AND detail IN ($3, $4)",
				   lengthof(types), types, values);
	record_streams(verify);
	if (done)
	{
		outbox_spi_run("UPDATE outbox.verify_runs SET finished_at = pg_catalog.now() WHERE batch_id = $1", 1, types, values);
		/* A lost stream may have held the only copy of other streams' events. A run that leaves one of them missing does not count for its loss. */
		for (int i = 0; i < verify->stream_count; i++)
		{
			values[2] = CStringGetTextDatum(verify->streams[i].name);
			if (verify->streams[i].missing_of_others > 0)
				outbox_spi_run("UPDATE outbox.stream_loss SET runs = pg_catalog.array_remove(runs, $1), unverifiable = NULL WHERE stream = $3 AND $1 = ANY (runs)",
							   3, types, values);
		}
		outbox_spi_run("SELECT WHERE outbox.close_losses($1)", 1, types, values);
		if (SPI_processed > 0)
			outbox_wish(OUTBOX_WISH_RELAYS);
	}
	outbox_replay_end();
}
