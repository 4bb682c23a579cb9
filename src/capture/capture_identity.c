/*
 * capture_identity.c
 *	  Works out from a table's indexes which columns tell its rows apart.
 *
 * Sets of columns have the numbers of the captured table, and not those of a partition.
 */
#include "capture/capture.h"

#include "access/genam.h"
#include "access/tableam.h"
#include "catalog/pg_am.h"
#include "optimizer/optimizer.h"
#include "utils/partcache.h"

/* 0 for an expression. */
int
outbox_capture_column(const OutboxRule *rule, Relation table, int attnum)
{
	return attnum <= 0 ? 0 : outbox_value_attnum(rule->desc, NameStr(TupleDescAttr(RelationGetDescr(table), attnum - 1)->attname));
}

/* The table's valid btree indexes that have all its rows. The caller closes them. */
List *
outbox_capture_indexes(Relation table)
{
	List	   *indexes = NIL;
	ListCell   *cell;

	foreach(cell, RelationGetIndexList(table))
	{
		Relation	index = index_open(lfirst_oid(cell), AccessShareLock);

		if (index->rd_rel->relam == BTREE_AM_OID && index->rd_index->indisvalid && RelationGetIndexPredicate(index) == NIL)
			indexes = lappend(indexes, index);
		else
			index_close(index, AccessShareLock);
	}
	return indexes;
}

Bitmapset *
outbox_capture_columns_in(const OutboxRule *rule, Relation table, List *expressions)
{
	Bitmapset  *columns = NULL;
	ListCell   *cell;

	foreach(cell, pull_var_clause((Node *) expressions, 0))
		columns = bms_add_member(columns, outbox_capture_column(rule, table, lfirst_node(Var, cell)->varattno));
	return columns;
}

/* A unique index within the aggregate id is best. Next is the primary key, and then another without nulls. */
static int
rank_index(const OutboxRule *rule, Relation table, Relation index, const Bitmapset *key, OutboxIdentity *identity)
{
	Form_pg_index form = index->rd_index;
	List	   *expressions = RelationGetIndexExpressions(index);
	Bitmapset  *columns = bms_union(key, outbox_capture_columns_in(rule, table, expressions));

	if (!form->indisunique)
		return 0;
	for (int i = 0; i < form->indnkeyatts; i++)
	{
		int			column = outbox_capture_column(rule, table, form->indkey.values[i]);

		if (column == 0 || bms_is_member(column, key))
			continue;
		if (!TupleDescAttr(RelationGetDescr(table), form->indkey.values[i] - 1)->attnotnull)
			return 0;
		columns = bms_add_member(columns, column);
	}
	*identity = (OutboxIdentity) {.columns = columns, .unique = true, .deferrable = !form->indimmediate};
	if (bms_equal(columns, key))
		return 3;
	return expressions == NIL ? 1 + form->indisprimary : 0;
}

/* Works out what tells the rows of the trigger's table apart. Memory is the current context's. */
void
outbox_capture_identify(const OutboxRule *rule, Relation table, OutboxIdentity *identity)
{
	Bitmapset  *key = rule->key.columns;
	Bitmapset  *moving;
	int			best = 0;
	ListCell   *cell;

	if (table->rd_tableam != GetHeapamTableAmRoutine() || rule->key.missing != NULL)
		return;
	identity->columns = key;
	foreach(cell, outbox_capture_indexes(table))
	{
		Relation	index = lfirst(cell);
		OutboxIdentity by_index = {0};
		int			rank = rank_index(rule, table, index, key, &by_index);

		if (rank > best)
			*identity = by_index;
		best = Max(best, rank);
		index_close(index, AccessShareLock);
	}
	identity->top = table->rd_rel->relispartition ? llast_oid(outbox_rule_lineage(rule->relid)) : rule->relid;
	moving = bms_difference(outbox_capture_columns_in(rule, table, RelationGetPartitionQual(table)), key);
	if (!identity->unique || !bms_is_empty(moving))
		identity->unenforced = bms_difference(identity->columns, moving);
}
