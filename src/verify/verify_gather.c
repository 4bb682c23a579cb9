/*
 * verify_gather.c
 *	  Writes the log's published events, and the streams' messages, to temporary files.
 *
 * The files of a sort can't outlast a transaction. These can, so the log is read
 * in short transactions, and none is open while the worker waits for NATS.
 */
#include "postgres.h"

#include <unistd.h>

#include "miscadmin.h"
#include "pgstat.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "storage/lock.h"
#include "utils/memutils.h"

#include "broker/signals.h"
#include "log/log.h"
#include "verify/verify_private.h"
#include "runtime/clock.h"
#include "runtime/nats_client.h"
#include "runtime/replayers.h"
#include "runtime/settings.h"
#include "runtime/worker.h"
#include "wire/encode.h"
#include "wire/stream_config.h"

#define TELL_US INT64CONST(1000000)
#define WAIT_MS 100

/* A scan's thread gets this time to end, and to delete its consumer. */
#define SCAN_GRACE_MS 500

/* In pg_locks: locktype advisory, objsubid 107. */
#define LOCK_CLASS_REPAIR 107

static BrokerScan *scan = NULL;

/* Records the progress now and then; an erasure has no job for that. Returns false if the job was cancelled. */
static bool
go_on(OutboxVerify *verify, int64 done, int64 total)
{
	uint32 calls = pg_atomic_read_u32(&verify->database->replayers->replay_calls);
	int64 now = outbox_clock_now();
	OutboxReplayFigures figures = {.total = total, .done = done};

	outbox_worker_check(0);
	if (verify->erasure != NULL || verify->recorded || (now < verify->tell_at && calls == verify->replay_calls))
		return true;
	verify->tell_at = now + TELL_US;
	verify->replay_calls = calls;
	return outbox_replay_tell(verify->job, &figures) != OUTBOX_REPLAY_CEASE;
}

static bool
has_live_traffic(OutboxVerify *verify)
{
	return outbox_live_traffic(&verify->live, verify->database, outbox_clock_now()) != OUTBOX_LIVE_IDLE;
}

/* ------------------------------------------------------------------ the log */

static int
find_stream(OutboxVerify *verify, const char *name)
{
	Size size = (verify->stream_count + 1) * sizeof(VerifyStream);
	VerifyStream *stream;

	for (int i = 0; i < verify->stream_count; i++)
	{
		if (strcmp(verify->streams[i].name, name) == 0)
			return i;
	}
	verify->streams = verify->streams == NULL ? MemoryContextAlloc(TopMemoryContext, size) : repalloc(verify->streams, size);
	stream = &verify->streams[verify->stream_count];
	*stream = (VerifyStream) {.listed = verify->order->stream[0] == '\0' || strcmp(verify->order->stream, name) == 0};
	strlcpy(stream->name, name, sizeof(stream->name));
	return verify->stream_count++;
}

/* Builds the event's message, as a relay would now, to learn its size, its subject and its time to live. */
static void
note_message(const OutboxVerify *verify, VerifyEvent *event, OutboxRow *row)
{
	OutboxEnvelope envelope = *verify->envelope;
	BrokerMessage message;
	const char *error;
	size_t size;
	void *block;

	envelope.replay_id = NULL;
	block = outbox_envelope_make(&envelope, row, 0, &message, &size, &error);
	if (block == NULL)
		return;
	event->bytes = strlen(message.subject) + OUTBOX_HEADER_FRAME_BYTES + message.headers_len - message.guard_len +
		message.data_len + event->size - row->payload_len;
	if ((event->flags & VERIFY_ID_IS_GIVEN) != 0)
		event->subject = (int64) outbox_sighting_hash(message.subject, strlen(message.subject));
	if (verify->is_sidecar)
	{
		char time[64];

		outbox_encode_time(row->occurred_at, time);
		event->time = (int64) outbox_sighting_hash(time, strlen(time));
	}
	if (message.ttl != NULL)
		(void) outbox_encode_read_ttl(message.ttl, &event->ttl);
	free(block);
}

