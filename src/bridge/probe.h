/*
 * probe.h
 *	  Replaces the reads of an idle source with probes.
 */
#ifndef OUTBOX_PROBE_H
#define OUTBOX_PROBE_H

#include "postgres.h"

/* Takes the stamp of each answer. It is NULL if the kit is too old to be probed, or another sidecar has the lease. */
extern void outbox_probe_set_stamp(const char *text);

/*
 * Works as outbox_source_read(), but may learn from a probe that the page is empty. Requests with the same gist must
 * mean the same to the source. A request without a gist is always sent.
 */
extern const char *outbox_probe_or_read(const char *conninfo, const char *request, const char *gist);

#endif /* OUTBOX_PROBE_H */
