/*
 * aggregate_lock.c
 *	  One lock per aggregate with un-committed events, held to the end of the
 *	  transaction or until a rollback to an earlier savepoint, without the lock
 *	  manager's limits.
 *
 * A hash table of fixed size in the main shared memory maps {database, 64-bit
 * key} to the full id of the top transaction that holds the key. Entries are
 * taken in enqueue() and given back in the commit and abort callbacks, which
 * is why the table isn't a dshash: a callback must not attach a segment. Its
 * pages cost memory only once they were used; entries are handed out from a
 * free list first, so it stays as small as the open transactions were.
 *
 * Waiting is done with heavyweight locks, so the deadlock detector sees it:
 * waiters of one key queue on an advisory-class lock of that key, and the
 * first of them waits for the holder's transaction lock. That lock, and not
 * "no longer in progress", decides whether the holder is done: it is still
 * held while the holder's commit callback pushes its positions. If a
 * subtransaction took the key, the waiter waits for that one first, and then for
 * each of its parents, because a rollback of any of them frees the key.
 *
 * Locking: a partition's LWLock guards its buckets and the entries in them;
 * free_mutex (a spinlock) guards the free list.
 */
#include "postgres.h"

#include "access/subtrans.h"
#include "access/twophase.h"
#include "access/xact.h"
#include "miscadmin.h"
#include "port/atomics.h"
#include "port/pg_bitutils.h"
#include "storage/lwlock.h"
#include "storage/procarray.h"
#include "storage/shmem.h"
#include "storage/spin.h"
#include "utils/snapmgr.h"

#include "runtime/aggregate_lock.h"
#include "runtime/compat.h"
#include "runtime/settings.h"

#define PARTITIONS 64
#define STAMPS (PARTITIONS * 64)
#define NO_ENTRY PG_UINT32_MAX

/* In pg_locks: locktype advisory, objsubid 101; users' own have 1 and 2. */
#define LOCK_CLASS_AGGREGATE 101

/* Where the lock manager serves, the holder of a key also takes it in this mode when it makes an event. */
#define EVENT_MODE ShareLock

/* Each transaction gets this many keys even beyond the limit, so that a large one can't stop all others. */
#define RESERVED_KEYS 64

typedef struct Holder
{
	uint64 top; /* full id of the top transaction; 0: nobody */
	TransactionId taker; /* the top transaction or subtransaction that took the key */
	bool borrows; /* the limit is checked only if it keeps the key */
} Holder;

typedef struct Entry
{
	uint64		key;
	Holder holder;
	int64		last_position;	/* that the holder drew under this key, 0: none; the holder's own to write */
	TransactionId enqueuer;		/* the holder or its subtransaction that has made an event; also the holder's to write */
	Oid			dboid;
	uint32		next;			/* in its bucket, or in the free list */
	uint32		held_before;	/* the entry that the holder took before this one */
} Entry;

typedef struct LockTable
{
	LWLock		partitions[PARTITIONS];
	slock_t		free_mutex;
	uint32		free_first;
	uint32		untouched;		/* entries from here on were never used */
	uint32 used;
	uint32		entry_count;
	uint32		bucket_count;	/* a power of two */
	pg_atomic_uint64 marks;		/* counts the calls of outbox_aggregate_lock_mark() */
	pg_atomic_uint64 freed_at[STAMPS]; /* that count when a key was last freed; buckets of one partition share these */
	/* followed by uint32 buckets[bucket_count] and Entry entries[entry_count] */
} LockTable;

static LockTable *table = NULL;
static uint32 *buckets;
static Entry *entries;

/* The entries that the current transaction holds form a list, from the one that it took last. */
static uint32 held_last = NO_ENTRY;
static int	held_count = 0;

/* The same as an entry's enqueuer, for all keys together. */
static TransactionId any_enqueuer = InvalidTransactionId;

/* The current transaction has freed keys by a rollback. Its retry must not overtake those who waited for them. */
static bool queues_first = false;

/* Free numbers of buckets are what makes zero mean "no entry": stored + 1. */
#define BUCKET_FIRST(b) (buckets[b] - 1)

