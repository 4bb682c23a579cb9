/*
 * citus.h
 *	  Keeps events and the inbox atomic with the distributed writes of Citus.
 */
#ifndef OUTBOX_CITUS_H
#define OUTBOX_CITUS_H

#include "postgres.h"

extern bool outbox_citus_is_installed(void);
extern void outbox_citus_before_write(void);

#endif /* OUTBOX_CITUS_H */
