/*
 * pg_index.c
 *	  Only the bridge walks an index by itself, and the simulation has no bridge.
 */
#include "postgres.h"

#include "access/genam.h"
#include "access/itup.h"
#include "utils/snapmgr.h"

#include "sim.h"

SnapshotData SnapshotAnyData;

IndexScanDesc
index_beginscan(Relation heapRelation, Relation indexRelation, Snapshot snapshot,
#if PG_VERSION_NUM >= 180000
				IndexScanInstrumentation *instrument,
#endif
				int nkeys, int norderbys)
{
	sim_fail("index_beginscan() is called");
}

void
index_rescan(IndexScanDesc scan, ScanKey keys, int nkeys, ScanKey orderbys, int norderbys)
{
	sim_fail("index_rescan() is called");
}

ItemPointer
index_getnext_tid(IndexScanDesc scan, ScanDirection direction)
{
	sim_fail("index_getnext_tid() is called");
}

void
index_endscan(IndexScanDesc scan)
{
	sim_fail("index_endscan() is called");
}

Datum
nocache_index_getattr(IndexTuple tup, int attnum, TupleDesc tupleDesc)
{
	sim_fail("nocache_index_getattr() is called");
}