static uint32
wanted_buckets(void)
{
	return pg_nextpower2_32(Max(outbox_max_open_aggregates, 1024));
}

static uint32
wanted_entries(void)
{
	return outbox_max_open_aggregates + RESERVED_KEYS * (OUTBOX_BACKEND_COUNT + max_prepared_xacts);
}

Size
outbox_aggregate_lock_shmem_size(void)
{
	Size		size = MAXALIGN(sizeof(LockTable));

	size = add_size(size, MAXALIGN(mul_size(wanted_buckets(), sizeof(uint32))));
	size = add_size(size, mul_size(wanted_entries(), sizeof(Entry)));
	return MAXALIGN(size);
}

/* Called with AddinShmemInitLock held; shared memory comes zeroed. */
void
outbox_aggregate_lock_shmem_init(int tranche)
{
	bool		found;

	table = ShmemInitStruct("outbox aggregate locks", outbox_aggregate_lock_shmem_size(), &found);
	if (!found)
	{
		for (int i = 0; i < PARTITIONS; i++)
			LWLockInitialize(&table->partitions[i], tranche);
		SpinLockInit(&table->free_mutex);
		table->free_first = NO_ENTRY;
		table->entry_count = wanted_entries();
		table->bucket_count = wanted_buckets();
	}
	buckets = (uint32 *) ((char *) table + MAXALIGN(sizeof(LockTable)));
	entries = (Entry *) ((char *) buckets + MAXALIGN(table->bucket_count * sizeof(uint32)));
}

static uint32
bucket_of(Oid dboid, uint64 key)
{
	return (uint32) (key ^ (key >> 32) ^ (dboid * 0x9E3779B1U)) & (table->bucket_count - 1);
}

static LWLock *
partition_of(uint32 bucket)
{
	return &table->partitions[bucket % PARTITIONS];
}

/* The caller holds the bucket's partition. */
static Entry *
find(uint32 bucket, Oid dboid, uint64 key)
{
	for (uint32 i = BUCKET_FIRST(bucket); i != NO_ENTRY; i = entries[i].next)
	{
		if (entries[i].key == key && entries[i].dboid == dboid)
			return &entries[i];
	}
	return NULL;
}

static uint32
take_free_entry(bool may_use_reserve)
{
	uint32 limit = may_use_reserve ? table->entry_count : (uint32) outbox_max_open_aggregates;
	uint32 index = NO_ENTRY;

	SpinLockAcquire(&table->free_mutex);
	if (table->used < limit)
	{
		table->used++;
		index = table->free_first;
		if (index != NO_ENTRY)
			table->free_first = entries[index].next;
		else
			index = table->untouched++;
	}
	SpinLockRelease(&table->free_mutex);
	return index;
}

/* Returns NULL if the table has no room. The caller holds the bucket's partition exclusively. */
static Entry *
insert(uint32 bucket, uint64 key, Holder holder, bool may_use_reserve)
{
	uint32		index = take_free_entry(may_use_reserve);

	if (index == NO_ENTRY)
		return NULL;
	entries[index] = (Entry) {.key = key, .holder = holder, .dboid = MyDatabaseId, .next = BUCKET_FIRST(bucket)};
	buckets[bucket] = index + 1;
	return &entries[index];
}

/* Takes an entry out of its bucket and frees it. The caller holds the partition exclusively. */
static void
remove_entry(uint32 bucket, uint32 index)
{
	uint32		i = BUCKET_FIRST(bucket);

	if (i == index)
		buckets[bucket] = entries[index].next + 1;
	else
	{
		while (entries[i].next != index)
			i = entries[i].next;
		entries[i].next = entries[index].next;
	}
	entries[index].holder.top = 0;
	pg_atomic_write_u64(&table->freed_at[bucket % STAMPS], pg_atomic_read_u64(&table->marks));

	SpinLockAcquire(&table->free_mutex);
	table->used--;
	entries[index].next = table->free_first;
	table->free_first = index;
	SpinLockRelease(&table->free_mutex);
}

