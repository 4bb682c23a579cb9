/*
 * give_way.c
 *	  Sends a database's relays, consumers, cleaner and replays away: before a
 *	  command that wants the database for itself alone, or that changes the
 *	  extension, because our processes must not be what it stumbles over; and after
 *	  ALTER DATABASE ... SET, because a process reads such settings once, at its
 *	  start.
 *
 * A process that starts announces itself in shared memory and then asks
 * outbox_give_way_is_due(), or reads leave_calls, then asks, and looks at
 * leave_calls from then on; a command calls outbox_give_way_set(), raises
 * leave_calls and then looks who is there. So none slips through, even if the
 * database gets its slot in shared memory only after that look.
 */
#include "control/give_way.h"

#include <signal.h>

#include "access/htup_details.h"
#include "catalog/namespace.h"
#include "catalog/pg_database.h"
#include "catalog/pg_extension.h"
#include "commands/dbcommands.h"
#include "commands/defrem.h"
#include "commands/extension.h"
#include "commands/tablespace.h"
#include "miscadmin.h"
#include "nodes/parsenodes.h"
#include "utils/acl.h"
#include "utils/syscache.h"

#include "control/command_locks.h"
#include "log/catalog.h"
#include "runtime/cleaning.h"
#include "runtime/compat.h"
#include "runtime/consumers.h"
#include "runtime/extension.h"
#include "runtime/relays.h"
#include "runtime/replayers.h"

#define WAIT_FOR_LEAVE_MS 5000

/* This backend keeps our processes out of a database, until the end of its transaction at the latest. */
static bool keeps_out = false;

/* The command is ALTER DATABASE ... SET TABLESPACE, which keeps its lock through a commit of its own. */
static bool is_moving = false;

/* Whether the workers of outbox.verify() and outbox.erase() go too. Their calls then fail. */
typedef enum Whom
{
	ALL_PROCESSES,
	SPARE_CALLS
} Whom;

/* Adds a process to the list, unless it is this one, which may be a handler's. signal: 0, or what it is to get. */
static void
add_process(StringInfo list, const char *name, pg_atomic_uint32 *pid, int signal)
{
	pid_t		process = pg_atomic_read_u32(pid);

	if (process == 0 || process == MyProcPid)
		return;
	if (signal != 0)
		(void) kill(process, signal);
	appendStringInfo(list, "%s%s %d", list->len > 0 ? ", " : "", name, (int) process);
}

/* Returns a palloc'd list of the processes that are still there. Relays go by themselves, the others may be stopped anywhere. */
static char *
tell_processes(OutboxDatabase *database, Whom whom)
{
	StringInfoData list;

	initStringInfo(&list);
	for (int i = 0; i < OUTBOX_SERVER_RELAYS; i++)
		add_process(&list, "relay", &database->relays->places[i].pid, 0);
	add_process(&list, "cleaner", &database->cleaning->cleaner_pid, SIGTERM);
	add_process(&list, "bridge", &database->consumers->bridge_pid, SIGTERM);
	for (int i = 0; i < OUTBOX_MAX_REPLAYERS; i++)
	{
		OutboxReplayer *replayer = &database->replayers->replayers[i];

		if (whom == ALL_PROCESSES || pg_atomic_read_u32(&replayer->has_caller) == 0)
			add_process(&list, "replay", &replayer->pid, SIGTERM);
	}
	for (int i = 0; i < OUTBOX_SUBSCRIPTIONS; i++)
		add_process(&list, "consumer", &database->consumers->subscriptions[i].pid, SIGTERM);
	return list.data;
}

static char *
dismiss(OutboxDatabase *database, Whom whom)
{
	outbox_shmem_call_to_leave(database);
	outbox_shmem_wake_relays(database);
	return tell_processes(database, whom);
}

/* Asks a database's processes to go, without waiting for it. Returns a palloc'd list of them. */
char *
outbox_give_way_dismiss(OutboxDatabase *database)
{
	return dismiss(database, ALL_PROCESSES);
}

/* Asks a database's processes to go, and waits until they have. */
static void
send_away(Oid dboid, Whom whom)
{
	OutboxDatabase *database;
	char	   *list;

	outbox_give_way_set(dboid);
	keeps_out = true;
	database = outbox_shmem_find(dboid);
	if (database == NULL)
		return;
	list = dismiss(database, whom);
	for (int ms = 0; ms < WAIT_FOR_LEAVE_MS && list[0] != '\0'; ms += 10)
	{
		CHECK_FOR_INTERRUPTS();
		pg_usleep(10 * 1000);
		list = tell_processes(database, whom);
	}
	if (list[0] == '\0')
		return;
	ereport(WARNING,
			(errmsg("processes of the extension \"%s\" don't leave the database", OUTBOX_EXTENSION),
			 errdetail("These processes are still running: %s.", list),
			 errhint("They may be stopped or stuck. With \"outbox.workers = 0\" no new relay starts.")));
}

