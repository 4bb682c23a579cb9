/*
 * verify_repair.c
 *	  The source of a repair: those missing events for which their streams have room.
 *
 * A stream drops its first messages to store new ones, and after a loss its first ones
 * may be the newest. So a repair uses only the room that is free, and that of messages
 * which the stream would have dropped had it lost nothing. Others may publish meanwhile,
 * so the room is measured before each batch. If it is short, the oldest events stay out.
 */
#include "postgres.h"

#include "utils/memutils.h"

#include "verify/verify_private.h"

typedef struct RepairSource
{
	OutboxReplaySource base;
	OutboxReplaySource *log;
	OutboxVerify *verify;
	VerifyFinding wanted; /* the next event; its position is 0 if there is none */
	bool batch_has_ended;
} RepairSource;

static void
advance(RepairSource *source)
{
	if (!outbox_verify_file_read(source->verify->repairs, &source->wanted, sizeof(VerifyFinding)))
		source->wanted.position = 0;
}

/* Only the number of the messages that the stream has dropped since it was read is known, and not their sizes. */
static void
measure_room(OutboxVerify *verify, VerifyStream *stream)
{
	BrokerScanResult now = stream->scan;
	int64 dropped;
	OutboxAmount needed;

	if (outbox_verify_has_size_limit(stream) || now.end == BROKER_SCAN_NO_STREAM)
		(void) outbox_verify_scan(verify, stream, "", &now);
	stream->measured_in = verify->batch_number;
	if (now.extent.last_sequence == stream->expected_sequence && now.end != BROKER_SCAN_NO_STREAM)
		return;
	stream->expected_sequence = now.extent.last_sequence;
	dropped = Max(now.extent.first_sequence - stream->scan.first_read, 0);
	needed = amount_add((OutboxAmount) {now.facts.messages, now.facts.bytes}, stream->planned);
	if (strcmp(now.extent.created, stream->scan.extent.created) == 0 && !now.facts.discards_new)
		needed = amount_less(needed, amount_less(stream->outdated, (OutboxAmount) {dropped, dropped * stream->scan.largest}));
	stream->excess.messages = now.facts.max_messages != 0 ? needed.messages - now.facts.max_messages : 0;
	stream->excess.bytes = now.facts.max_bytes != 0 ? needed.bytes - now.facts.max_bytes : 0;
	/* Any message may replace the latest one of its subject. */
	if (now.facts.max_per_subject != 0)
		stream->excess = stream->planned;
}

static void
add_to_batch(RepairSource *source)
{
	source->verify->batch[source->verify->batch_size++] = (VerifyAttempt) {.finding = source->wanted};
	advance(source);
}

static OutboxSourceResult
read_wanted(RepairSource *source, OutboxRow *row)
{
	OutboxSourceResult result;

	outbox_replay_log_skip(source->log, source->wanted.position);
	do
	{
		result = source->log->next(source->log, row);
	} while (result == OUTBOX_SOURCE_ROW && row->position < source->wanted.position);
	if (result == OUTBOX_SOURCE_LATER)
		return result;
	if (result != OUTBOX_SOURCE_ROW || row->position != source->wanted.position)
		ereport(ERROR,
				(errcode(ERRCODE_NO_DATA_FOUND),
				 errmsg("the missing event at position %lld has left the log before it was repaired", (long long) source->wanted.position),
				 errdetail("Retention does not wait for a repair."),
				 errhint("Replay it from the archive. Raise outbox.retention, and call outbox.verify() again for the others.")));
	source->base.first_published = outbox_replay_log_published_at(source->log, row);
	source->verify->streams[source->wanted.routed].expected_sequence++;
	add_to_batch(source);
	return OUTBOX_SOURCE_ROW;
}

static OutboxSourceResult
next(OutboxReplaySource *base, OutboxRow *row)
{
	RepairSource *source = (RepairSource *) base;
	OutboxVerify *verify = source->verify;

	if (source->batch_has_ended)
		outbox_verify_record_batch(verify, PG_INT64_MAX);
	source->batch_has_ended = false;
	while (source->wanted.position != 0 && verify->batch_size < OUTBOX_RUN_BATCH)
	{
		VerifyStream *stream = &verify->streams[source->wanted.routed];

		if (stream->measured_in != verify->batch_number)
		{
			source->log->rest(source->log);
			measure_room(verify, stream);
		}
		if (stream->excess.messages <= 0 && stream->excess.bytes <= 0)
			return read_wanted(source, row);
		stream->excess = amount_less(stream->excess, (OutboxAmount) {1, source->wanted.bytes});
		source->wanted.reason = VERIFY_NO_ROOM;
		add_to_batch(source);
	}
	return source->wanted.position == 0 ? OUTBOX_SOURCE_END : OUTBOX_SOURCE_LATER;
}

static void
refused(OutboxReplaySource *base, int64_t position, const char *text)
{
	OutboxVerify *verify = ((RepairSource *) base)->verify;

	for (int i = 0; i < verify->batch_size; i++)
	{
		if (verify->batch[i].finding.position != position)
			continue;
		verify->batch[i].finding.reason = VERIFY_REFUSED;
		strlcpy(verify->batch[i].refusal, text, sizeof(verify->batch[i].refusal));
	}
}

static void
rest(OutboxReplaySource *base)
{
	RepairSource *source = (RepairSource *) base;

	source->batch_has_ended = true;
	source->log->rest(source->log);
}

static void
close_source(OutboxReplaySource *base)
{
	RepairSource *source = (RepairSource *) base;

	source->log->close(source->log);
	pfree(source);
}

/* After a failed attempt, this is called again with the position up to which all was answered. */
OutboxReplaySource *
outbox_verify_repair_open(OutboxVerify *verify, int64 behind)
{
	RepairSource *source = MemoryContextAlloc(TopMemoryContext, sizeof(RepairSource));

	*source = (RepairSource) {.base = {.next = next, .rest = rest, .close = close_source, .refused = refused}, .verify = verify};
	outbox_verify_record_batch(verify, behind);
	source->log = outbox_replay_log_open(verify->job, verify->database, verify->envelope, verify->attempted);
	for (int i = 0; i < verify->stream_count; i++)
		verify->streams[i].expected_sequence = -1;
	outbox_verify_file_rewind(verify->repairs);
	do
	{
		advance(source);
	} while (source->wanted.position != 0 && source->wanted.position <= verify->attempted);
	return &source->base;
}
