/*
 * event_id.h
 *	  Ids of events that the caller gave none.
 */
#ifndef OUTBOX_EVENT_ID_H
#define OUTBOX_EVENT_ID_H

#include "utils/timestamp.h"
#include "utils/uuid.h"

#include "log/catalog.h"

extern void outbox_event_id_make(const OutboxCatalog *catalog, TimestampTz created_at, int64 position, pg_uuid_t *id);
extern bool outbox_event_id_may_be_reused(const OutboxCatalog *catalog);

#endif /* OUTBOX_EVENT_ID_H */
