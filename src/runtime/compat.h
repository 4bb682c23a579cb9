/*
 * compat.h
 *	  Every difference between PostgreSQL versions that outbox meets (15 to 18).
 */
#ifndef OUTBOX_COMPAT_H
#define OUTBOX_COMPAT_H

#include "storage/lmgr.h"
#include "storage/proc.h"
#include "utils/wait_event.h"

#define OUTBOX_BACKEND_COUNT (MaxBackends + NUM_AUXILIARY_PROCS)

/* 17 renamed the array that process numbers index. */
#define outbox_proc_latch(procno) (&ProcGlobal->allProcs[procno].procLatch)

/* What DROP DATABASE leaves behind when it is interrupted; minor versions before 15.4 don't know it. */
#ifndef DATCONNLIMIT_INVALID_DB
#define DATCONNLIMIT_INVALID_DB -2
#endif

#if PG_VERSION_NUM >= 160000

/* 16 merged the ownership checks. */
#define outbox_owns_database(dboid, role) object_ownercheck(DatabaseRelationId, dboid, role)
#define outbox_owns_table(relid, role) object_ownercheck(RelationRelationId, relid, role)
#define outbox_owns_extension(oid, role) object_ownercheck(ExtensionRelationId, oid, role)

/* 16 moved the privileges that a query needs out of its range table. */
#define OutboxPermissions RTEPermissionInfo
#define outbox_permissions_of(query, entry) getRTEPermissionInfo((query)->rteperminfos, entry)
#define outbox_copy_permissions(query, entry) \
	((query)->rteperminfos = lappend((query)->rteperminfos, copyObject(outbox_permissions_of(query, entry))), \
	 (entry)->perminfoindex = list_length((query)->rteperminfos))

/* 16 added an argument for updates that only summarizing indexes must follow. */
#define outbox_insert_index_tuples(result, slot, estate) \
	ExecInsertIndexTuples(result, slot, estate, false, false, NULL, NIL, false)

/* 16 added an argument for errors that are not raised. */
#define outbox_qualified_names(text) stringToQualifiedNameList(text, NULL)

/* 16 renamed what tells a relation's files. */
#define OutboxRelFile RelFileLocator
#define outbox_drop_buffers(relations, count) DropRelationsAllBuffers(relations, count)

#else
#define outbox_owns_database(dboid, role) pg_database_ownercheck(dboid, role)
#define outbox_owns_table(relid, role) pg_class_ownercheck(relid, role)
#define outbox_owns_extension(oid, role) pg_extension_ownercheck(oid, role)
#define OutboxPermissions RangeTblEntry
#define outbox_permissions_of(query, entry) (entry)
#define outbox_copy_permissions(query, entry) ((void) 0)
#define outbox_insert_index_tuples(result, slot, estate) \
	ExecInsertIndexTuples(result, slot, estate, false, false, NULL, NIL)
#define outbox_qualified_names(text) stringToQualifiedNameList(text)
#define OutboxRelFile RelFileNode
#define outbox_drop_buffers(relations, count) DropRelFileNodesAllBuffers(relations, count)
#endif

#if PG_VERSION_NUM >= 170000

/* 17 numbers all processes in one way. */
#define OUTBOX_MY_BACKEND_INDEX MyProcNumber

/* 17 made wait event sets belong to a resource owner instead of a memory context. */
#define OUTBOX_WAIT_SET_OWNER NULL

/* 17 lets extensions name what they wait for. name: a literal. */
#define OUTBOX_WAIT_EVENT(name) \
	({ static uint32 event_ = 0; if (event_ == 0) event_ = WaitEventExtensionNew(name); event_; })

/* 17 lets an index keep things from one insert to the next, such as a BRIN index's pinned pages. */
#define outbox_index_insert_cleanup(index, info) index_insert_cleanup(index, info)

/* 17 renamed the owner of files that are not temporary. */
#define OUTBOX_NO_BACKEND INVALID_PROC_NUMBER

/* 17 can also ask for a stronger mode. */
#define outbox_holds_lock(tag, mode) LockHeldByMe(tag, mode, false)

#else
#define OUTBOX_MY_BACKEND_INDEX (MyProc->pgprocno)
#define OUTBOX_WAIT_SET_OWNER TopMemoryContext
#define OUTBOX_WAIT_EVENT(name) PG_WAIT_EXTENSION
#define outbox_index_insert_cleanup(index, info) ((void) 0)
#define OUTBOX_NO_BACKEND InvalidBackendId
#define outbox_holds_lock(tag, mode) LockHeldByMe(tag, mode)
#endif

#if PG_VERSION_NUM >= 180000

/* 18 added an argument that says whether to log a lock that can't be had. */
#define outbox_xact_is_over(xid) ConditionalXactLockTableWait(xid, false)

/* 18 added an argument for what EXPLAIN counts. */
#define outbox_index_begin_scan(table, index, snapshot, keys) index_beginscan(table, index, snapshot, NULL, keys, 0)

/* 18 added virtual generated columns. */
#define outbox_expand_virtual_columns(node, table, varno) expand_generated_columns_in_expr(node, table, varno)

/* 18 returns the path of a relation's file in a struct. */
#define outbox_relation_path(file) pstrdup(relpathperm(file, MAIN_FORKNUM).str)

/* 18 renamed the attribute of functions that don't return. */
#define OUTBOX_NORETURN pg_noreturn

#else
#define outbox_xact_is_over(xid) ConditionalXactLockTableWait(xid)
#define outbox_index_begin_scan(table, index, snapshot, keys) index_beginscan(table, index, snapshot, keys, 0)
#define outbox_expand_virtual_columns(node, table, varno) (node)
#define outbox_relation_path(file) relpathperm(file, MAIN_FORKNUM)
#define OUTBOX_NORETURN pg_attribute_noreturn()
#endif

#endif							/* OUTBOX_COMPAT_H */
