/*
 * retire.c
 *	  The steps of retention: rotation, sealing, retirement of a range.
 *
 * A range is what one child of the log holds, and goes as a whole, by TRUNCATE
 * together with its ledger twin. Only the cleaner calls this, one at a time per
 * database. Each step is a short transaction, after which the next cleaner can
 * go on. None queues for a lock: what can't be had is tried again later.
 *
 * What must outlive its child (pending, retried, blocked and parked events,
 * dead letters) is copied into the current one, if it is little. The copy comes
 * before the exclusive lock, which is held for the TRUNCATE only; what may have
 * changed meanwhile is looked at again under it. What takes longer the larger a
 * range is, counting it and freeing its files, is done in steps, with pauses.
 */
#include "retention/retire.h"

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "storage/lmgr.h"

#include "log/ring.h"
#include "retention/archive.h"
#include "retention/reclaim.h"
#include "runtime/children.h"
#include "runtime/clock.h"
#include "runtime/extension.h"
#include "runtime/relays.h"
#include "runtime/test_points.h"
#include "runtime/wishes.h"
#include "runtime/worker.h"

/* So many children are left free by outbox.purge() while it can't remove what it closes. */
#define SPARE 3

/* A relay reads a range for a moment at any time, so outbox.purge() tries for the locks so often. */
#define LOCK_TRIES 20
#define LOCK_PAUSE_MS 50

/* Delivery rows looked at in one transaction. */
#define SWEEP_BATCH 10000

/* Events counted in one. */
#define COUNT_BATCH 20000

/* While others write, and for a while after, a step is followed by a pause of so many times its length. */
#define PAUSE_FACTOR 15
#define MAX_PAUSE_US INT64CONST(100000)
#define BUSY_US INT64CONST(2000000)

/* The answer to a query of one boolean. */
static bool
is_true(const char *query, int count, Oid *types, Datum *values)
{
	outbox_spi_run(query, count, types, values);
	return DatumGetBool(outbox_spi_result(1, BoolGetDatum(false)));
}

/* ------------------------------------------------------------------- ring */

int
outbox_retire_ranges(const OutboxRetention *retention, OutboxRangeRow *rows)
{
	int			count;

	outbox_spi_run("SELECT child, generation, opened_at, closed_at IS NOT NULL, last_position IS NOT NULL FROM outbox.ring"
				   " ORDER BY generation",
				   0, NULL, NULL);
	count = (int) Min(SPI_processed, OUTBOX_CHILDREN);
	for (int i = 0; i < count; i++)
	{
		rows[i].child = DatumGetInt16(outbox_spi_value(i, 1));
		rows[i].generation = DatumGetInt64(outbox_spi_value(i, 2));
		rows[i].opened_at = DatumGetTimestampTz(outbox_spi_value(i, 3));
		rows[i].closed = DatumGetBool(outbox_spi_value(i, 4));
		rows[i].sealed = DatumGetBool(outbox_spi_value(i, 5));
	}
	outbox_ring_load(retention->database);
	return count;
}

/* What was committed becomes known to enqueue and relays. Should the cleaner end before, the next one does it. */
static void
follow_table(const OutboxRetention *retention)
{
	if (!outbox_retire_begin(retention))
		return;
	outbox_ring_load(retention->database);
	outbox_retire_commit();
}

/* A child that holds nothing at all, not even what nobody can see; -1: none. */
static int
free_child(const OutboxRangeRow *rows, int count)
{
	int			last = count == 0 ? 0 : rows[count - 1].child;

	for (int i = 1; i < OUTBOX_CHILDREN; i++)
	{
		int			child = (last + i) % OUTBOX_CHILDREN;
		bool		used = false;

		for (int r = 0; r < count; r++)
			used = used || rows[r].child == child;
		if (used)
			continue;
		outbox_spi_run(psprintf("SELECT pg_catalog.pg_relation_size('outbox.log_%1$d') + pg_catalog.pg_relation_size('outbox.ledger_%1$d')", child),
					   0, NULL, NULL);
		if (DatumGetInt64(outbox_spi_result(1, Int64GetDatum(1))) == 0)
			return child;
	}
	return -1;
}

