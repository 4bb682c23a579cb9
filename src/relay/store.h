/*
 * store.h
 *	  All of a relay's access to tables.
 */
#ifndef OUTBOX_STORE_H
#define OUTBOX_STORE_H

#include "relay/state.h"

/* store.c */
extern uint64 outbox_store_key(const OutboxRelay *relay, uint64 agg_hash, int64 position);
extern void outbox_store_begin(OutboxRelay *relay);
extern void outbox_store_begin_reading(OutboxRelay *relay, int64 from, int64 wait_from);
extern void outbox_store_end(OutboxRelay *relay);

/* store_load.c */
extern void outbox_store_unload(OutboxRelay *relay);
extern bool outbox_membership_wants_change(OutboxRelay *relay);
extern void outbox_membership_change(OutboxRelay *relay);

/* store_requests.c */
extern void outbox_store_load_pauses(OutboxRelay *relay);
extern void outbox_store_record_requests(OutboxRelay *relay);
extern void outbox_store_enact_redriven(OutboxRelay *relay);
extern void outbox_store_enact_requests(OutboxRelay *relay);

/* store_read.c */
extern void outbox_store_read(OutboxRelay *relay);
extern void outbox_store_catch_up(OutboxRelay *relay);
extern void outbox_store_refill(OutboxRelay *relay);

/* store_settle.c */
extern Datum outbox_store_array(Datum *values, int count, Oid type);
extern void outbox_store_settle_position(OutboxRelay *relay, int64 position);
extern void outbox_store_record(OutboxRelay *relay);
extern void outbox_store_enact(OutboxRelay *relay);
extern void outbox_store_close_deliveries(Datum *positions, int count);
extern void outbox_store_settle(OutboxRelay *relay);
extern int64 outbox_store_first_open(OutboxRelay *relay);
extern int64 outbox_store_own_watermark(OutboxRelay *relay);
extern void outbox_store_advance_watermark(OutboxRelay *relay);

#endif /* OUTBOX_STORE_H */