static const char *
string_option(List *options, const char *name)
{
	ListCell   *cell;

	foreach(cell, options)
	{
		DefElem	   *option = lfirst(cell);

		if (strcmp(option->defname, name) == 0 && option->arg != NULL)
			return defGetString(option);
	}
	return NULL;
}

/* Whether ALTER DATABASE ... SET TABLESPACE has anything to move. */
static bool
moves_database(const AlterDatabaseStmt *alter)
{
	const char *name = string_option(alter->options, "tablespace");
	Oid target = name == NULL ? InvalidOid : get_tablespace_oid(name, true);
	HeapTuple tuple = OidIsValid(target) ? SearchSysCache1(DATABASEOID, ObjectIdGetDatum(get_database_oid(alter->dbname, true))) : NULL;
	bool moves = tuple != NULL && ((Form_pg_database) GETSTRUCT(tuple))->dattablespace != target;

	if (tuple != NULL)
		ReleaseSysCache(tuple);
	return moves;
}

/*
 * The database that a command wants for itself alone: DROP, RENAME, SET TABLESPACE, CREATE ... TEMPLATE.
 * It is InvalidOid if there is none, or if PostgreSQL is about to refuse the command.
 */
static Oid
database_wanted(Node *statement, bool top_level)
{
	bool outside_block = top_level && !IsTransactionBlock();
	const char *name = NULL;
	const char *new_name = NULL;
	Oid			dboid;

	if (IsA(statement, DropdbStmt) && outside_block)
		name = ((DropdbStmt *) statement)->dbname;
	else if (IsA(statement, AlterDatabaseStmt) && outside_block && moves_database((AlterDatabaseStmt *) statement))
		name = ((AlterDatabaseStmt *) statement)->dbname;
	else if (IsA(statement, RenameStmt) && ((RenameStmt *) statement)->renameType == OBJECT_DATABASE)
	{
		name = ((RenameStmt *) statement)->subname;
		new_name = ((RenameStmt *) statement)->newname;
	}
	else if (IsA(statement, CreatedbStmt) && outside_block)
	{
		name = string_option(((CreatedbStmt *) statement)->options, "template");
		name = name != NULL ? name : "template1";
		new_name = ((CreatedbStmt *) statement)->dbname;
	}
	if (name == NULL || (new_name != NULL && OidIsValid(get_database_oid(new_name, true))))
		return InvalidOid;
	dboid = get_database_oid(name, true);
	/* A session can copy its own database, but not change it. */
	if (!OidIsValid(dboid) || (dboid == MyDatabaseId && !IsA(statement, CreatedbStmt)))
		return InvalidOid;
	return outbox_owns_database(dboid, GetUserId()) ? dboid : InvalidOid;
}

/* Whether a command drops the extension, or its schema of the same name, and PostgreSQL will begin to lock its tables. */
static bool
drops_extension(Node *statement)
{
	DropStmt *drop = (DropStmt *) statement;
	bool names_us = false;
	Oid			extension;
	ListCell *cell;

	if (!IsA(statement, DropStmt) || (drop->removeType != OBJECT_EXTENSION && (drop->removeType != OBJECT_SCHEMA || drop->behavior != DROP_CASCADE)))
		return false;
	foreach(cell, drop->objects)
	{
		const char *name = strVal(lfirst(cell));

		if (!drop->missing_ok && !OidIsValid(drop->removeType == OBJECT_SCHEMA ? get_namespace_oid(name, true) : get_extension_oid(name, true)))
			return false;
		names_us = names_us || strcmp(name, OUTBOX_EXTENSION) == 0;
	}
	extension = names_us ? get_extension_oid(OUTBOX_EXTENSION, true) : InvalidOid;
	return OidIsValid(extension) && outbox_owns_extension(extension, GetUserId());
}

