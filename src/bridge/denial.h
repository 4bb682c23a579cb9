/*
 * denial.h
 *	  Offers the lease of a sidecar that NATS does not permit to publish.
 */
#ifndef OUTBOX_DENIAL_H
#define OUTBOX_DENIAL_H

#include "postgres.h"

#include "runtime/shmem.h"

/* Whether the next request must leave the lease to a sidecar that can publish. Only the bridge's worker calls this. */
extern bool outbox_denial_lowers_claim(OutboxDatabase *database, bool is_holder);

#endif /* OUTBOX_DENIAL_H */