/* A stream that keeps an event until its time stores it again then. */
static void
set_times(VerifyEvent *event, const OutboxLogVisit *visit)
{
	const OutboxRow *row = &visit->log.row;
	bool recorded = visit->settled_at != DT_NOEND;
	int64 now = row->not_before != 0 || !recorded ? outbox_unix_us(GetCurrentTimestamp()) : 0;
	int64 settled = recorded ? outbox_unix_us(visit->settled_at) : now;

	event->earliest = Max(row->created_at, row->not_before);
	if (recorded)
		event->earliest = Max(event->earliest, settled - VERIFY_RECORD_DELAY_US);
	event->settled = settled;
	event->latest = Max(settled, row->not_before);
	if (row->not_before > now)
		event->flags |= VERIFY_IS_EARLY;
}

/* Version 1.0.0 recorded no stream, and had no routes. An outside relay may publish anywhere. */
static void
set_streams(OutboxVerify *verify, VerifyEvent *event, const OutboxLogVisit *visit)
{
	const OutboxRow *row = &visit->log.row;

	event->routed = find_stream(verify, outbox_run_routed_stream(verify->envelope, row));
	if (visit->published && visit->settled_at != DT_NOEND && !visit->outside)
	{
		event->stream = find_stream(verify, visit->stream != NULL ? visit->stream : outbox_stream);
		event->flags |= visit->stream != NULL ? 0 : VERIFY_STREAM_IS_ASSUMED;
	}
	else
	{
		event->stream = event->routed;
		event->flags |= VERIFY_HAS_NO_ORIGIN;
	}
}

typedef struct Reading
{
	OutboxVerify *verify;
	OutboxReplayFilter range;
	int64 events;
} Reading;

static void
take_event(OutboxLogVisit *visit, void *arg)
{
	Reading *reading = arg;
	OutboxVerify *verify = reading->verify;
	bool is_checked = outbox_replay_filter_matches(&reading->range, verify->envelope, &visit->log.row);
	VerifyStream *stream;
	VerifyEvent event = {
		.id = outbox_verify_id(visit->log.row.event_id.data),
		.position = visit->log.row.position,
		.aggregate = (int64) visit->log.agg_hash,
		.flags = (visit->has_failed ? VERIFY_HAS_FAILED : 0) | (visit->log.row.after_reset ? VERIFY_AFTER_RESET : 0) |
			(visit->id_given ? VERIFY_ID_IS_GIVEN : 0),
		.size = visit->payload_size,
	};

	reading->events++;
	set_streams(verify, &event, visit);
	stream = &verify->streams[event.stream];
	if (!stream->listed && !verify->covers_loss)
		return;
	/* A mirror or a repair may have brought the event into the stream of its route. */
	is_checked &= stream->listed || verify->streams[event.routed].listed;
	event.flags |= is_checked ? 0 : VERIFY_IS_UNCHECKED;
	stream->counts[visit->published ? VERIFY_CHECKED : VERIFY_UNPUBLISHED] += is_checked;
	if (!visit->published)
		return;
	set_times(&event, visit);
	note_message(verify, &event, &visit->log.row);
	stream->needed |= is_checked;
	verify->streams[event.routed].needed |= is_checked;
	BufFileWrite(verify->events, &event, sizeof(event));
}

/* The whole log is read, because events outside the range have used the streams' room too. */
bool
outbox_verify_read_log(OutboxVerify *verify)
{
	OutboxReplayJob whole = *verify->job;
	OutboxReplaySource *source;
	Reading reading = {.verify = verify};
	bool more = true;

	outbox_replay_filter_of(verify->job, &reading.range);
	whole.from_position = 1;
	whole.to_position = PG_INT64_MAX;
	source = outbox_replay_log_open(&whole, verify->database, verify->envelope, 0);
	while (more && go_on(verify, reading.events, -1))
	{
		int64 began = outbox_clock_now();

		more = outbox_replay_log_visit(source, has_live_traffic(verify), take_event, &reading);
		if (more && has_live_traffic(verify))
			outbox_worker_pause(Min((outbox_clock_now() - began) / 1000 + 1, WAIT_MS), PG_WAIT_EXTENSION);
	}
	source->close(source);
	return !more;
}

