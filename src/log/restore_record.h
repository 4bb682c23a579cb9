/*
 * restore_record.h
 *	  Records in the data directory that the server has started from a backup.
 */
#ifndef OUTBOX_RESTORE_RECORD_H
#define OUTBOX_RESTORE_RECORD_H

#include "postgres.h"

/* From _PG_init of a preloaded library. */
extern void outbox_restore_record_install(void);

/* Returns a token for each restore that this data directory has been through, or "". It is fixed while the server runs. */
extern const char *outbox_restore_record(void);

#endif /* OUTBOX_RESTORE_RECORD_H */
