/*
 * verify_repair.c
 *	  The source of a repair: those events of the log that a verify has found missing.
 */
#include "postgres.h"

#include "utils/memutils.h"

#include "verify/verify_private.h"

typedef struct RepairSource
{
	OutboxReplaySource base;
	OutboxReplaySource *log;
	BufFile *repairs;
	int64 wanted; /* the next position; 0: there is none */
} RepairSource;

static void
advance(RepairSource *source)
{
	VerifyFinding finding;

	source->wanted = outbox_verify_file_read(source->repairs, &finding, sizeof(finding)) ? finding.position : 0;
}

/* No event may be passed over, because all up to the position reached count as repaired. */
static OutboxSourceResult
next(OutboxReplaySource *base, OutboxRow *row)
{
	RepairSource *source = (RepairSource *) base;
	OutboxSourceResult result;

	if (source->wanted == 0)
		return OUTBOX_SOURCE_END;
	outbox_replay_log_skip(source->log, source->wanted);
	do
	{
		result = source->log->next(source->log, row);
	} while (result == OUTBOX_SOURCE_ROW && row->position < source->wanted);
	if (result == OUTBOX_SOURCE_LATER)
		return result;
	if (result != OUTBOX_SOURCE_ROW || row->position != source->wanted)
		ereport(ERROR,
				(errcode(ERRCODE_NO_DATA_FOUND),
				 errmsg("the missing event at position %lld has left the log before it was repaired", (long long) source->wanted),
				 errdetail("Retention does not wait for a repair."),
				 errhint("Replay it from the archive. Raise outbox.retention, and call outbox.verify() again for the others.")));
	advance(source);
	return OUTBOX_SOURCE_ROW;
}

static void
rest(OutboxReplaySource *base)
{
	RepairSource *source = (RepairSource *) base;

	source->log->rest(source->log);
}

static void
close_source(OutboxReplaySource *base)
{
	RepairSource *source = (RepairSource *) base;

	source->log->close(source->log);
	pfree(source);
}

OutboxReplaySource *
outbox_verify_repair_open(OutboxVerify *verify, int64 behind)
{
	RepairSource *source = MemoryContextAllocZero(TopMemoryContext, sizeof(RepairSource));

	source->base.next = next;
	source->base.rest = rest;
	source->base.close = close_source;
	source->log = outbox_replay_log_open(verify->job, verify->database, verify->envelope, behind);
	source->repairs = verify->repairs;
	outbox_verify_file_rewind(source->repairs);
	do
	{
		advance(source);
	} while (source->wanted != 0 && source->wanted <= behind);
	return &source->base;
}