/* -------------------------------------------------------------- the streams */

static void
end_scan(int grace_ms)
{
	sigset_t saved;

	outbox_signals_block(&saved);
	if (scan != NULL)
		broker_scan_destroy(scan, grace_ms);
	scan = NULL;
	outbox_signals_restore(&saved);
}

static void
end_scan_at_exit(int code, Datum arg)
{
	int grace_ms = outbox_nats_begin_exit(code);

	end_scan(Min(grace_ms, SCAN_GRACE_MS));
}

/* The subjects serve to ask for a stream that the API doesn't show. Those of a former stream are not known. */
static void
start_scan(const OutboxVerify *verify, const char *stream, const char *name)
{
	static bool has_callback = false;
	const OutboxRoute *route = outbox_run_route_to(verify->envelope, stream);
	const char *template = strcmp(stream, outbox_stream) == 0 ? outbox_subject_template : NULL;
	BrokerConfig config = outbox_nats_config("outbox verify");
	char subjects[OUTBOX_MAX_TEMPLATE + 2];
	sigset_t saved;

	if (!has_callback)
		on_proc_exit(end_scan_at_exit, (Datum) 0);
	has_callback = true;
	if (route != NULL)
		template = route->subject_template;
	if (template == NULL || outbox_encode_stream_subjects(template, subjects, sizeof(subjects)) < 0)
		subjects[0] = '\0';
	config.stream = stream;
	config.stream_subjects = subjects;
	outbox_signals_block(&saved);
	scan = broker_scan_start(&config, name, verify->erasure);
	outbox_signals_restore(&saved);
	outbox_nats_require_started(scan != NULL);
}

/* What has come through the socket, which may end within a sighting. */
typedef struct Arrivals
{
	OutboxSighting sightings[512];
	size_t bytes;
} Arrivals;

/* Takes what the scan has sent, or waits a moment for it. Returns false at its end. */
static bool
take_messages(OutboxVerify *verify, int index, Arrivals *arrivals)
{
	ssize_t got = read(broker_scan_fd(scan), (char *) arrivals->sightings + arrivals->bytes, sizeof(arrivals->sightings) - arrivals->bytes);
	size_t count;

	if (got < 0 && errno != EAGAIN && errno != EINTR)
		elog(ERROR, "could not receive from the reader of a stream: %m");
	if (got < 0)
	{
		(void) WaitLatchOrSocket(MyLatch, WL_LATCH_SET | WL_SOCKET_READABLE | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, broker_scan_fd(scan), WAIT_MS, PG_WAIT_EXTENSION);
		ResetLatch(MyLatch);
		return true;
	}
	count = (arrivals->bytes + got) / sizeof(OutboxSighting);
	if (verify->erasure != NULL)
		verify->take(verify, arrivals->sightings, count);
	for (size_t i = 0; i < count && verify->erasure == NULL; i++)
	{
		const OutboxSighting *seen = &arrivals->sightings[i];
		VerifyMessage message = {
			.id = outbox_verify_id(seen->event_id),
			.sequence = seen->sequence,
			.stream = index,
			.position = seen->position,
			.kind = seen->kind,
			.flags = outbox_verify_identity_flags(verify, seen),
			.size = seen->size,
			.subject = (int64) seen->subject,
			.time = (int64) seen->time,
			.through = seen->through,
			.stored_at = seen->stored_at,
		};

		BufFileWrite(verify->messages, &message, sizeof(message));
	}
	arrivals->bytes = (arrivals->bytes + got) % sizeof(OutboxSighting);
	memmove(arrivals->sightings, arrivals->sightings + count, arrivals->bytes);
	return got > 0;
}