/* Since when a child takes events: the row in the ring, or before the first rotation its oldest event. DT_NOEND: it is empty. */
static TimestampTz
current_since(const OutboxRangeRow *current, int child)
{
	TimestampTz oldest;

	outbox_spi_run(psprintf("SELECT created_at FROM outbox.log_%d ORDER BY position LIMIT 1", child), 0, NULL, NULL);
	oldest = DatumGetTimestampTz(outbox_spi_result(1, TimestampTzGetDatum(DT_NOEND)));
	return current == NULL || oldest == DT_NOEND ? oldest : current->opened_at;
}

/*
 * Whether the current child is old enough to be closed. Events that were only
 * carried over are no reason for that, until one is published or has expired.
 */
static bool
is_time_to_close(const OutboxRetention *retention, int child, TimestampTz since, TimestampTz opened_before)
{
	Oid			types[] = {TIMESTAMPTZOID, TIMESTAMPTZOID, TIMESTAMPTZOID, TIMESTAMPTZOID};
	Datum		values[] = {TimestampTzGetDatum(since), TimestampTzGetDatum(opened_before), TimestampTzGetDatum(retention->before),
					  TimestampTzGetDatum(retention->dead_before)};

	return is_true(psprintf("SELECT CASE WHEN $1 <@ outbox.stamps_since($2) THEN false"
							" WHEN EXISTS (SELECT FROM outbox.ledger_%1$d) THEN true"
							" WHEN (SELECT created_at >= $1 AND position > (SELECT coalesce(max(last_position), 0) FROM outbox.purges)"
							"       FROM outbox.log_%1$d ORDER BY position DESC LIMIT 1) THEN true"
							" ELSE outbox.range_has_expired(%1$d, $3, $4) END",
							child),
				   lengthof(types), types, values);
}

/*
 * Whether outbox.purge() shall close a child: all that was published is old
 * enough, or a part is, and there are children to spare. Calls that come too
 * often must not use up the ring.
 */
static bool
is_worth_closing(const OutboxRetention *retention, int child, bool can_spare)
{
	Oid			types[] = {TIMESTAMPTZOID, TIMESTAMPTZOID};
	Datum		values[] = {TimestampTzGetDatum(retention->before), TimestampTzGetDatum(retention->dead_before)};

	return is_true(psprintf("SELECT coalesce(pg_catalog.%1$s(NOT settled_at <@ (SELECT outbox.stamps_since($1))), outbox.range_has_expired(%2$d, $1, $2))"
							" FROM outbox.ledger_%2$d",
							can_spare ? "bool_or" : "bool_and", child),
				   lengthof(types), types, values);
}

void
outbox_retire_rotate(const OutboxRetention *retention, TimestampTz opened_before, bool forced)
{
	OutboxRangeRow rows[OUTBOX_CHILDREN];
	OutboxRangeRow *current;
	int			count;
	int			child;
	int			next;
	TimestampTz since;
	bool		wanted;

	if (!outbox_retire_begin(retention))
		return;
	count = outbox_retire_ranges(retention, rows);
	current = count == 0 ? NULL : &rows[count - 1];
	child = current == NULL ? 0 : current->child;
	since = current_since(current, child);
	if (forced)
		wanted = is_worth_closing(retention, child, count <= OUTBOX_CHILDREN - SPARE);
	else
		wanted = since != DT_NOEND && is_time_to_close(retention, child, since, opened_before);
	if (!wanted || (next = free_child(rows, count)) < 0)
	{
		outbox_retire_commit();
		return;
	}
	if (current == NULL)
	{
		Oid			type = TIMESTAMPTZOID;
		Datum		opened_at = TimestampTzGetDatum(since == DT_NOEND ? GetCurrentTimestamp() : since);

		outbox_spi_run("INSERT INTO outbox.ring (child, generation, opened_at) VALUES (0, 1, $1)", 1, &type, &opened_at);
	}
	outbox_spi_run("UPDATE outbox.ring SET closed_at = pg_catalog.clock_timestamp() WHERE closed_at IS NULL", 0, NULL, NULL);
	outbox_spi_run(psprintf("INSERT INTO outbox.ring (child, generation, opened_at)"
							" SELECT %d, max(generation) + 1, pg_catalog.clock_timestamp() FROM outbox.ring",
							next),
				   0, NULL, NULL);
	OUTBOX_TEST_POINT("rotate");
	outbox_retire_commit();
	OUTBOX_TEST_POINT("rotated");
	/* Enqueue goes to the new one from here on. */
	follow_table(retention);
}

