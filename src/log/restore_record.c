/*
 * restore_record.c
 *	  Records in the data directory that the server has started from a backup.
 *
 * Only the start itself can tell a restore from a standby: it finds backup_label
 * or recovery.signal, but no standby.signal. Recovery removes those files, and no
 * table can be written before it ends. So such a start adds a random token to a
 * file of our own, and outbox.arm() copies the file's text into outbox.identity.
 * No WAL that the recovery replays can contain the new token.
 *
 * Base backups and pg_rewind copy the file, so a standby has that of its primary.
 * No trouble with the file stops the server.
 */
#include "log/restore_record.h"

#include <unistd.h>

#include "access/xlog.h"
#include "common/pg_prng.h"
#include "storage/fd.h"
#include "storage/ipc.h"

#define RECORD_FILE "outbox.restored"
#define TOKEN_CHARACTERS "0123456789abcdef "

/* The newest token comes first, so the oldest ones fall off the end. */
#define RECORD_SIZE 1024

/* This stands for a file that exists, but has no token that can be read. */
#define UNKNOWN_TOKEN "0000000000000000 "

static shmem_startup_hook_type previous_startup_hook = NULL;
static char record[RECORD_SIZE];
static bool is_read = false;

static void
read_record(void)
{
	FILE *file = AllocateFile(RECORD_FILE, "r");

	if (file == NULL && errno == ENOENT)
		return;
	if (file != NULL && fgets(record, sizeof(record), file) != NULL)
		record[strspn(record, TOKEN_CHARACTERS)] = '\0';
	if (record[0] == '\0')
	{
		strlcpy(record, UNKNOWN_TOKEN, sizeof(record));
		ereport(LOG,
				(errmsg("outbox could not read file \"%s\"", RECORD_FILE),
				 errdetail("The server counts as restored from a backup.")));
	}
	if (file != NULL)
		FreeFile(file);
}

const char *
outbox_restore_record(void)
{
	if (!is_read)
		read_record();
	is_read = true;
	return record;
}

/* Returns false, with errno set, unless the record is on disk. */
static bool
write_record(void)
{
	FILE *file = AllocateFile(RECORD_FILE, "w");
	bool is_written;

	if (file == NULL)
		return false;
	is_written = fprintf(file, "%s\n", record) > 0 && fflush(file) == 0 && pg_fsync(fileno(file)) == 0;
	return FreeFile(file) == 0 && is_written && fsync_fname_ext(".", true, false, LOG) == 0;
}

static bool
starts_from_backup(void)
{
	return access(STANDBY_SIGNAL_FILE, F_OK) != 0 &&
		(access(BACKUP_LABEL_FILE, F_OK) == 0 || access(RECOVERY_SIGNAL_FILE, F_OK) == 0);
}

static void
add_token(void)
{
	char earlier[RECORD_SIZE];
	uint64 token = pg_prng_uint64(&pg_global_prng_state);

	strlcpy(earlier, record, sizeof(earlier));
	snprintf(record, sizeof(record), "%016llx %s", (unsigned long long) token, earlier);
	ereport(LOG,
			(errmsg("outbox is not armed, because this server starts from a backup"),
			 errhint("If it replaces its original, run SELECT outbox.arm() in each database. See docs/backups.md.")));
	if (!write_record())
		ereport(WARNING,
				(errcode_for_file_access(),
				 errmsg("could not write file \"%s\": %m", RECORD_FILE),
				 errdetail("After a restart, outbox may not know that this server was restored from a backup."),
				 errhint("If this server is a copy, run SELECT outbox.disarm() in each database.")));
}

/*
 * shmem_startup_hook, which precedes recovery, also in single-user mode. _PG_init would be too early, because
 * "postgres -C" calls it too, perhaps before a tool has made the directory a standby.
 */
static void
startup(void)
{
	if (previous_startup_hook)
		previous_startup_hook();
	(void) outbox_restore_record();
	if (starts_from_backup())
		add_token();
}

void
outbox_restore_record_install(void)
{
	previous_startup_hook = shmem_startup_hook;
	shmem_startup_hook = startup;
}
