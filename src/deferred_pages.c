/*
 * deferred_pages.c
 *	  The pages of an outbox_deferred index (deferred.h): a hash table with
 *	  chains, to which entries are only added.
 *
 * Block 0 has the marks. The directory follows: for each chain the block of its
 * newest page, 0 if it has none. A key's highest byte chooses a group of chains,
 * so the events of a span of the log (log.h) fill the same few pages.
 *
 * Who adds holds the directory's page exclusively, then the chain's. Who reads
 * holds one page at a time: none is moved or used again. Each change is one
 * generic WAL record, so recovery needs nothing of this library.
 */
#include "outbox.h"

#include "access/generic_xlog.h"
#include "access/xloginsert.h"
#include "miscadmin.h"
#include "storage/bufmgr.h"

#include "deferred.h"

/* Of all that this file puts on pages. */
#define FORMAT UINT64CONST(0x6F7574626F780001)

/* With so many a span of the log fills two pages of each to nine tenths. */
#define CHAINS_PER_GROUP 18
#define CHAINS (256 * CHAINS_PER_GROUP)

#define META_BLOCK 0
#define CHAINS_PER_PAGE ((BLCKSZ - MAXALIGN(SizeOfPageHeaderData)) / sizeof(BlockNumber))
#define DIRECTORY_BLOCK(chain) (1 + (chain) / CHAINS_PER_PAGE)

typedef struct MetaPage
{
	uint64		format;
	OutboxDeferredMarks marks;
} MetaPage;

/* The lowest 16 bits of an entry's key and position. */
typedef struct ShortEntry
{
	uint16		key;
	uint16		position;
} ShortEntry;

typedef struct ChainPage
{
	int64		base;			/* the other bits of all its positions */
	BlockNumber older;			/* 0: none */
	ShortEntry	entries[FLEXIBLE_ARRAY_MEMBER]; /* up to pd_lower */
} ChainPage;

static int
chain_of(int64 key)
{
	return ((uint64) key >> 56) * CHAINS_PER_GROUP + (uint32) (key >> 16) % CHAINS_PER_GROUP;
}

static int64
base_of(int64 position)
{
	return position & ~(int64) PG_UINT16_MAX;
}

static BlockNumber *
head_of(Page directory, int chain)
{
	return (BlockNumber *) PageGetContents(directory) + chain % CHAINS_PER_PAGE;
}

static Buffer
lock_block(Relation index, BlockNumber block, int mode)
{
	Buffer		buffer = ReadBuffer(index, block);

	LockBuffer(buffer, mode);
	return buffer;
}

/* A new one, locked exclusively. */
static Buffer
add_block(Relation index, ForkNumber fork)
{
	Buffer		buffer;

	LockRelationForExtension(index, ExclusiveLock);
	buffer = ReadBufferExtended(index, fork, P_NEW, RBM_NORMAL, NULL);
	LockBuffer(buffer, BUFFER_LOCK_EXCLUSIVE);
	UnlockRelationForExtension(index, ExclusiveLock);
	return buffer;
}

/* Returns the page's contents: so many bytes, zeroed. */
static void *
init_page(Page page, Size size)
{
	PageInit(page, BLCKSZ, 0);
	((PageHeader) page)->pd_lower = MAXALIGN(SizeOfPageHeaderData) + size;
	return PageGetContents(page);
}

/* Writes an index without entries into an empty fork. Both marks are 0. */
void
outbox_deferred_create(Relation index, ForkNumber fork)
{
	for (BlockNumber block = META_BLOCK; block <= DIRECTORY_BLOCK(CHAINS - 1); block++)
	{
		Buffer		buffer = add_block(index, fork);

		START_CRIT_SECTION();
		if (block == META_BLOCK)
			((MetaPage *) init_page(BufferGetPage(buffer), sizeof(MetaPage)))->format = FORMAT;
		else
			(void) init_page(BufferGetPage(buffer), CHAINS_PER_PAGE * sizeof(BlockNumber));
		MarkBufferDirty(buffer);
		if (RelationNeedsWAL(index) || fork == INIT_FORKNUM)
			(void) log_newpage_buffer(buffer, true);
		END_CRIT_SECTION();
		UnlockReleaseBuffer(buffer);
	}
}

/* As they are now. ERROR if the index is damaged or of another format. */
OutboxDeferredMarks
outbox_deferred_marks(Relation index)
{
	Buffer		buffer = lock_block(index, META_BLOCK, BUFFER_LOCK_SHARE);
	MetaPage	meta = *(MetaPage *) PageGetContents(BufferGetPage(buffer));

	UnlockReleaseBuffer(buffer);
	if (meta.format != FORMAT)
		ereport(ERROR,
				(errcode(ERRCODE_INDEX_CORRUPTED),
				 errmsg("index \"%s\" is damaged, or of another version of outbox", RelationGetRelationName(index)),
				 errhint("Run REINDEX on it.")));
	return meta.marks;
}

