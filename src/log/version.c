/*
 * version.c
 *	  Which version of the SQL objects this library works with.
 *
 * The version comes from the control file, by the Makefile. A library is loaded
 * at the server's start, the SQL objects change by ALTER EXTENSION, so for a
 * while the two may differ.
 */
#include "log/standing.h"

/*
 * Can be found in the file, and is not folded into code:
 * t/update/under_load.pl makes "other versions" of the library.
 */
#define STAMP "outbox library version "
extern char outbox_version_stamp[];
char outbox_version_stamp[] = STAMP OUTBOX_VERSION;

const char *
outbox_version(void)
{
	return outbox_version_stamp + strlen(STAMP);
}
