/*
 * replay_erased.c
 *	  The events that no replay and no repair may send, because outbox.erase() has erased them.
 *
 * The run asks just before it sends a message. That covers every source, and
 * also the messages that were built before the erasure.
 */
#include "postgres.h"

#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "utils/builtins.h"
#include "utils/hsearch.h"

#include "log/log.h"
#include "replay/replay_sources.h"
#include "runtime/replayers.h"

#define OF_JOB_SOURCE "SELECT *, outbox.aggregate_hash(aggregate_type, aggregate_id) FROM outbox.erased_from($1)"

/* The positions of other sidecars are exact too, but lie before the log. A spare notes those above its own apart. */
#define ACROSS_TAKEOVERS \
	"SELECT aggregate_type, aggregate_id, greatest(position, (source_cut->'position')::bigint), -9e18::bigint," \
	" outbox.aggregate_hash(aggregate_type, aggregate_id) FROM outbox.erasures"

/* An aggregate's events are erased up to this position, and up to this time. */
typedef struct Erased
{
	uint64 aggregate;
	int64 position;
	int64 created_at;
} Erased;

static HTAB *erased = NULL;

static void
add_erasure(HeapTuple tuple, TupleDesc desc)
{
	OutboxRow row = {.aggregate_type = outbox_event_utf8(SPI_getvalue(tuple, desc, 1)), .aggregate_id = outbox_event_utf8(SPI_getvalue(tuple, desc, 2))};
	bool isnull;
	uint64 hashes[] = {outbox_source_aggregate(&row), DatumGetUInt64(SPI_getbinval(tuple, desc, 5, &isnull))};

	for (int i = 0; i < lengthof(hashes); i++)
	{
		Erased *entry = hash_search(erased, &hashes[i], HASH_ENTER, NULL);

		entry->position = DatumGetInt64(SPI_getbinval(tuple, desc, 3, &isnull));
		entry->created_at = DatumGetInt64(SPI_getbinval(tuple, desc, 4, &isnull));
	}
}

/*
 * Reads the erasures at first, and again whenever the replayers were called. Returns whether one was made since the
 * job was requested. Call this outside a transaction.
 */
bool
outbox_replay_load_erasures(const OutboxReplayJob *job, OutboxDatabase *database)
{
	static uint32 loaded_calls;
	static bool is_recent;
	uint32 calls = pg_atomic_read_u32(&database->replayers->replay_calls);
	HASHCTL shape = {.keysize = sizeof(uint64), .entrysize = sizeof(Erased)};
	Oid type = TEXTOID;
	Datum source;

	if (erased != NULL && calls == loaded_calls)
		return is_recent;
	loaded_calls = calls;
	if (erased == NULL)
		erased = hash_create("outbox erasures", 64, &shape, HASH_ELEM | HASH_BLOBS);
	outbox_replay_begin();
	source = CStringGetTextDatum(job->source);
	if (SPI_execute_with_args(job->takeover_position > 0 ? ACROSS_TAKEOVERS : OF_JOB_SOURCE, 1, &type, &source, NULL, false, 0) != SPI_OK_SELECT)
		elog(ERROR, "could not read outbox.erasures");
	for (uint64 i = 0; i < SPI_processed; i++)
		add_erasure(SPI_tuptable->vals[i], SPI_tuptable->tupdesc);
	outbox_spi_run(psprintf("SELECT FROM outbox.erasures e, outbox.replay_job j WHERE j.batch_id = '%s' AND e.erased_at > j.requested_at LIMIT 1", job->id),
				   0, NULL, NULL);
	is_recent = SPI_processed > 0;
	outbox_replay_end();
	return is_recent;
}

/* The aggregate's hash is that of outbox_source_aggregate(), or that of the log. */
bool
outbox_replay_is_erased(uint64 aggregate, int64 position, int64 created_at)
{
	const Erased *entry = hash_search(erased, &aggregate, HASH_FIND, NULL);

	return entry != NULL && (position <= entry->position || created_at <= entry->created_at);
}
