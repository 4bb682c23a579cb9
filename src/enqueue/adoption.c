/*
 * adoption.c
 *	  Lets an adoption try the optional metadata of a row before it enqueues the row.
 */
#include "postgres.h"

#include "fmgr.h"
#include "utils/builtins.h"

#include "enqueue/event.h"
#include "runtime/settings.h"

enum
{
	ARG_HEADERS,
	ARG_SUBJECT,
	ARG_CONTENT_TYPE,
	ARG_OCCURRED_AT,
	ARG_NOT_BEFORE,
	ARG_PAYLOAD_SIZE
};

PG_FUNCTION_INFO_V1(outbox_adoption_check);

/* Raises an error if enqueue() would refuse this metadata. Any argument may be null. It locks and writes nothing. */
Datum
outbox_adoption_check(PG_FUNCTION_ARGS)
{
	OutboxNewEvent event = {.aggregate_type = "-", .aggregate_id = "-", .event_type = "-"};

	event.payload = cstring_to_text("");
	if (!PG_ARGISNULL(ARG_HEADERS))
		event.headers = PG_GETARG_JSONB_P(ARG_HEADERS);
	if (!PG_ARGISNULL(ARG_SUBJECT))
		event.subject = text_to_cstring(PG_GETARG_TEXT_PP(ARG_SUBJECT));
	if (!PG_ARGISNULL(ARG_CONTENT_TYPE))
		event.content_type = text_to_cstring(PG_GETARG_TEXT_PP(ARG_CONTENT_TYPE));
	event.occurred_at_given = !PG_ARGISNULL(ARG_OCCURRED_AT);
	if (event.occurred_at_given)
		event.occurred_at = PG_GETARG_TIMESTAMPTZ(ARG_OCCURRED_AT);
	event.not_before_given = !PG_ARGISNULL(ARG_NOT_BEFORE);
	outbox_event_check_content(&event);

	if (!PG_ARGISNULL(ARG_PAYLOAD_SIZE) &&
		(int64) outbox_event_size(&event) + PG_GETARG_INT32(ARG_PAYLOAD_SIZE) > outbox_max_payload)
		ereport(ERROR,
				(errcode(ERRCODE_PROGRAM_LIMIT_EXCEEDED),
				 errmsg("event is too large"),
				 errdetail("Its payload and its headers together exceed \"outbox.max_payload\".")));
	PG_RETURN_VOID();
}
