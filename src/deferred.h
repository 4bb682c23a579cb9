/*
 * deferred.h
 *	  The index access method outbox_deferred: finds rows by a key, and costs
 *	  most inserts no write.
 *
 * Its columns are two bigints, (key, position), of a table that also has a btree
 * on the position, and in which positions mostly rise. Rows up to a position,
 * "covered", have an entry. The others, the tail, are found through the btree,
 * and get their entries all at once when there are enough of them.
 *
 * An entry tells a position at which a row may have the key; the btree and the
 * row itself are asked then. So one too many does no harm, and none is ever removed.
 *
 *	deferred.c			the access method; when entries are made
 *	deferred_pages.c	where they are kept
 *	deferred_scan.c		from entries and tail to rows
 */
#ifndef OUTBOX_DEFERRED_H
#define OUTBOX_DEFERRED_H

#include "access/genam.h"
#include "executor/tuptable.h"
#include "utils/rel.h"

/* The index's columns, from 0. */
enum
{
	DEFERRED_KEY,
	DEFERRED_POSITION,
	DEFERRED_COLUMNS
};

typedef struct OutboxDeferredEntry
{
	int64		key;
	int64		position;
} OutboxDeferredEntry;

/* Two positions, which only rise. */
typedef struct OutboxDeferredMarks
{
	int64		covered;		/* each committed row up to here has an entry */
	int64		claimed;		/* not below covered; whoever inserts a row up to here makes its entry */
} OutboxDeferredMarks;

/* A growing array, palloc'd. */
typedef struct OutboxPositions
{
	int64	   *items;
	int64		count;
	int64		room;
} OutboxPositions;

/* Reads the index's table by position. */
typedef struct OutboxDeferredRows
{
	Relation	index;
	IndexScanDesc scan;			/* of the btree */
	TupleTableSlot *slot;
	ItemPointerData tid;		/* of the current row, as an index has it */
	OutboxDeferredEntry entry;	/* of the current row */
} OutboxDeferredRows;

/* deferred.c */
extern bool outbox_deferred_is(Relation index);
extern bool outbox_deferred_entry_of(Relation index, TupleTableSlot *row, OutboxDeferredEntry *entry);
extern bool outbox_deferred_reads_through(Relation index, Oid other, bool if_invalid);
extern void outbox_deferred_insert(Relation index, OutboxDeferredEntry *entries, int count);

/* deferred_pages.c */
extern void outbox_deferred_create(Relation index, ForkNumber fork);
extern OutboxDeferredMarks outbox_deferred_marks(Relation index);
extern void outbox_deferred_set_marks(Relation index, OutboxDeferredMarks marks);
extern void outbox_deferred_add(Relation index, OutboxDeferredEntry *entries, int count);
extern void outbox_deferred_find(Relation index, int64 key, int64 from, int64 to, OutboxPositions *found);

/* deferred_scan.c */
extern void outbox_deferred_rows_open(OutboxDeferredRows *rows, Relation index, Snapshot snapshot);
extern void outbox_deferred_rows_seek(OutboxDeferredRows *rows, int64 from, int64 to);
extern bool outbox_deferred_rows_next(OutboxDeferredRows *rows, ScanDirection direction);
extern bool outbox_deferred_rows_fetch(OutboxDeferredRows *rows);
extern void outbox_deferred_rows_close(OutboxDeferredRows *rows);
extern IndexScanDesc outbox_deferred_begin_scan(Relation index, int key_count, int order_count);
extern void outbox_deferred_rescan(IndexScanDesc desc, ScanKey keys, int key_count, ScanKey orders, int order_count);
extern bool outbox_deferred_get_tuple(IndexScanDesc desc, ScanDirection direction);
extern void outbox_deferred_end_scan(IndexScanDesc desc);

#endif							/* OUTBOX_DEFERRED_H */
