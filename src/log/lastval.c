/*
 * lastval.c
 *	  Keeps lastval() from returning the position of an event.
 *
 * An event draws its position after the row has drawn its key, and PostgreSQL
 * remembers only the last sequence. So each event also draws from a sequence
 * that nobody is granted. lastval() is then denied, and the name of that
 * sequence is the remedy.
 */
#include "log/lastval.h"

#include "commands/sequence.h"
#include "miscadmin.h"
#include "utils/acl.h"
#include "utils/fmgroids.h"

/* What this session has last drawn from that sequence, or 0. Its numbers are far below any key. */
static int64 last_drawn = 0;

void
outbox_lastval_hide(const OutboxCatalog *catalog)
{
	if (OidIsValid(catalog->lastval_guard))
		last_drawn = nextval_internal(catalog->lastval_guard, false);
}

void
outbox_lastval_note_call(Oid function)
{
	const OutboxCatalog *catalog = function != F_LASTVAL || last_drawn == 0 ? NULL : outbox_database_catalog(true);

	if (catalog == NULL || !OidIsValid(catalog->lastval_guard) ||
		pg_class_aclcheck(catalog->lastval_guard, GetUserId(), ACL_SELECT | ACL_USAGE) != ACLCHECK_OK)
		return;
	if (DatumGetInt64(OidFunctionCall0(F_LASTVAL)) == last_drawn)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("lastval() cannot be used after an event"),
				 errdetail("An event draws from a sequence, so lastval() would not return the id of your row."),
				 errhint("Use INSERT ... RETURNING, or currval() with the name of the sequence. See docs/drivers.md.")));
}
