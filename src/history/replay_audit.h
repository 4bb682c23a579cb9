/*
 * replay_audit.h
 *	  Judges by a stream's counters whether it still has the events that it has acknowledged.
 */
#ifndef OUTBOX_REPLAY_AUDIT_H
#define OUTBOX_REPLAY_AUDIT_H

#include "history/replay_player.h"

typedef enum OutboxTargetAudit
{
	OUTBOX_TARGET_KEPT,
	OUTBOX_TARGET_HOLES, /* the stream has removed messages from its middle, and the counters don't say whose */
	OUTBOX_TARGET_TRIMMED, /* limits have removed events of a stream that has consumers, so acknowledgements decide */
	OUTBOX_TARGET_REMOVED,
	OUTBOX_TARGET_REPLACED /* the stream is missing, or is not the one that has acknowledged them */
} OutboxTargetAudit;

/* Returns the time by which the stream had stored all that it has acknowledged, by its own clock; 0 if it names none. */
extern int64_t outbox_target_stored_by(const OutboxStreamExtent *extent);

/* Facts and extent must be from after the last acknowledgement. has_erased says that outbox.erase() has run meanwhile. */
extern OutboxTargetAudit outbox_target_audit(const OutboxStored *stored, const OutboxStreamFacts *facts, const OutboxStreamExtent *extent, bool has_erased);

#endif /* OUTBOX_REPLAY_AUDIT_H */
