/*
 * writer.h
 *	  Inserts rows into our own append-only tables without a plan.
 */
#ifndef OUTBOX_WRITER_H
#define OUTBOX_WRITER_H

#include "nodes/execnodes.h"
#include "utils/rel.h"

/* Rows are written together, that many at most. */
#define OUTBOX_WRITER_ROWS 256

/* Indexes of a table that get their entries without the executor, at most. */
#define OUTBOX_WRITER_SIMPLE 4

typedef struct OutboxWriter
{
	Relation	relation;
	Trigger *repack; /* NULL: pg_repack is not at work on the table */
	MemoryContext context;
	EState	   *estate;			/* NULL, as result: not needed so far */
	ResultRelInfo *result;
	void		(*written) (void *arg, HeapTuple row);	/* the caller's to set: gets each row once it is in the table */
	void	   *written_arg;
	bool		skips_checks;	/* the caller's to set: its rows are known to satisfy the CHECK constraints */
	int			row_count;		/* that aren't written yet */
	Size		row_bytes;
	int			simple_count;	/* indexes; result has the others */
	Relation	simple[OUTBOX_WRITER_SIMPLE];
	IndexInfo  *simple_info[OUTBOX_WRITER_SIMPLE];
	int			slot_count;
	TupleTableSlot *slots[OUTBOX_WRITER_ROWS];	/* last: open leaves them as they are */
} OutboxWriter;

extern void outbox_writer_open(OutboxWriter *writer, Oid relid, Oid except_index);
extern Datum outbox_writer_compress(const OutboxWriter *writer, int column, Datum value);
extern void outbox_writer_insert(OutboxWriter *writer, const Datum *values, const bool *nulls, int count);
extern void outbox_writer_flush(OutboxWriter *writer);
extern void outbox_writer_close(OutboxWriter *writer);

#endif							/* OUTBOX_WRITER_H */