bool
outbox_retire_seal(const OutboxRetention *retention, int child)
{
	if (!outbox_retire_begin(retention))
		return false;
	if (!ConditionalLockRelationOid(outbox_database_catalog(false)->log[child], ShareLock))
	{
		AbortCurrentTransaction();
		return false;
	}
	outbox_spi_run(psprintf("UPDATE outbox.ring SET last_position = coalesce((SELECT max(position) FROM outbox.log_%1$d), 0) WHERE child = %1$d",
							child),
				   0, NULL, NULL);
	OUTBOX_TEST_POINT("seal");
	outbox_retire_commit();
	follow_table(retention);
	return true;
}

/* ------------------------------------------------------------------- steps */

/* Of work that is done in steps. */
typedef struct Pace
{
	int64		step_began;
	TransactionId next_xid;		/* it moves when anybody writes, in any database: all share the disk */
	int64		busy_until;
	int64		paused_us;
} Pace;

static Pace
begin_steps(void)
{
	return (Pace) {outbox_clock_now(), ReadNextTransactionId()};
}

/* Between two steps, outside of transactions: leaves processor and disk to those who write. */
static void
make_room(Pace *pace)
{
	int64		now = outbox_clock_now();
	TransactionId next_xid = ReadNextTransactionId();

	if (next_xid != pace->next_xid)
		pace->busy_until = now + BUSY_US;
	pace->next_xid = next_xid;
	if (now < pace->busy_until && !outbox_retire_is_late(pace->paused_us))
		outbox_worker_pause(Min(PAUSE_FACTOR * (now - pace->step_began), MAX_PAUSE_US) / 1000, OUTBOX_WAIT_EVENT("OutboxCleanerPause"));
	outbox_worker_check(0);
	pace->step_began = outbox_clock_now();
	pace->paused_us += pace->step_began - now;
}

/* Of a sealed child. -1: the extension is gone. */
static int64
count_events(const OutboxRetention *retention, int child)
{
	Oid			types[] = {INT8OID, INT4OID};
	Datum		values[] = {Int64GetDatum(PG_INT64_MIN), Int32GetDatum(COUNT_BATCH)};
	int64		events = 0;

	for (Pace pace = begin_steps(); outbox_retire_begin(retention); make_room(&pace))
	{
		int64		count;
		int64		last;

		outbox_spi_run(psprintf("SELECT pg_catalog.count(*), max(position)"
								" FROM (SELECT position FROM outbox.log_%d WHERE position > $1 ORDER BY position LIMIT $2) batch",
								child),
					   lengthof(types), types, values);
		count = DatumGetInt64(outbox_spi_result(1, Int64GetDatum(0)));
		last = DatumGetInt64(outbox_spi_result(2, Int64GetDatum(0)));
		outbox_retire_commit();
		events += count;
		if (count < COUNT_BATCH)
			return events;
		values[0] = Int64GetDatum(last);
	}
	return -1;
}

/* ------------------------------------------------------------------ retire */

/* What is to stay of a child. The ledger goes with the rest, so it must not change for these events. */
typedef struct Kept
{
	Datum positions;
	int count;
	Datum buckets; /* of the ledger, which they are in */
	Datum ledger_rows; /* in those buckets */
} Kept;

