/*
 * capture_find.c
 *	  Finds the present state of a row that this transaction has changed.
 *
 * It reads as the check of a unique index does, without an MVCC snapshot. So it needs
 * no privileges, and takes no predicate locks that could fail a serializable transaction.
 */
#include "capture/capture.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/relscan.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/pg_inherits.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "storage/bufmgr.h"
#include "utils/lsyscache.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "runtime/compat.h"

/* Searches without a unique index may read so many versions in a transaction, and so many more for each search. */
#define FIRST_CREDIT 100000
#define SEARCH_CREDIT 32

static int64 credit;

/* Where a row went that this transaction had stored. PostgreSQL leaves no link from one partition to another. */
typedef struct Link
{
	OutboxPlace from;			/* the hash key */
	OutboxPlace to;				/* with InvalidOid if the move was reported as a delete */
	Oid			file;			/* of that partition at the time */
	CommandId	command;		/* another one shows that this move was rolled back */
} Link;

static HTAB *links;
static FullTransactionId links_of;

/* A search for the rows that agree with a row in some columns. */
typedef struct Search
{
	const OutboxRule *rule;
	const OutboxRowData *row;
	const Bitmapset *columns;
	OutboxRowData *found;
	int			count;
	int			changed;		/* the versions that the row's command has stored or removed */
} Search;

/* The command of this transaction that has stored or removed a version of a row, or InvalidCommandId. */
CommandId
outbox_capture_command(HeapTupleHeader version, bool removed)
{
	if (removed && ((version->t_infomask & HEAP_XMAX_INVALID) != 0 || HEAP_XMAX_IS_LOCKED_ONLY(version->t_infomask)))
		return InvalidCommandId;
	if (!TransactionIdIsCurrentTransactionId(removed ? HeapTupleHeaderGetUpdateXid(version) : HeapTupleHeaderGetXmin(version)))
		return InvalidCommandId;
	return removed ? HeapTupleHeaderGetCmax(version) : HeapTupleHeaderGetCmin(version);
}

/* --------------------------------------------------------------- searching */

/* Computes an expression of an index for the row. */
static Datum
compute(const Search *search, Relation table, Expr *expression, bool *isnull)
{
	TupleConversionMap *map = convert_tuples_by_name(search->rule->desc, RelationGetDescr(table));
	ExprContext *context = CreateStandaloneExprContext();
	Datum		value;

	context->ecxt_scantuple = MakeSingleTupleTableSlot(RelationGetDescr(table), &TTSOpsHeapTuple);
	ExecStoreHeapTuple(map == NULL ? search->row->tuple : execute_attr_map_tuple(search->row->tuple, map), context->ecxt_scantuple, false);
	value = ExecEvalExpr(ExecInitExpr(expression, NULL), context, isnull);
	ExecDropSingleTupleTableSlot(context->ecxt_scantuple);
	FreeExprContext(context, true);
	return value;
}

/* Makes the scan keys for an index, and returns their number. */
static int
make_keys(const Search *search, Relation table, Relation index, ScanKey keys)
{
	Bitmapset  *left = bms_copy(search->columns);
	List	   *expressions = RelationGetIndexExpressions(index);
	int			count = 0;

	/* systable_beginscan() takes column 0 for the index's first expression, unless it is told to scan the table. */
	if (expressions != NIL && index->rd_index->indisunique && RelationGetRelid(table) == search->row->relid && !IgnoreSystemIndexes &&
		bms_is_subset(outbox_capture_columns_in(search->rule, table, expressions), left))
		left = bms_add_member(left, 0);
	for (int i = 0; i < index->rd_index->indnkeyatts; i++)
	{
		int			column = outbox_capture_column(search->rule, table, index->rd_index->indkey.values[i]);
		Oid			type = index->rd_opcintype[i];
		bool		isnull = column != 0 && search->row->nulls[column - 1];
		Datum		value;

		if (!bms_is_member(column, left))
			continue;
		value = column != 0 ? search->row->values[column - 1] : compute(search, table, linitial(expressions), &isnull);
		ScanKeyEntryInitialize(&keys[count++], isnull ? SK_ISNULL | SK_SEARCHNULL : 0,
							   index->rd_index->indkey.values[i], BTEqualStrategyNumber, InvalidOid, index->rd_indcollation[i],
							   get_opcode(get_opfamily_member(index->rd_opfamily[i], type, type, BTEqualStrategyNumber)), value);
		left = bms_del_member(left, column);
	}
	return count;
}