/* One process at a time. */
void
outbox_deferred_set_marks(Relation index, OutboxDeferredMarks marks)
{
	Buffer		buffer = lock_block(index, META_BLOCK, BUFFER_LOCK_EXCLUSIVE);
	GenericXLogState *change = GenericXLogStart(index);
	Page		page = GenericXLogRegisterBuffer(change, buffer, 0);

	((MetaPage *) PageGetContents(page))->marks = marks;
	(void) GenericXLogFinish(change);
	UnlockReleaseBuffer(buffer);
}

/* ------------------------------------------------------------------ adding */

static bool
takes(Page page, int64 position)
{
	return ((ChainPage *) PageGetContents(page))->base == base_of(position) && PageGetExactFreeSpace(page) >= sizeof(ShortEntry);
}

static ShortEntry *
end_of_entries(Page page)
{
	return (ShortEntry *) (page + ((PageHeader) page)->pd_lower);
}

/* Adds the first entry, and those behind it that go onto the same page. Returns how many. */
static int
add_to_one_page(Relation index, const OutboxDeferredEntry *entries, int count)
{
	int			chain = chain_of(entries[0].key);
	GenericXLogState *change = GenericXLogStart(index);
	Buffer		directory = lock_block(index, DIRECTORY_BLOCK(chain), BUFFER_LOCK_EXCLUSIVE);
	BlockNumber head = *head_of(BufferGetPage(directory), chain);
	Buffer		buffer = head == 0 ? InvalidBuffer : lock_block(index, head, BUFFER_LOCK_EXCLUSIVE);
	Page		page;
	int			added = 0;

	if (head != 0 && takes(BufferGetPage(buffer), entries[0].position))
		page = GenericXLogRegisterBuffer(change, buffer, 0);
	else
	{
		ChainPage  *fresh;

		if (head != 0)
			UnlockReleaseBuffer(buffer);
		buffer = add_block(index, MAIN_FORKNUM);
		*head_of(GenericXLogRegisterBuffer(change, directory, 0), chain) = BufferGetBlockNumber(buffer);
		page = GenericXLogRegisterBuffer(change, buffer, GENERIC_XLOG_FULL_IMAGE);
		fresh = init_page(page, offsetof(ChainPage, entries));
		fresh->base = base_of(entries[0].position);
		fresh->older = head;
	}
	for (; added < count && chain_of(entries[added].key) == chain && takes(page, entries[added].position); added++)
	{
		*end_of_entries(page) = (ShortEntry) {(uint16) entries[added].key, (uint16) entries[added].position};
		((PageHeader) page)->pd_lower += sizeof(ShortEntry);
	}
	(void) GenericXLogFinish(change);
	UnlockReleaseBuffer(buffer);
	UnlockReleaseBuffer(directory);
	return added;
}

static int
compare_entries(const void *a, const void *b)
{
	const OutboxDeferredEntry *left = a;
	const OutboxDeferredEntry *right = b;
	int			chains = chain_of(left->key) - chain_of(right->key);

	return chains != 0 ? chains : (left->position > right->position) - (left->position < right->position);
}

/* Stores entries, whether the transaction commits or not. Changes their order. */
void
outbox_deferred_add(Relation index, OutboxDeferredEntry *entries, int count)
{
	qsort(entries, count, sizeof(OutboxDeferredEntry), compare_entries);
	for (int done = 0; done < count;)
		done += add_to_one_page(index, entries + done, count - done);
}

/* ----------------------------------------------------------------- finding */

static void
find_on_page(Page page, uint16 key, int64 from, int64 to, OutboxPositions *found)
{
	const ChainPage *content = (ChainPage *) PageGetContents(page);

	if (content->base < base_of(from) || content->base > to)
		return;
	for (int i = end_of_entries(page) - content->entries - 1; i >= 0; i--)
	{
		int64		position = content->base + content->entries[i].position;

		if (likely(content->entries[i].key != key) || position < from || position > to)
			continue;
		if (found->count == found->room)
		{
			found->room *= 2;
			found->items = repalloc_huge(found->items, found->room * sizeof(int64));
		}
		found->items[found->count++] = position;
	}
}

/* Adds to found the positions in from..to that may have the key: the newest entry first, some perhaps twice. */
void
outbox_deferred_find(Relation index, int64 key, int64 from, int64 to, OutboxPositions *found)
{
	int			chain = chain_of(key);
	Buffer		buffer = lock_block(index, DIRECTORY_BLOCK(chain), BUFFER_LOCK_SHARE);
	BlockNumber block = *head_of(BufferGetPage(buffer), chain);

	UnlockReleaseBuffer(buffer);
	while (block != 0)
	{
		CHECK_FOR_INTERRUPTS();
		buffer = lock_block(index, block, BUFFER_LOCK_SHARE);
		find_on_page(BufferGetPage(buffer), (uint16) key, from, to, found);
		block = ((ChainPage *) PageGetContents(BufferGetPage(buffer)))->older;
		UnlockReleaseBuffer(buffer);
	}
}
