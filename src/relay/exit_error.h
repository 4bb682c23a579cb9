/*
 * exit_error.h
 *	  Keeps the error that has ended a relay, for outbox.health().
 */
#ifndef OUTBOX_EXIT_ERROR_H
#define OUTBOX_EXIT_ERROR_H

#include "postgres.h"

/* Call this in PG_CATCH(), for an error that will end the process. */
extern void outbox_exit_error_keep(void);

/* Call this at the exit. If the relay has not failed, the error of an earlier one is forgotten. */
extern void outbox_exit_error_report(Oid dboid, bool has_failed);

#endif /* OUTBOX_EXIT_ERROR_H */