/* The transaction that has most entries if there is one, or else any. Reads without locks, for a message only. */
static uint64
find_large_holder(uint32 *count)
{
	uint32 end = table->untouched;
	uint64 candidate = 0;
	uint32 lead = 0;

	for (uint32 i = 0; i < end; i++)
	{
		uint64 top = entries[i].holder.top;

		if (top == 0)
			continue;
		if (lead == 0)
			candidate = top;
		lead += top == candidate ? 1 : -1;
	}
	*count = 0;
	for (uint32 i = 0; i < end; i++)
		*count += entries[i].holder.top == candidate;
	return candidate;
}

static void
report_full(uint64 self)
{
	uint32 count;
	uint64 holder = find_large_holder(&count);

	ereport(ERROR,
			(errcode(ERRCODE_OUT_OF_MEMORY),
			 errmsg("too many aggregates in open transactions"),
			 errdetail("Open transactions hold events of %d aggregates, which is the limit. %s holds %u of them.", outbox_max_open_aggregates,
					   holder == self ? "This transaction" : psprintf("Transaction %u", (TransactionId) holder), count),
			 errhint("Enqueue in smaller transactions, or raise \"outbox.max_open_aggregates\" and restart the server. See docs/failures.md, \"Too many aggregates\".")));
}

/* Whether a top transaction has ended and released its lock. One that is too old for 32 bits would seem to be in progress. */
static bool
has_ended(uint64 top)
{
	if (U64FromFullTransactionId(ReadNextFullTransactionId()) - top > PG_INT32_MAX)
		return true;
	return !TransactionIdIsInProgress((TransactionId) top) && outbox_xact_is_over((TransactionId) top);
}

/*
 * Takes the key if nobody holds it, or if gone_holder does. Sets holder to who
 * holds it afterwards. Returns false if the table has no room.
 */
static bool
take_if_room(uint64 key, Holder self, uint64 gone_holder, Holder *holder)
{
	uint32 bucket = bucket_of(MyDatabaseId, key);
	Entry *entry;

	*holder = self;
	LWLockAcquire(partition_of(bucket), LW_EXCLUSIVE);
	entry = find(bucket, MyDatabaseId, key);
	if (entry != NULL && entry->holder.top == gone_holder)
		pg_atomic_write_u64(&table->freed_at[bucket % STAMPS], pg_atomic_read_u64(&table->marks));
	if (entry != NULL && entry->holder.top != gone_holder)
		*holder = entry->holder;
	else if (entry != NULL || (entry = insert(bucket, key, self, held_count < RESERVED_KEYS || self.borrows)) != NULL)
	{
		*entry = (Entry) {.key = key, .holder = self, .dboid = MyDatabaseId, .next = entry->next, .held_before = held_last};
		held_last = entry - entries;
		held_count++;
	}
	LWLockRelease(partition_of(bucket));
	return entry != NULL;
}

/* Does the same, or raises an error. Ended prepared transactions of a database without a relay may be what fills the table. */
static Holder
try_take(uint64 key, Holder self, uint64 gone_holder)
{
	Holder holder;

	if (take_if_room(key, self, gone_holder, &holder))
		return holder;
	if (max_prepared_xacts > 0)
		outbox_aggregate_lock_sweep();
	if (!take_if_room(key, self, gone_holder, &holder))
		report_full(self.top);
	return holder;
}

/* The entry of a key that the current transaction holds, or NULL. Nobody else frees it. */
static Entry *
own_entry(uint64 key)
{
	uint32 bucket = bucket_of(MyDatabaseId, key);
	Entry *entry;

	LWLockAcquire(partition_of(bucket), LW_SHARED);
	entry = find(bucket, MyDatabaseId, key);
	if (entry != NULL && entry->holder.top != U64FromFullTransactionId(GetTopFullTransactionIdIfAny()))
		entry = NULL;
	LWLockRelease(partition_of(bucket));
	return entry;
}

static void
set_queue_tag(LOCKTAG *tag, uint64 key)
{
	SET_LOCKTAG_ADVISORY(*tag, MyDatabaseId, (uint32) (key >> 32), (uint32) key, LOCK_CLASS_AGGREGATE);
}

