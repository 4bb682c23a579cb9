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

typedef struct OutboxWriter
{
	Relation	relation;
	Trigger *repack; /* NULL: pg_repack is not at work on the table */
	MemoryContext context;
	EState	   *estate;
	ResultRelInfo *result;
	void		(*written) (void *arg, HeapTuple row);	/* the caller's to set: gets each row once it is in the table */
	void	   *written_arg;
	bool skips_constraints; /* the caller sets this if its rows always satisfy CHECK and NOT NULL */
	int			row_count;		/* that aren't written yet */
	Size		row_bytes;
	int			slot_count;
	TupleTableSlot *slots[OUTBOX_WRITER_ROWS];	/* last: open leaves them as they are */
} OutboxWriter;

extern void outbox_writer_open(OutboxWriter *writer, Oid relid);
extern Datum outbox_writer_compress(const OutboxWriter *writer, int column, Datum value);
extern void outbox_writer_insert(OutboxWriter *writer, const Datum *values, const bool *nulls, int count);
extern void outbox_writer_flush(OutboxWriter *writer);
extern void outbox_writer_close(OutboxWriter *writer);

#endif							/* OUTBOX_WRITER_H */
