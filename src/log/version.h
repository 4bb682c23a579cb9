/*
 * version.h
 *	  Which versions of the SQL objects this library works with.
 */
#ifndef OUTBOX_VERSION_H
#define OUTBOX_VERSION_H

#include "postgres.h"

extern const char *outbox_version(void);

/* The rest needs a transaction, and reads the catalog at each call. */

/* Whether the SQL objects have the library's version, as workers need. If not, fills reason, of OUTBOX_TEXT_SIZE. */
extern bool outbox_version_is_own(char *reason);

/* Whether applications may write: the SQL objects are no older than the last release, and no newer than the library. */
extern bool outbox_version_is_usable(void);

/* An error unless they are usable, or are being updated. */
extern void outbox_version_require(void);

/* Raises that error, which names the cure. */
extern void outbox_version_refuse(void);

#endif /* OUTBOX_VERSION_H */