/*
 * Waits until a subtransaction is released or rolled back, and returns its parent.
 * XactLockTableWait() would go on to the top transaction, and miss the rollback of
 * a savepoint between the two.
 */
static TransactionId
wait_for_subtransaction(TransactionId xid, TransactionId top)
{
	TransactionId parent;
	LOCKTAG tag;

	SET_LOCKTAG_TRANSACTION(tag, xid);
	(void) LockAcquire(&tag, ShareLock, false, false);
	LockRelease(&tag, ShareLock, false);
	/* pg_subtrans may have forgotten a transaction that had ended before our snapshot. */
	parent = TransactionIdPrecedes(xid, TransactionXmin) ? top : SubTransGetParent(xid);
	return TransactionIdIsValid(parent) ? parent : top;
}

/* Waits until the key can be had; the caller's errcontext names the aggregate. */
static void
wait_and_take(uint64 key, Holder self)
{
	Holder previous = {0};
	Holder holder;
	TransactionId awaited = InvalidTransactionId;
	uint64 gone_holder = 0;
	LOCKTAG tag;

	set_queue_tag(&tag, key);
	(void) LockAcquire(&tag, ExclusiveLock, false, false);
	while ((holder = try_take(key, self, gone_holder)).top != self.top)
	{
		if (holder.top != previous.top || holder.taker != previous.taker)
			awaited = holder.taker;
		previous = holder;
		/* Only a prepared transaction leaves its entries behind when it ends. */
		if (has_ended(holder.top))
			gone_holder = holder.top;
		else if (awaited != (TransactionId) holder.top)
			awaited = wait_for_subtransaction(awaited, (TransactionId) holder.top);
		else
		{
			XactLockTableWait(awaited, NULL, NULL, XLTW_None);
			gone_holder = holder.top;
		}
	}
	LockRelease(&tag, ExclusiveLock, false);
}

typedef struct WaitContext
{
	const char *(*describe)(void *arg, int index);
	void	   *arg;
	int			index;
} WaitContext;

static void
wait_error_context(void *arg)
{
	WaitContext *context = arg;

	errcontext("while waiting for a transaction that holds %s",
			   context->describe(context->arg, context->index));
}

/* Without the preloaded library: the lock manager serves, with its limits. */
static bool
take_from_lock_manager(uint64 key, LOCKMODE mode)
{
	LOCKTAG		tag;

	set_queue_tag(&tag, key);
	return LockAcquire(&tag, mode, false, false) == LOCKACQUIRE_OK;
}

/*
 * Takes all keys for the current transaction or subtransaction, and
 * waits where another transaction holds one. keys are sorted and distinct, so
 * that two calls with the same keys don't deadlock. describe(arg, i) names
 * what keys[i] stands for, in the error context of a wait that fails. Returns
 * whether the transaction did not hold all of them yet.
 */
bool
outbox_aggregate_lock_acquire(const uint64 *keys, int count,
							  const char *(*describe)(void *arg, int index), void *arg)
{
	Holder self = {U64FromFullTransactionId(GetTopFullTransactionId()), GetCurrentTransactionId()};
	WaitContext context = {describe, arg, 0};
	ErrorContextCallback callback = {error_context_stack, wait_error_context, &context};
	int			held_before = held_count;
	bool		is_new = false;

	for (context.index = 0; context.index < count; context.index++)
	{
		uint64		key = keys[context.index];

		Assert(context.index == 0 || keys[context.index - 1] < key);
		if (table != NULL && (queues_first ? own_entry(key) != NULL : try_take(key, self, 0).top == self.top))
			continue;
		error_context_stack = &callback;
		if (table == NULL)
			is_new |= take_from_lock_manager(key, ExclusiveLock);
		else
			wait_and_take(key, self);
		error_context_stack = callback.previous;
	}
	return is_new || held_count > held_before;
}

/* Takes a key. If another transaction holds it, it waits or returns false. The library must be preloaded. */
bool
outbox_aggregate_lock_try(uint64 key, bool wait)
{
	Holder self = {U64FromFullTransactionId(GetTopFullTransactionId()), GetCurrentTransactionId()};
	uint64 holder = try_take(key, self, 0).top;

	if (holder != self.top && wait)
		wait_and_take(key, self);
	return holder == self.top || wait || (has_ended(holder) && try_take(key, self, holder).top == self.top);
}