/* Scans all versions, by the index that narrows the search most if there is one. */
static SysScanDesc
begin_scan(const Search *search, Relation table)
{
	ScanKeyData keys[INDEX_MAX_KEYS];
	ScanKeyData chosen_keys[INDEX_MAX_KEYS];
	int			chosen_count = 0;
	Oid			chosen = InvalidOid;
	int			best = 0;
	ListCell   *cell;

	foreach(cell, outbox_capture_indexes(table))
	{
		Relation	index = lfirst(cell);
		int			count = make_keys(search, table, index, keys);
		int			rank = count > 0 && keys[0].sk_attno == index->rd_index->indkey.values[0] ? INDEX_MAX_KEYS + count : count;

		if (index->rd_index->indisunique && count == index->rd_index->indnkeyatts)
			rank = INT_MAX;
		if (rank > best)
		{
			best = rank;
			chosen = RelationGetRelid(index);
			chosen_count = make_keys(search, table, index, chosen_keys);
		}
		index_close(index, NoLock);
	}
	return systable_beginscan(table, chosen, OidIsValid(chosen), SnapshotAny, chosen_count, chosen_keys);
}

/* Reads a version if it agrees with the row. Values are compared as aggregate ids are, so 1.0 is not 1.00. */
static bool
agrees(const Search *search, TupleConversionMap *map, HeapTuple tuple, OutboxRowData *version)
{
	tuple = map == NULL ? heap_copytuple(tuple) : execute_attr_map_tuple(tuple, map);
	outbox_rule_read_row(search->rule, NULL, tuple, version);
	if (outbox_value_same(search->rule->desc, search->columns, search->row, version))
		return true;
	heap_freetuple(tuple);
	pfree(version->values);
	return false;
}

/*
 * Under a unique key, one command removes one version and stores one. More than that shows that an unenforced key is
 * not unique. Stopping then keeps a statement that removes many rows of one aggregate from taking quadratic time.
 */
static bool
is_ambiguous(const Search *search)
{
	return search->count > 1 || search->changed > 2;
}

static void
search_table(Search *search, Oid relid, bool enforced)
{
	Relation	table = table_open(relid, NoLock);
	TupleConversionMap *map = convert_tuples_by_name(RelationGetDescr(table), search->rule->desc);
	SysScanDesc scan = table->rd_tableam == GetHeapamTableAmRoutine() ? begin_scan(search, table) : NULL;
	HeapTuple	tuple;

	while (scan != NULL && !is_ambiguous(search) && (tuple = systable_getnext(scan)) != NULL && (enforced || --credit >= 0))
	{
		bool		is_live = table_tuple_satisfies_snapshot(table, scan->slot, SnapshotSelf);
		CommandId	stored = outbox_capture_command(tuple->t_data, false);
		bool		is_changed = !enforced && (stored == search->row->command || (!is_live && outbox_capture_command(tuple->t_data, true) == search->row->command));
		OutboxRowData version;

		CHECK_FOR_INTERRUPTS();
		if (!(is_live || is_changed) || !agrees(search, map, tuple, &version))
			continue;
		search->changed += is_changed;
		search->count += is_live;
		version.command = stored;
		version.relid = relid;
		if (is_live)
			*search->found = version;
	}
	if (scan != NULL)
		systable_endscan(scan);
	table_close(table, NoLock);
}

/* Fails rather than let a statement scan the table for each of its rows. */
static void
search_partitions(Search *search, Oid top)
{
	static FullTransactionId credited;
	Oid			own = search->rule->relid; /* which the list of partitions omits while it is being detached */
	ListCell   *cell;

	credit = FullTransactionIdEquals(credited, GetTopFullTransactionId()) ? Max(credit, 0) + SEARCH_CREDIT : FIRST_CREDIT;
	credited = GetTopFullTransactionId();
	foreach(cell, top != own ? list_append_unique_oid(find_all_inheritors(top, NoLock, NULL), own) : list_make1_oid(own))
	{
		LOCKTAG		tag;

		/* This transaction has written only partitions that it has locked, and must not wait for the others. */
		SET_LOCKTAG_RELATION(tag, MyDatabaseId, lfirst_oid(cell));
		if (!outbox_holds_lock(&tag, RowExclusiveLock))
			continue;
		if (top != search->rule->root && !outbox_capture_covers(search->rule, lfirst_oid(cell)) &&
			outbox_capture_copy(search->rule, lfirst_oid(cell), OUTBOX_OP_INSERT) == NIL)
			continue;
		search_table(search, lfirst_oid(cell), false);
	}
	if (credit < 0)
		ereport(ERROR,
				(errcode(ERRCODE_PROGRAM_LIMIT_EXCEEDED),
				 errmsg("could not check the order of the events of table \"%s\"", get_rel_name(search->rule->root)),
				 errdetail("Looking up its changed rows takes too long. If rows have replaced each other, their last events would be wrong."),
				 errhint("Create an index on the columns of the aggregate id.")));
}