/* Before a utility command. If this has sent a database's processes away, they stay away until outbox_give_way_end(). */
bool
outbox_give_way_before(Node *statement, bool top_level)
{
	Oid			dboid;

	if (XactReadOnly)
		return false;
	if (drops_extension(statement))
		outbox_give_way_until_commit(((DropStmt *) statement)->behavior == DROP_CASCADE ? outbox_lock_for_cascading_drop : outbox_lock_for_drop);
	dboid = database_wanted(statement, top_level);
	if (!OidIsValid(dboid))
		return false;
	is_moving = IsA(statement, AlterDatabaseStmt);
	send_away(dboid, ALL_PROCESSES);
	return true;
}

/* The processes may come back. They wait for what the transaction has locked. */
void
outbox_give_way_end(void)
{
	if (!keeps_out)
		return;
	keeps_out = is_moving = false;
	outbox_give_way_set(InvalidOid);
	outbox_shmem_wake_launcher();
}

/*
 * Sends this database's processes away. Their successors and all writers wait for the end of the transaction.
 * take_locks is a function of command_locks.h, because a command locks our objects in another order than the application does.
 */
void
outbox_give_way_until_commit(void (*take_locks)(void))
{
	PG_TRY();
	{
		send_away(MyDatabaseId, ALL_PROCESSES);
		if (outbox_database_catalog(true) != NULL)
			take_locks();
	}
	PG_CATCH();
	{
		outbox_give_way_end();
		PG_RE_THROW();
	}
	PG_END_TRY();
	outbox_give_way_end();
}

PG_FUNCTION_INFO_V1(outbox_restart_workers);

/*
 * outbox.restart_workers(). It locks nothing, so readers of the log do not hold it up.
 * Its callers change only unpublished events, of which a verify or an erasure keeps nothing in memory.
 */
Datum
outbox_restart_workers(PG_FUNCTION_ARGS)
{
	outbox_shmem_require();
	send_away(MyDatabaseId, SPARE_CALLS);
	PG_RETURN_VOID();
}

/* ---------------------------------------------------------------- settings */

/* The current transaction has changed settings of ours for one_altered, or, if that is invalid, for several. */
static bool any_altered = false;
static Oid	one_altered;

/* It may have changed which databases are served. */
static bool others_served = false;

static bool
alters_our_settings(const VariableSetStmt *set)
{
	return set->kind == VAR_RESET_ALL ||
		(set->name != NULL && pg_strncasecmp(set->name, "outbox.", strlen("outbox.")) == 0);
}

/* After ALTER DATABASE. Its effect is seen by others only at commit, and so is ours. */
void
outbox_give_way_note_settings(Node *statement)
{
	AlterDatabaseSetStmt *alter = (AlterDatabaseSetStmt *) statement;
	Oid			dboid;

	others_served = others_served || IsA(statement, AlterDatabaseStmt);
	if (!IsA(statement, AlterDatabaseSetStmt) || !alters_our_settings(alter->setstmt))
		return;
	dboid = get_database_oid(alter->dbname, true);
	one_altered = !any_altered || one_altered == dboid ? dboid : InvalidOid;
	any_altered = true;
}

/* In a commit callback, so nothing here may fail. */
static void
restart_relays(void)
{
	/* For a relay that has read the old ones and isn't in its place yet. */
	pg_atomic_fetch_add_u32(&outbox_shared->settings_changes, 1);
	LWLockAcquire(&outbox_shared->lock, LW_SHARED);
	for (int i = 0; i < outbox_shared->database_count; i++)
	{
		OutboxDatabase *database = &outbox_shared->databases[i];

		if (!OidIsValid(database->dboid) || (OidIsValid(one_altered) && database->dboid != one_altered))
			continue;
		pg_atomic_write_u64(&database->cleaning->clean_at, 1);
		pg_atomic_fetch_add_u32(&database->leave_calls, 1);
		outbox_shmem_wake_relays(database);
		outbox_shmem_wake_consumers(database);
	}
	LWLockRelease(&outbox_shared->lock);
}

/*
 * Registered once per backend, in _PG_init of a preloaded library. COMMIT
 * PREPARED calls nobody back: relays have what was set so at their next start.
 */
void
outbox_give_way_xact_callback(XactEvent event, void *arg)
{
	if (!any_altered && !others_served && !keeps_out)
		return;
	switch (event)
	{
		case XACT_EVENT_COMMIT:
			if (any_altered)
				restart_relays();
			if (any_altered || others_served)
				outbox_shmem_wake_launcher();
			/* FALLTHROUGH */
		case XACT_EVENT_ABORT:
		case XACT_EVENT_PREPARE:
			any_altered = others_served = false;
			if (!is_moving || event == XACT_EVENT_ABORT)
				outbox_give_way_end();
			break;
		default:
			break;
	}
}