OutboxLockMark
outbox_aggregate_lock_mark(void)
{
	return (OutboxLockMark) {held_count, table == NULL ? 0 : pg_atomic_add_fetch_u64(&table->marks, 1)};
}

/* Whether a key that this transaction has taken since the mark may have had another holder since then. */
bool
outbox_aggregate_lock_overtaken(OutboxLockMark mark)
{
	uint32		index = held_last;

	for (int i = held_count; i > mark.held; i--, index = entries[index].held_before)
	{
		if (pg_atomic_read_u64(&table->freed_at[bucket_of(MyDatabaseId, entries[index].key) % STAMPS]) >= mark.number)
			return true;
	}
	return table == NULL;
}

/* An earlier event that has not been rolled back lasts at least as long as this one. */
static void
note_enqueuer(TransactionId *enqueuer)
{
	if (!TransactionIdIsCurrentTransactionId(*enqueuer))
		*enqueuer = GetCurrentTransactionId();
}

/*
 * Notes an event under a key that this transaction holds. Its position is 0 if the log had the event already.
 * Returns the position that the transaction drew before it, 0: none.
 */
int64
outbox_aggregate_lock_note_event(uint64 key, int64 position)
{
	Entry	   *entry = table == NULL ? NULL : own_entry(key);
	int64		previous;

	Assert(table == NULL || entry != NULL); /* KEY_FIRST */
	note_enqueuer(&any_enqueuer);
	if (table == NULL)
		(void) take_from_lock_manager(key, EVENT_MODE);
	if (entry == NULL)
		return 0;
	note_enqueuer(&entry->enqueuer);
	previous = entry->last_position;
	if (position != 0)
		entry->last_position = position;
	return previous;
}

/* Whether the current transaction has an event under this key that is not rolled back. */
bool
outbox_aggregate_lock_has_event(uint64 key)
{
	const Entry *entry = table == NULL ? NULL : own_entry(key);
	LOCKTAG		tag;

	if (table != NULL)
		return entry != NULL && TransactionIdIsCurrentTransactionId(entry->enqueuer);
	set_queue_tag(&tag, key);
	return outbox_holds_lock(&tag, EVENT_MODE);
}

bool
outbox_aggregate_lock_has_any_event(void)
{
	return TransactionIdIsCurrentTransactionId(any_enqueuer);
}

#ifdef USE_ASSERT_CHECKING
/* Returns false if the current transaction has an event that is not rolled back, but holds no key. */
bool
outbox_aggregate_lock_held_if_enqueued(void)
{
	return held_count > 0 || !outbox_aggregate_lock_has_any_event();
}
#endif

static void
release_last(void)
{
	uint32 index = held_last;
	uint32 bucket = bucket_of(MyDatabaseId, entries[index].key);

	/* Nobody takes a key over before its holder has released its transaction lock (WAIT_FOR_LOCK). */
	Assert(held_count > 0 && entries[index].holder.top == U64FromFullTransactionId(GetTopFullTransactionIdIfAny()));
	held_last = entries[index].held_before;
	held_count--;
	LWLockAcquire(partition_of(bucket), LW_EXCLUSIVE);
	remove_entry(bucket, index);
	LWLockRelease(partition_of(bucket));
}

/*
 * Takes a key that the caller may give back early, and returns false if the transaction has it already. A waiter for
 * our transaction's lock would not notice the release. So we keep the key's queue until then, and others wait there.
 */
bool
outbox_aggregate_lock_borrow(uint64 key)
{
	Holder self = {U64FromFullTransactionId(GetTopFullTransactionId()), GetCurrentTransactionId(), true};

	if (table != NULL && own_entry(key) != NULL)
		return false;
	(void) take_from_lock_manager(key, ExclusiveLock);
	if (table != NULL && try_take(key, self, 0).top != self.top)
		wait_and_take(key, self);
	return true;
}