/* A stream that is in use will be created with its configuration. The limits of a former one are not known. */
static void
assume_limits(const OutboxVerify *verify, const char *stream, BrokerScanResult *result)
{
	const OutboxRoute *route = outbox_run_route_to(verify->envelope, stream);
	const char *config = route != NULL ? route->stream_config : (strcmp(stream, outbox_stream) == 0 ? outbox_stream_config : "");
	OutboxBuffer info = {0};
	OutboxSubjectList subjects;

	outbox_buffer_put_text(&info, "{\"state\":{},\"config\":");
	outbox_stream_config_for_route("", config, &info);
	outbox_buffer_put_text(&info, "}");
	if (!info.no_memory)
	{
		(void) outbox_stream_info_read(info.data, info.length, &result->facts, &subjects);
		(void) outbox_stream_extent_read(info.data, info.length, &result->extent);
	}
	free(info.data);
	if (info.no_memory)
		outbox_out_of_memory();
}

static void
finish_scan(const OutboxVerify *verify, const char *stream, BrokerScanResult *result)
{
	*result = *broker_scan_result(scan);
	end_scan(SCAN_GRACE_MS);
	if (verify->erasure == NULL && (result->end == BROKER_SCAN_DENIED || result->end == BROKER_SCAN_FAILED))
		ereport(ERROR,
				(errcode(result->end == BROKER_SCAN_DENIED ? ERRCODE_INSUFFICIENT_PRIVILEGE : ERRCODE_EXTERNAL_ROUTINE_EXCEPTION),
				 errmsg("could not verify stream \"%s\": %s", stream, result->text),
				 verify->recorded ? errdetail("Events that it has repaired stay repaired.") : errdetail("No event was checked or repaired."),
				 result->end == BROKER_SCAN_DENIED ? errhint("Give the NATS user the permissions in docs/recovery.md, \"NATS permissions\".") :
													 errhint("Remove the cause, and call outbox.verify() again.")));
	if (result->end == BROKER_SCAN_NO_STREAM)
		assume_limits(verify, stream, result);
}

/* Without a consumer's name, it reads no message. Returns false if the job was cancelled; a repair under way sees to that itself. */
bool
outbox_verify_scan(OutboxVerify *verify, const VerifyStream *stream, const char *name, BrokerScanResult *result)
{
	Arrivals arrivals = {.bytes = 0};
	int64_t done;
	int64_t total;

	start_scan(verify, stream->name, name);
	do
	{
		broker_scan_pace(scan, has_live_traffic(verify), &done, &total);
		if (!go_on(verify, done, Max(done, total)))
			return false;
	} while (take_messages(verify, (int) (stream - verify->streams), &arrivals));
	finish_scan(verify, stream->name, result);
	return true;
}

/* InvalidOid stands for the whole server. The lock goes with the process. */
bool
outbox_verify_lock_repairs(Oid database)
{
	LOCKTAG tag;

	SET_LOCKTAG_ADVISORY(tag, database, 0, 0, LOCK_CLASS_REPAIR);
	return LockAcquire(&tag, ExclusiveLock, true, true) != LOCKACQUIRE_NOT_AVAIL;
}

bool
outbox_verify_read_stream(OutboxVerify *verify, VerifyStream *stream)
{
	int64_t server_time = 0;

	/* Two repairs would count on the same room, and each would take the other's copies for newer messages. */
	if (verify->order->repair && !outbox_verify_scan(verify, stream, "", &stream->scan))
		return false;
	while (outbox_verify_has_size_limit(stream) && !outbox_verify_lock_repairs(InvalidOid))
	{
		if (!go_on(verify, 0, -1))
			return false;
		outbox_worker_pause(WAIT_MS, PG_WAIT_EXTENSION);
	}
	if (!outbox_verify_scan(verify, stream, psprintf("outbox_verify_%.8s", verify->job->id), &stream->scan))
		return false;
	/* Messages may have come and gone during the scan. */
	stream->held = amount_max(stream->scan.read, (OutboxAmount) {stream->scan.facts.messages, stream->scan.facts.bytes});
	stream->read_at = outbox_unix_us(GetCurrentTimestamp());
	stream->has_clock = outbox_read_time(stream->scan.server_time, &server_time, NULL);
	stream->clock_lag = stream->scan.answered_us - server_time;
	stream->clock_doubt = stream->scan.answered_us - stream->scan.asked_us;
	return true;
}
