/*
 * state.c
 *	  How a relay ends when one of its parts can't go on.
 */
#include "relay/state.h"

#include "storage/ipc.h"

/*
 * This process has no say any more, and must not act on anything it knows. A
 * client's session gets an error and may claim anew; a relay's process ends.
 */
void
outbox_relay_leave(OutboxRelay *leaving, const char *reason)
{
	if (leaving->session)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("the lease of this session's aggregates is lost"),
				 errdetail("Another relay may have published what it had claimed: %s.", reason),
				 errhint("Drop the claimed events, and call outbox.claim() again. See docs/failures.md, \"Lease lost\".")));
	leaving->asked = true;
	ereport(LOG,
			(errmsg("outbox relay %d leaves: %s", leaving->member.place, reason)));
	proc_exit(0);
}