/* Counts the borrowed keys that the current transaction has kept in the lock manager, where no callback runs. */
static int *
kept_in_lock_manager(void)
{
	static FullTransactionId counted_in;
	static int count;

	if (!FullTransactionIdEquals(counted_in, GetTopFullTransactionId()))
		count = 0;
	counted_in = GetTopFullTransactionId();
	return &count;
}

/* Whether a borrowed key may be kept without an event. Half of the table is left for keys with events. */
bool
outbox_aggregate_lock_has_room(void)
{
	if (table == NULL)
		return *kept_in_lock_manager() < RESERVED_KEYS;
	return held_count <= RESERVED_KEYS || table->used <= (uint32) outbox_max_open_aggregates / 2;
}

static bool
is_over_limit(void)
{
	return held_count > RESERVED_KEYS && table->used > (uint32) outbox_max_open_aggregates;
}

/*
 * Ends a borrowing, the latest first. The key is kept like any other if the caller says so, or if the transaction has
 * enqueued since: it has then made an event under this key, or taken another one.
 */
void
outbox_aggregate_lock_give_back(uint64 key, bool keep)
{
	LOCKTAG tag;

	/* Without the table, the queue is the lock itself, and an enqueue has taken it once more. */
	if (table == NULL && keep)
	{
		(*kept_in_lock_manager())++;
		return;
	}
	if (table != NULL && !keep && entries[held_last].key == key && !TransactionIdIsCurrentTransactionId(entries[held_last].enqueuer))
		release_last();
	else if (table != NULL && is_over_limit())
	{
		outbox_aggregate_lock_sweep();
		if (is_over_limit())
			report_full(U64FromFullTransactionId(GetTopFullTransactionId()));
	}
	set_queue_tag(&tag, key);
	LockRelease(&tag, ExclusiveLock, false);
}

/* Gives back all keys of the current transaction. For commit and abort callbacks: can't fail. */
void
outbox_aggregate_lock_release_all(void)
{
	while (held_count > 0)
		release_last();
	queues_first = false;
}

/*
 * Gives back the keys that an aborted subtransaction and its children took. Their ids
 * are above those of all earlier takers. The caller still holds the subtransaction's lock.
 */
void
outbox_aggregate_lock_release_from(TransactionId aborted)
{
	while (held_count > 0 && !TransactionIdPrecedes(entries[held_last].holder.taker, aborted))
	{
		release_last();
		queues_first = true;
	}
}

/* The transaction is prepared: its keys stay, with nobody to give them back. */
void
outbox_aggregate_lock_leave(void)
{
	held_count = 0;
	queues_first = false;
}

/* After a restart: a prepared transaction holds this key again. */
void
outbox_aggregate_lock_restore(uint64 key, FullTransactionId holder)
{
	uint32		bucket = bucket_of(MyDatabaseId, key);
	bool		full = false;

	LWLockAcquire(partition_of(bucket), LW_EXCLUSIVE);
	if (find(bucket, MyDatabaseId, key) == NULL)
		full = insert(bucket, key, (Holder) {U64FromFullTransactionId(holder), XidFromFullTransactionId(holder)}, true) == NULL;
	LWLockRelease(partition_of(bucket));
	if (full)
		report_full(0);
}

/*
 * Frees keys in any database that prepared transactions left behind when they
 * ended. It reads the whole table, so it is called only after a relay has seen
 * a prepared transaction end, or when the table is full.
 */
void
outbox_aggregate_lock_sweep(void)
{
	uint64 alive = 0;

	for (uint32 bucket = 0; bucket < table->bucket_count; bucket++)
	{
		uint32		i;

		if (buckets[bucket] == 0)
			continue;
		LWLockAcquire(partition_of(bucket), LW_EXCLUSIVE);
		i = BUCKET_FIRST(bucket);
		while (i != NO_ENTRY)
		{
			uint32		next = entries[i].next;

			/* A live transaction's own entries are its own to delete: it remembers them. */
			if (entries[i].holder.top != alive && has_ended(entries[i].holder.top))
				remove_entry(bucket, i);
			else
				alive = entries[i].holder.top;
			i = next;
		}
		LWLockRelease(partition_of(bucket));
	}
}
