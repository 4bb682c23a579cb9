/*
 * replay_audit.c
 *	  Judges by a stream's counters whether it still has the events that it has acknowledged.
 *
 * The lists of a stream's holes and consumers would say more, but they can exceed max_payload.
 * Its time of creation proves nothing, because an edit and a restart can change that.
 */
#include "history/replay_audit.h"

/* Each leader of a stream has its own clock, so the first message may seem to be the later one. */
int64_t
outbox_target_stored_by(const OutboxStreamExtent *extent)
{
	int64_t first_ns = outbox_stream_time_ns(extent->first_time);
	int64_t last_ns = outbox_stream_time_ns(extent->last_time);

	return first_ns > last_ns ? first_ns : last_ns;
}

/*
 * Whether the stream was created to begin after our first sequence, ends too early, or has stored that sequence only
 * after the time that was recorded for it.
 */
static bool
is_replaced(const OutboxStored *stored, const OutboxStreamFacts *facts, const OutboxStreamExtent *extent)
{
	if (extent->base_sequence >= stored->first_sequence || extent->last_sequence - stored->first_sequence < stored->events - 1)
		return true;
	return stored->first_by_ns > 0 && facts->messages > 0 && extent->first_sequence <= stored->first_sequence &&
		outbox_stream_time_ns(extent->first_time) > stored->first_by_ns;
}

/* Whether the stream is configured to remove messages. A target that a job creates under a prefix is not. */
static bool
removes_messages(const OutboxStreamFacts *facts)
{
	if (facts->interest_retention || facts->workqueue_retention || facts->max_age_ns > 0 || facts->max_per_subject > 0)
		return true;
	return !facts->discards_new && (facts->max_messages > 0 || facts->max_bytes > 0);
}

/* Whether a new message can be expected to vanish, or to push out another one. */
static bool
is_dropping(const OutboxStreamFacts *facts)
{
	bool is_full = (facts->max_messages > 0 && facts->messages >= facts->max_messages) ||
		(facts->max_bytes > 0 && facts->messages > 0 && facts->max_bytes - facts->bytes < facts->bytes / facts->messages * 2);

	return facts->interest_retention || facts->max_per_subject > 0 || (is_full && !facts->discards_new);
}

OutboxTargetAudit
outbox_target_audit(const OutboxStored *stored, const OutboxStreamFacts *facts, const OutboxStreamExtent *extent, bool has_erased)
{
	bool has_holes = extent->last_sequence - extent->first_sequence >= facts->messages;

	if (stored->first_by_ns == OUTBOX_STORED_REMOVED)
		return OUTBOX_TARGET_REMOVED;
	if (is_replaced(stored, facts, extent))
		return OUTBOX_TARGET_REPLACED;
	if (facts->messages >= stored->events && extent->first_sequence <= stored->first_sequence)
		return has_holes && (facts->max_per_subject > 0 || facts->interest_retention) ? OUTBOX_TARGET_HOLES : OUTBOX_TARGET_KEPT;
	if (has_erased && !is_dropping(facts))
		return OUTBOX_TARGET_KEPT;
	return extent->consumers > 0 && removes_messages(facts) ? OUTBOX_TARGET_TRIMMED : OUTBOX_TARGET_REMOVED;
}
