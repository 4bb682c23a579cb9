/*
 * hint.c
 *	  Gives outbox.health() the remedy that the server log gives for a relay's trouble.
 */
#include "postgres.h"

#include "fmgr.h"
#include "utils/builtins.h"

#include "broker/remedy.h"

PG_FUNCTION_INFO_V1(outbox_relay_hint);

/* outbox.relay_hint(connected boolean, last_error text) */
Datum
outbox_relay_hint(PG_FUNCTION_ARGS)
{
	OutboxTrouble trouble = PG_GETARG_BOOL(0) ? OUTBOX_TROUBLE_STREAM : OUTBOX_TROUBLE_CONNECTION;

	PG_RETURN_TEXT_P(cstring_to_text(outbox_remedy(trouble, text_to_cstring(PG_GETARG_TEXT_PP(1)))));
}
