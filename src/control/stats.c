/*
 * stats.c
 *	  What SQL sees of the meters: counters, latencies, throughput by minute,
 *	  and their reset.
 *
 * All of it is of the current database and comes from shared memory, without a
 * lock but a short one for the errors' texts. Without the preloaded library
 * there is nothing to show.
 */
#include "postgres.h"

#include "catalog/pg_type.h"
#include "fmgr.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "utils/array.h"
#include "utils/builtins.h"

#include "log/text.h"
#include "runtime/meter.h"
#include "runtime/relays.h"

PG_FUNCTION_INFO_V1(outbox_library_version);
PG_FUNCTION_INFO_V1(outbox_relay_counters);
PG_FUNCTION_INFO_V1(outbox_group_counters);
PG_FUNCTION_INFO_V1(outbox_code_counters);
PG_FUNCTION_INFO_V1(outbox_latency_figures);
PG_FUNCTION_INFO_V1(outbox_latency_buckets);
PG_FUNCTION_INFO_V1(outbox_minute_counts);
PG_FUNCTION_INFO_V1(outbox_stats_reset_at);
PG_FUNCTION_INFO_V1(outbox_reset_stats);

static const char *const stage_names[OUTBOX_STAGES] = {"enqueue to commit", "commit to ack", "ack to settle"};

/* Begins a result for put_row(), and returns the current database's shared memory, or NULL. */
static OutboxDatabase *
begin_rows(FunctionCallInfo fcinfo)
{
	InitMaterializedSRF(fcinfo, 0);
	return outbox_shmem_find(MyDatabaseId);
}

static void
put_row(FunctionCallInfo fcinfo, Datum *values, bool *nulls)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;

	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
}

/* outbox.library_version(): of the loaded library, whatever the extension's. */
Datum
outbox_library_version(PG_FUNCTION_ARGS)
{
	PG_RETURN_TEXT_P(cstring_to_text(OUTBOX_VERSION));
}

/* --------------------------------------------------------------- counters */

/* Fills columns with the counters up to this one, and then with the time when an event was published last. */
static void
put_counts(Datum *values, bool *nulls, OutboxCounts *counts, int last)
{
	TimestampTz published = pg_atomic_read_u64(&counts->last_published);

	for (int i = 0; i <= last; i++)
		values[i] = Int64GetDatum(pg_atomic_read_u64(&counts->counts[i]));
	values[last + 1] = TimestampTzGetDatum(published);
	nulls[last + 1] = published == 0;
}

/* outbox.relay_counters(): places that have a relay, or had one that has counted something. */
Datum
outbox_relay_counters(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = begin_rows(fcinfo);

	for (int i = 0; database != NULL && i < OUTBOX_MAX_RELAYS; i++)
	{
		OutboxPlace *place = &database->relays->places[i];
		int			pid = pg_atomic_read_u32(&place->pid);
		bool		any = pid != 0;
		TimestampTz late_since = pg_atomic_read_u64(&place->late_since);
		Datum		values[3 + OUTBOX_COUNTERS + 1] = {Int32GetDatum(i), Int32GetDatum(pid), TimestampTzGetDatum(late_since)};
		bool		nulls[lengthof(values)] = {false, pid == 0, late_since == 0};

		for (int c = 0; c < OUTBOX_COUNTERS; c++)
			any = any || pg_atomic_read_u64(&place->counts.counts[c]) != 0;
		if (!any)
			continue;
		put_counts(values + 3, nulls + 3, &place->counts, OUTBOX_COUNT_CONNECTS);
		put_row(fcinfo, values, nulls);
	}
	return (Datum) 0;
}