static Kept
read_kept(const OutboxRetention *retention, int child)
{
	Oid			types[] = {INT4OID, TIMESTAMPTZOID, TIMESTAMPTZOID, INT4OID};
	Datum		values[] = {Int32GetDatum(child), TimestampTzGetDatum(retention->before),
					  TimestampTzGetDatum(retention->dead_before), Int32GetDatum(MAX_CARRIED)};

	/* In one statement: what is published behind it must show. */
	outbox_spi_run(psprintf("SELECT k.*, (SELECT pg_catalog.count(*) FROM outbox.ledger_%d WHERE bucket = ANY (k.buckets))"
							" FROM (SELECT coalesce(pg_catalog.array_agg(p), '{}'), pg_catalog.count(*)::integer,"
							"  coalesce(pg_catalog.array_agg(DISTINCT p / 1024), '{}') AS buckets FROM outbox.range_keeps($1, $2, $3, $4) p) k",
							child),
				   lengthof(types), types, values);
	return (Kept) {outbox_spi_result(1, 0), DatumGetInt32(outbox_spi_result(2, 0)), outbox_spi_result(3, 0), outbox_spi_result(4, 0)};
}

static bool
is_any_published(int child, const Kept *kept)
{
	Oid			types[] = {INT8ARRAYOID, INT8OID};
	Datum		values[] = {kept->buckets, kept->ledger_rows};

	return is_true(psprintf("SELECT pg_catalog.count(*) <> $2 FROM outbox.ledger_%d WHERE bucket = ANY ($1)", child), lengthof(types), types, values);
}

/*
 * Whether the range must stay until a relay has checked its streams. A call of outbox.purge() overrides that.
 * Ask for losses after this, because a relay records a loss before it reports the stream as checked.
 */
static bool
awaits_check(const OutboxRetention *retention, int child)
{
	if (retention->on_demand || is_true(psprintf("SELECT outbox.check_trouble(%d) IS NULL", child), 0, NULL, NULL))
		return false;
	/* The last relay may have given its worker back. */
	outbox_shmem_wake_relays(retention->database);
	return true;
}

/*
 * Whether it is still right to keep just these: nothing that was to go was
 * redriven, nothing that stays was published, and nothing at all was published
 * or erased since the range was archived. No stream has been found to have lost its events, and no replay wants them.
 */
static bool
is_still_right(const OutboxRetention *retention, int child, const OutboxArchived *archived, const Kept *kept)
{
	Oid			types[] = {INT8ARRAYOID, INT4OID, TIMESTAMPTZOID, TIMESTAMPTZOID, BOOLOID, INT8OID};
	Datum		values[] = {kept->positions, Int32GetDatum(child), TimestampTzGetDatum(retention->before),
					  TimestampTzGetDatum(retention->dead_before), BoolGetDatum(archived->wanted),
					  Int64GetDatum(archived->ledger_rows)};

	if ((!archived->wanted && is_any_published(child, kept)) || awaits_check(retention, child))
		return false;
	return is_true("SELECT NOT EXISTS (SELECT FROM outbox.range_keeps_dead($2, $3, $4) k WHERE k <> ALL ($1))"
				   " AND outbox.loss_trouble($2) IS NULL AND outbox.replay_trouble($2, $3) IS NULL AND (NOT $5 OR outbox.range_changes($2) = $6)",
				   lengthof(types), types, values);
}

/* Notes that a child of so many events goes, but for those that are kept: outbox.range_figures(), without its count. */
static void
note_purge(const OutboxRetention *retention, int child, int64 events, int kept)
{
	Oid			types[] = {INT8OID, INT8OID, INT4OID};
	Datum		values[] = {Int64GetDatum(retention->run), Int64GetDatum(events - kept), Int32GetDatum(kept)};

	outbox_spi_run(psprintf("INSERT INTO outbox.purges (run, events, carried_over, child, generation, first_position, last_position, oldest, newest, bytes)"
							" SELECT $1, $2, $3, child, generation, (SELECT min(position) FROM outbox.log_%1$d), (SELECT max(position) FROM outbox.log_%1$d),"
							" (SELECT created_at FROM outbox.log_%1$d ORDER BY position LIMIT 1), (SELECT max(settled_at) FROM outbox.ledger_%1$d),"
							" pg_catalog.pg_total_relation_size('outbox.log_%1$d') + pg_catalog.pg_total_relation_size('outbox.ledger_%1$d')"
							" FROM outbox.ring WHERE child = %1$d",
							child),
				   lengthof(types), types, values);
}

