/*
 * count.c
 *	  The relay's side of the meters: what became of each event is counted for
 *	  the relay, the stream and the aggregate type, in shared memory.
 *
 * The place of a group is looked for once and then remembered, so that an
 * acknowledgement costs a short hash and some atomic additions.
 */
#include "postgres.h"

#include "common/hashfn.h"

#include "relay/count.h"
#include "runtime/clock.h"
#include "runtime/meter.h"
#include "runtime/relays.h"

/* Groups that this process has met, by a hash of their kind and name. With its 64 bits, no two names are taken for the same. */
#define KNOWN_GROUPS 256

static struct
{
	uint64		hash;
	OutboxGroup *group;			/* NULL: none yet */
} known[KNOWN_GROUPS];

/* The relay loads everything afresh, perhaps in another life of the extension, whose groups are others. */
void
outbox_count_forget(void)
{
	memset(known, 0, sizeof(known));
}

static OutboxCounts *
counts_of(OutboxRelay *relay, char kind, const char *name)
{
	uint64		hash = hash_bytes_extended((const unsigned char *) name, (int) strlen(name), kind);
	int			place = hash % KNOWN_GROUPS;

	if (known[place].group == NULL || known[place].hash != hash)
	{
		LWLockAcquire(&relay->database->status_lock, LW_EXCLUSIVE);
		known[place].group = outbox_meter_group(relay->database->meters, kind, name);
		LWLockRelease(&relay->database->status_lock);
		known[place].hash = hash;
	}
	return &known[place].group->counts;
}

/* Where an event counts: its relay, stream and aggregate type. Returns how many those are. */
static int
find_counts(OutboxRelay *relay, const OutboxEvent *event, OutboxCounts **all)
{
	int			count = 0;

	all[count++] = &relay->self->counts;
	/* The client of a session knows its streams itself. */
	if (!relay->session)
		all[count++] = counts_of(relay, 's', outbox_destination_of(relay, event)->stream);
	if (event->aggregate_type != NULL)
		all[count++] = counts_of(relay, 't', event->aggregate_type);
	return count;
}

/* An event was acknowledged. */
void
outbox_count_published(OutboxRelay *relay, const OutboxEvent *event, int64 now)
{
	OutboxCounts *all[3];
	int			count = find_counts(relay, event, all);
	TimestampTz	when = outbox_clock_timestamp(now);

	for (int i = 0; i < count; i++)
	{
		outbox_meter_count(all[i], OUTBOX_COUNT_PUBLISHED, 1);
		outbox_meter_count(all[i], OUTBOX_COUNT_BYTES, event->broken == NULL ? event->message.data_len : 0);
		pg_atomic_write_u64(&all[i]->last_published, when);
	}
	if (event->committed_at != 0)
		outbox_meter_time(relay->database->meters, OUTBOX_STAGE_ACK, now - event->committed_at, 1);
}

void
outbox_count_one(OutboxRelay *relay, const OutboxEvent *event, OutboxCounter counter)
{
	OutboxCounts *all[3];
	int			count = find_counts(relay, event, all);

	for (int i = 0; i < count; i++)
		outbox_meter_count(all[i], counter, 1);
}

/* An attempt failed: counted, and the relay's last error. source: who says so. */
void
outbox_count_failure(OutboxRelay *relay, const OutboxEvent *event, OutboxErrorClass class, const char *source, int code,
					 const char *text)
{
	OutboxDestination *destination = outbox_destination_of(relay, event);
	OutboxRelayStatus *status = &relay->self->status;
	TimestampTz	now = GetCurrentTimestamp();

	outbox_count_one(relay, event, OUTBOX_COUNT_FAILED);
	outbox_meter_flow(relay->database->meters, OUTBOX_FLOW_FAILED, now, 1);
	pg_atomic_fetch_add_u64(&relay->database->meters->class_errors[class], 1);
	LWLockAcquire(&relay->database->status_lock, LW_EXCLUSIVE);
	outbox_meter_error(relay->database->meters, source, code, class, text, now);
	if (event->broken != NULL || relay->session)
		snprintf(destination->last_error, sizeof(destination->last_error), "%s", text);
	else
		snprintf(destination->last_error, sizeof(destination->last_error), "%s, publishing to \"%s\" in stream \"%s\"", text,
				 event->message.subject, destination->stream);
	if (destination->status != NULL)
		strlcpy(destination->status->last_error, destination->last_error, sizeof(destination->status->last_error));
	/* While the status shows one stream's trouble, the errors of the others must not hide its cause. */
	if (relay->destination_count == 1 || status->state == OUTBOX_RELAY_ACTIVE || strcmp(status->stream, destination->stream) == 0)
		strlcpy(status->last_error, destination->last_error, sizeof(status->last_error));
	LWLockRelease(&relay->database->status_lock);
}

/* The stream dropped an event at its first sending. It stands among the errors by code, as class "duplicate". */
void
outbox_count_duplicate(OutboxRelay *relay, const char *text)
{
	LWLockAcquire(&relay->database->status_lock, LW_EXCLUSIVE);
	outbox_meter_error(relay->database->meters, "JetStream", 0, OUTBOX_ERROR_NONE, text, GetCurrentTimestamp());
	LWLockRelease(&relay->database->status_lock);
}

/* What was acknowledged is on record now. Those that were taken together were so long on the way. */
void
outbox_count_settled(OutboxRelay *relay)
{
	int64		now = outbox_clock_now();
	OutboxMeters *meters = relay->database->meters;
	const OutboxAcked *acked = relay->acked;

	for (int first = 0, next; first < relay->acked_recorded; first = next)
	{
		next = first + 1;
		while (next < relay->acked_recorded && acked[next].at == acked[first].at)
			next++;
		outbox_meter_time(meters, OUTBOX_STAGE_SETTLE, now - acked[first].at, next - first);
	}
	if (relay->acked_recorded + relay->failures_recorded == 0)
		return;
	outbox_meter_count(&relay->self->counts, OUTBOX_COUNT_SETTLES, 1);
	outbox_meter_flow(meters, OUTBOX_FLOW_PUBLISHED, outbox_clock_timestamp(now), relay->acked_recorded);
}