/* outbox.group_counters(kind "char"): of streams ('s') or aggregate types ('t'). */
Datum
outbox_group_counters(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = begin_rows(fcinfo);
	uint32		count = database == NULL ? 0 : pg_atomic_read_u32(&database->meters->group_count);

	pg_read_barrier();
	for (uint32 i = 0; i < count; i++)
	{
		OutboxGroup *group = &database->meters->groups[i];
		Datum		values[1 + OUTBOX_COUNTERS + 1] = {outbox_text_datum(group->name)};
		bool		nulls[lengthof(values)] = {false};

		if (group->kind != PG_GETARG_CHAR(0))
			continue;
		put_counts(values + 1, nulls + 1, &group->counts, OUTBOX_COUNT_DEAD);
		put_row(fcinfo, values, nulls);
	}
	return (Datum) 0;
}

/* outbox.code_counters(): failed attempts, by who said so and by code. */
Datum
outbox_code_counters(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = begin_rows(fcinfo);
	OutboxErrorCount *errors = palloc(sizeof(OutboxErrorCount) * OUTBOX_ERROR_CODES);

	if (database == NULL)
		return (Datum) 0;
	LWLockAcquire(&database->status_lock, LW_SHARED);
	memcpy(errors, database->meters->errors, sizeof(OutboxErrorCount) * OUTBOX_ERROR_CODES);
	LWLockRelease(&database->status_lock);
	for (int i = 0; i < OUTBOX_ERROR_CODES; i++)
	{
		const char *class = errors[i].class == OUTBOX_ERROR_NONE ? "duplicate" : outbox_error_class_name(errors[i].class);
		Datum		values[] = {
			CStringGetTextDatum(class),
			outbox_text_datum(errors[i].source),
			Int32GetDatum(errors[i].code),
			Int64GetDatum(errors[i].count),
			TimestampTzGetDatum(errors[i].last_at),
			outbox_text_datum(errors[i].last_error),
		};
		bool		nulls[lengthof(values)] = {false};

		if (errors[i].count > 0)
			put_row(fcinfo, values, nulls);
	}
	return (Datum) 0;
}

/* -------------------------------------------------------------- latencies */

/* A copy to reckon with; returns the number of samples in it. */
static uint64
copy_counts(OutboxHistogram *histogram, uint64 *counts)
{
	uint64		total = 0;

	for (int i = 0; i < OUTBOX_BUCKETS; i++)
		total += counts[i] = pg_atomic_read_u64(&histogram->counts[i]);
	return total;
}

/* The end of the bucket that this part of all samples lies below, in ms; no more than the longest. */
static double
percentile(const uint64 *counts, uint64 total, double part, int64 max)
{
	uint64		below = 0;

	for (int i = 0; i < OUTBOX_BUCKETS; i++)
	{
		below += counts[i];
		if (below >= total * part)
			return Min(outbox_meter_bucket_end(i), max) / 1000.0;
	}
	return max / 1000.0;
}

/* outbox.latency_figures() */
Datum
outbox_latency_figures(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = begin_rows(fcinfo);
	uint64		counts[OUTBOX_BUCKETS];

	for (int stage = 0; database != NULL && stage < OUTBOX_STAGES; stage++)
	{
		OutboxHistogram *histogram = &database->meters->stages[stage];
		uint64		total = copy_counts(histogram, counts);
		int64		max = pg_atomic_read_u64(&histogram->max);
		bool		none = total == 0;
		Datum		values[] = {
			CStringGetTextDatum(stage_names[stage]),
			Int64GetDatum(total),
			Float8GetDatum(none ? 0 : pg_atomic_read_u64(&histogram->sum) / 1000.0 / total),
			Float8GetDatum(percentile(counts, total, 0.5, max)),
			Float8GetDatum(percentile(counts, total, 0.95, max)),
			Float8GetDatum(percentile(counts, total, 0.99, max)),
			Float8GetDatum(max / 1000.0),
		};
		bool		nulls[lengthof(values)] = {false, false, none, none, none, none, none};

		put_row(fcinfo, values, nulls);
	}
	return (Datum) 0;
}