/* Empties child and ledger twin, which are locked. */
static void
empty(int child, const OutboxArchived *archived)
{
	outbox_spi_run(psprintf("TRUNCATE ONLY outbox.log_%1$d, outbox.ledger_%1$d", child), 0, NULL, NULL);
	/* As the install script does it, and says why. */
	outbox_spi_run(psprintf("SELECT pg_catalog.brin_desummarize_range('outbox.log_%d_created', 0)", child), 0, NULL, NULL);
	outbox_spi_run(psprintf("DELETE FROM outbox.ring WHERE child = %d", child), 0, NULL, NULL);
	if (archived->wanted)
		outbox_spi_run(psprintf("UPDATE outbox.archives SET removed_at = pg_catalog.clock_timestamp(), kept = NULL WHERE range = %lld",
								(long long) archived->range),
					   0, NULL, NULL);
}

/* The locks that keep everybody out, not waited for. From then on homes in the child don't hold any more. */
static bool
lock_child(const OutboxRetention *retention, const OutboxCatalog *catalog, int child)
{
	OutboxDatabase *database = retention->database;

	/* Relays pass the child by from here on, see ring.c: what stays is copied. */
	pg_atomic_write_u32(&database->children->retiring, child + 1);
	pg_memory_barrier();
	if (!ConditionalLockRelationOid(catalog->log[child], AccessExclusiveLock))
		return false;
	if (!ConditionalLockRelationOid(catalog->ledger[child], AccessExclusiveLock))
	{
		UnlockRelationOid(catalog->log[child], AccessExclusiveLock);
		return false;
	}
	pg_atomic_fetch_add_u32(&database->children->children[child].life, 1);
	pg_atomic_fetch_add_u32(&database->children->moves, 1);
	return true;
}

static bool
try_to_lock(const OutboxRetention *retention, int child)
{
	for (int i = 1;; i++)
	{
		if (lock_child(retention, outbox_database_catalog(false), child))
			return true;
		if (!retention->on_demand || i == LOCK_TRIES)
			return false;
		pg_atomic_write_u32(&retention->database->children->retiring, 0);
		OUTBOX_TEST_POINT("retire-refused");
		outbox_worker_pause(LOCK_PAUSE_MS, OUTBOX_WAIT_EVENT("OutboxCleanerSeal"));
	}
}

/* Whether another transaction has a lock on a table. To take the lock for a test would cancel queries on standbys. */
static bool
is_in_use(Oid relation)
{
	LOCKTAG		tag;
	int			holders;

	SET_LOCKTAG_RELATION(tag, MyDatabaseId, relation);
	pfree(GetLockConflicts(&tag, AccessExclusiveLock, &holders));
	return holders > 0;
}

/* Returns false if the child stays in use for longer than a relay or a short query needs it. */
static bool
wait_until_unused(int child)
{
	for (int i = 0; i < LOCK_TRIES; i++)
	{
		const OutboxCatalog *catalog = outbox_database_catalog(false);

		if (!is_in_use(catalog->log[child]) && !is_in_use(catalog->ledger[child]))
			return true;
		outbox_worker_pause(LOCK_PAUSE_MS, OUTBOX_WAIT_EVENT("OutboxCleanerSeal"));
	}
	return false;
}

/* Copies, locks, looks again, empties. In a transaction of its own. */
static bool
retire_now(const OutboxRetention *retention, int child, int64 events, const OutboxArchived *archived)
{
	Oid			type = INT8ARRAYOID;
	Kept kept = {.positions = archived->kept, .count = archived->kept_count};
	bool		done = false;

	if (!outbox_retire_begin(retention))
		return false;
	/* Whether anything was published since the archive's plan is seen by the number of ledger rows. */
	if (!archived->wanted)
		kept = read_kept(retention, child);
	/* Copies that are rolled back would take space in the current child until that is removed. */
	if (kept.count >= MAX_CARRIED || (kept.count > 0 && !wait_until_unused(child)))
	{
		AbortCurrentTransaction();
		return false;
	}
	/* Without the row locks, the copies would keep what outbox.erase() removes meanwhile. */
	if (kept.count > 0)
		outbox_spi_run(psprintf("INSERT INTO outbox.log_%u SELECT * FROM outbox.log_%d WHERE position = ANY ($1) FOR SHARE",
								pg_atomic_read_u32(&retention->database->children->current_child), child),
					   1, &type, &kept.positions);
	note_purge(retention, child, events, kept.count);
	OUTBOX_TEST_POINT("retire-copied");
	/* A dump may have begun at any time up to here, so it is looked for last. */
	if (try_to_lock(retention, child))
		done = is_still_right(retention, child, archived, &kept) && is_true("SELECT outbox.dump_trouble() IS NULL", 0, NULL, NULL);
	if (done)
	{
		empty(child, archived);
		outbox_reclaim_at_commit();
		/* Relays stop checking a former stream when its last events have gone. */
		if (is_true("SELECT EXISTS (TABLE outbox.former_marks)", 0, NULL, NULL))
			outbox_wish(OUTBOX_WISH_RELAYS);
		OUTBOX_TEST_POINT("retire-emptied");
		outbox_retire_commit();
	}
	else
		AbortCurrentTransaction();
	pg_atomic_write_u32(&retention->database->children->retiring, 0);
	return done;
}