/* Records a move that a capture has reported. The new row is NULL if that was a delete. */
void
outbox_capture_link(const OutboxRule *rule, const OutboxRowData *old, const OutboxRowData *new)
{
	HASHCTL		info = {.keysize = offsetof(OutboxPlace, address) + sizeof(ItemPointerData), .entrysize = sizeof(Link), .hcxt = TopTransactionContext};
	Link	   *link;

	if (!FullTransactionIdEquals(links_of, GetTopFullTransactionId()))
		links = hash_create("outbox moved rows", 64, &info, HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
	links_of = GetTopFullTransactionId();
	link = hash_search(links, &(OutboxPlace) {rule->id, old->relid, old->address}, HASH_ENTER, NULL);
	link->to = (OutboxPlace) {0};
	if (new != NULL)
		link->to = (OutboxPlace) {rule->id, new->relid, new->address};
	link->file = GetSysCacheOid1(RELOID, Anum_pg_class_relfilenode, ObjectIdGetDatum(link->to.relid));
	link->command = old->command;
}

/* A trigger may have dropped, detached, rewritten or emptied the partition that a row has moved to. */
static bool
is_still_there(const OutboxRule *rule, const Link *link)
{
	Relation	table = try_table_open(link->to.relid, AccessShareLock);
	bool		is_there = table != NULL && table->rd_rel->relfilenode == link->file && outbox_capture_covers(rule, link->to.relid) &&
		ItemPointerGetBlockNumber(&link->to.address) < RelationGetNumberOfBlocks(table);

	if (table != NULL)
		table_close(table, NoLock);
	return is_there;
}

/* Follows a row's updates to its last version in one table, and returns whether that lives and agrees. */
static bool
follow_updates(const Search *search, OutboxPlace *place, bool *moved)
{
	Relation	table = table_open(place->relid, AccessShareLock);
	TupleConversionMap *map = place->relid == search->rule->relid ? search->rule->map : convert_tuples_by_name(RelationGetDescr(table), search->rule->desc);
	TupleTableSlot *slot = table_slot_create(table, NULL);
	bool		is_found = false;

	*moved = false;
	/* This transaction has stored each of these versions, so none is pruned. */
	while (table_tuple_fetch_row_version(table, &place->address, SnapshotAny, slot))
	{
		HeapTuple	tuple = ExecFetchSlotHeapTuple(slot, false, NULL);
		bool		is_live = table_tuple_satisfies_snapshot(table, slot, SnapshotSelf);

		CHECK_FOR_INTERRUPTS();
		is_found = is_live && agrees(search, map, tuple, search->found);
		*moved = !is_live && HeapTupleHeaderIndicatesMovedPartitions(tuple->t_data);
		search->found->command = outbox_capture_command(tuple->t_data, !is_live);
		if (is_live || *moved || ItemPointerEquals(&place->address, &tuple->t_data->t_ctid))
			break;
		place->address = tuple->t_data->t_ctid;
	}
	search->found->relid = place->relid;
	ExecDropSingleTupleTableSlot(slot);
	table_close(table, NoLock);
	return is_found;
}

/*
 * Follows a stored row, which needs no index. It stays the same row whatever changes in it, as long as it stays in its
 * aggregate. Sets *moved if it has gone in a move that the capture reports as a delete.
 */
static OutboxFound
follow(const OutboxRule *rule, const OutboxRowData *row, OutboxRowData *present, bool *moved)
{
	OutboxPlace place = {rule->id, row->relid, row->address};

	while (!follow_updates(&(Search) {rule, row, rule->key.columns, present}, &place, moved))
	{
		const Link *link = FullTransactionIdEquals(links_of, GetTopFullTransactionId()) ? hash_search(links, &place, HASH_FIND, NULL) : NULL;

		if (!*moved || rule->relid == rule->root)
			return OUTBOX_FOUND_NONE;
		/* The move is not reported yet, so its own event comes after ours. */
		if (link == NULL || link->command != present->command)
			return OUTBOX_FOUND_UNKNOWN;
		if (!OidIsValid(link->to.relid))
			return OUTBOX_FOUND_NONE;
		if (!is_still_there(rule, link))
			return OUTBOX_FOUND_GONE;
		place = link->to;
	}
	return OUTBOX_FOUND_SAME;
}

/* Looks for a row that was stored or removed in the rule's table. With by_key, a row that has taken its key counts, too. */
OutboxFound
outbox_capture_find(const OutboxRule *rule, const OutboxRowData *row, bool removed, bool by_key, OutboxRowData *present)
{
	const OutboxIdentity *identity = &((const OutboxCapture *) rule->detail)->identity;
	Search		search = {rule, row, identity->columns, present};
	bool		moved = false;
	OutboxFound found = removed ? OUTBOX_FOUND_NONE : follow(rule, row, present, &moved);

	if (found == OUTBOX_FOUND_SAME || found == OUTBOX_FOUND_UNKNOWN || !by_key)
		return found;
	if (identity->unique)
		search_table(&search, row->relid, true);
	if (search.count > 0)
		return OUTBOX_FOUND_SAME;
	search.columns = identity->unenforced;
	if (search.columns != NULL)
		search_partitions(&search, identity->top);
	/* The move may have changed the unique columns, too. */
	if (moved && search.count == 0 && search.columns != NULL)
	{
		search = (Search) {rule, row, rule->key.columns, present};
		search_partitions(&search, identity->top);
	}
	return search.count == 0 || is_ambiguous(&search) || present->command == InvalidCommandId ? found : OUTBOX_FOUND_OTHER;
}
