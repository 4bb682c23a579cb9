/*
 * loss.h
 *	  Keeps each stream's mark in the database, and records the losses that it shows.
 *	  All of these run transactions of their own.
 */
#ifndef OUTBOX_LOSS_H
#define OUTBOX_LOSS_H

#include "relay/state.h"

/* Takes up what is on record. A relay that begins to own slots also reads the ledger, because their last owner may have crashed. */
extern void outbox_loss_load(OutboxRelay *relay, bool with_ledger);

/*
 * Records what must not wait, such as a loss. Mostly there is nothing, and then this is cheap.
 * With the sequences, it also records the marks that have moved, which must come before the watermark passes their events.
 */
extern void outbox_loss_record(OutboxRelay *relay, bool with_sequences);

#endif /* OUTBOX_LOSS_H */