bool
outbox_retire(const OutboxRetention *retention, int child, int64 *wait_us)
{
	Oid			types[] = {INT4OID, TIMESTAMPTZOID, TIMESTAMPTZOID, INT4OID};
	Datum		values[] = {Int32GetDatum(child), TimestampTzGetDatum(retention->before),
					  TimestampTzGetDatum(retention->dead_before), Int32GetDatum(MAX_CARRIED)};
	OutboxArchived archived;
	bool		can_go;
	int64		young_us;
	int64		events;

	if (!outbox_retire_begin(retention))
		return false;
	outbox_spi_run("SELECT reason IS NULL, (SELECT (pg_catalog.date_part('epoch', newest - pg_catalog.lower(r)) * 1000000)::bigint"
				   " FROM pg_catalog.unnest(outbox.stamps_since($2)) r WHERE newest <@ r) FROM outbox.range_survey($1, $2, $3, $4)",
				   lengthof(types), types, values);
	can_go = DatumGetBool(outbox_spi_result(1, BoolGetDatum(false)));
	young_us = DatumGetInt64(outbox_spi_result(2, Int64GetDatum(0)));
	can_go = can_go && !awaits_check(retention, child) && !is_true("SELECT outbox.await_dumps()", 0, NULL, NULL);
	outbox_retire_commit();
	*wait_us = can_go ? 0 : young_us;
	if (!can_go)
		return false;

	/* Nobody writes into the child any more, and its events are terminal but for the few that are carried over. */
	events = count_events(retention, child);
	if (events < 0 || !outbox_archive_range(retention, child, &archived) || !retire_now(retention, child, events, &archived))
		return false;
	OUTBOX_TEST_POINT("retired");
	follow_table(retention);
	for (Pace pace = begin_steps(); outbox_reclaim_step(); make_room(&pace))
		OUTBOX_TEST_POINT("reclaim");
	return true;
}

/* ------------------------------------------------------------------- sweep */

void
outbox_retire_sweep(const OutboxRetention *retention)
{
	Oid			types[] = {INT8OID, INT4OID};
	Datum		values[] = {Int64GetDatum(PG_INT64_MIN), Int32GetDatum(SWEEP_BATCH)};

	/* In order of position, a batch in each transaction. A scalar sub-select looks each one up by index, whatever the statistics say. */
	while (outbox_retire_begin(retention))
	{
		int64		last;

		outbox_spi_run("WITH batch AS MATERIALIZED (SELECT d.position AS p FROM outbox.delivery d WHERE d.position > $1 ORDER BY d.position LIMIT $2),"
					   " gone AS (DELETE FROM outbox.delivery WHERE position = ANY (ARRAY("
					   "  SELECT p FROM batch WHERE (SELECT l.position FROM outbox.log l WHERE l.position = p) IS NULL)))"
					   " SELECT max(p) FROM batch HAVING pg_catalog.count(*) = $2",
					   lengthof(types), types, values);
		last = DatumGetInt64(outbox_spi_result(1, Int64GetDatum(0)));
		outbox_retire_commit();
		if (last == 0)
			return;
		values[0] = Int64GetDatum(last);
	}
}