/* Powers of two from 2^7 (128) to 2^29 us (9 minutes): where Prometheus' buckets end. */
#define FIRST_POWER 7
#define LAST_POWER 29
#define POWERS (LAST_POWER - FIRST_POWER + 1)

/* outbox.latency_buckets(): the same as cumulative histograms, in seconds. */
Datum
outbox_latency_buckets(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = begin_rows(fcinfo);
	uint64		counts[OUTBOX_BUCKETS];

	for (int stage = 0; database != NULL && stage < OUTBOX_STAGES; stage++)
	{
		OutboxHistogram *histogram = &database->meters->stages[stage];
		uint64		total = copy_counts(histogram, counts);
		Datum		ends[POWERS];
		Datum		below[POWERS];
		uint64		sum = 0;
		int			bucket = 0;
		Datum		values[5] = {CStringGetTextDatum(stage_names[stage])};
		bool		nulls[lengthof(values)] = {false};

		for (int i = 0; i < POWERS; i++)
		{
			int64		end = INT64CONST(1) << (FIRST_POWER + i);

			for (; outbox_meter_bucket_end(bucket) <= end; bucket++)
				sum += counts[bucket];
			ends[i] = Float8GetDatum(end / 1e6);
			below[i] = Int64GetDatum(sum);
		}
		values[1] = PointerGetDatum(construct_array(ends, POWERS, FLOAT8OID, 8, FLOAT8PASSBYVAL, TYPALIGN_DOUBLE));
		values[2] = PointerGetDatum(construct_array(below, POWERS, INT8OID, 8, FLOAT8PASSBYVAL, TYPALIGN_DOUBLE));
		values[3] = Float8GetDatum(pg_atomic_read_u64(&histogram->sum) / 1e6);
		values[4] = Int64GetDatum(total);
		put_row(fcinfo, values, nulls);
	}
	return (Datum) 0;
}

/* -------------------------------------------------------------- throughput */

/* outbox.minute_counts(): a row for each minute that is kept, oldest first; the last one isn't over yet. */
Datum
outbox_minute_counts(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = begin_rows(fcinfo);
	TimestampTz	now = GetCurrentTimestamp();
	TimestampTz	minute = now - now % USECS_PER_MINUTE - (OUTBOX_MINUTES - 1) * USECS_PER_MINUTE;

	for (; database != NULL && minute <= now; minute += USECS_PER_MINUTE)
	{
		Datum		values[1 + OUTBOX_FLOWS] = {TimestampTzGetDatum(minute)};
		bool		nulls[lengthof(values)] = {false};

		for (int kind = 0; kind < OUTBOX_FLOWS; kind++)
			values[1 + kind] = Int64GetDatum(outbox_meter_minute(database->meters, kind, outbox_meter_minute_of(minute)));
		put_row(fcinfo, values, nulls);
	}
	return (Datum) 0;
}

/* ------------------------------------------------------------------- reset */

/* outbox.stats_reset_at(); NULL: they are as old as the server. */
Datum
outbox_stats_reset_at(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);
	TimestampTz	at = database == NULL ? 0 : pg_atomic_read_u64(&database->meters->reset_at);

	if (at == 0)
		PG_RETURN_NULL();
	PG_RETURN_TIMESTAMPTZ(at);
}

/* outbox.reset_stats() */
Datum
outbox_reset_stats(PG_FUNCTION_ARGS)
{
	OutboxDatabase *database = outbox_shmem_find(MyDatabaseId);

	if (database == NULL)
		PG_RETURN_VOID();
	LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
	outbox_meter_clear(database->meters);
	for (int i = 0; i < OUTBOX_MAX_RELAYS; i++)
		outbox_meter_clear_counts(&database->relays->places[i].counts);
	pg_atomic_write_u64(&database->meters->reset_at, GetCurrentTimestamp());
	LWLockRelease(&database->status_lock);
	PG_RETURN_VOID();
}
