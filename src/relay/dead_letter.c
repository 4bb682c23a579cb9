/*
 * dead_letter.c
 *	  Reports an event that has become a dead letter: in the server's log, and on
 *	  outbox.dead_letter_subject.
 *
 * The broker is called with all signals blocked, as in publisher.c.
 */
#include "relay/dead_letter.h"

#include <signal.h>

#include "utils/json.h"

#include "broker/signals.h"
#include "log/log.h"
#include "log/text.h"
#include "runtime/settings.h"

/* Tells whoever listens to outbox.dead_letter_subject; nobody's answer is waited for. */
static void
announce(OutboxRelay *relay, const char *text)
{
	sigset_t	saved;

	outbox_signals_block(&saved);
	broker_announce(relay->destinations[0].broker, outbox_dead_letter_subject, text, (int) strlen(text));
	outbox_signals_restore(&saved);
}

/* Lets announcements go out now, not with the next events. */
void
outbox_dead_letter_flush(OutboxRelay *relay)
{
	sigset_t	saved;

	outbox_signals_block(&saved);
	broker_flush(relay->destinations[0].broker);
	outbox_signals_restore(&saved);
}

/* A text in the server's encoding as a JSON string: this is outside of transactions, so nothing can be converted. */
static void
append_ascii(StringInfo json, const char *text)
{
	escape_json(json, outbox_text_to_ascii(text));
}

/* Once for each dead letter, after it is recorded. */
void
outbox_dead_letter_tell(OutboxRelay *relay, const OutboxFailure *entry)
{
	const OutboxEvent *event = entry->final;
	const char *subject = event->broken != NULL ? "" : event->message.subject;
	StringInfoData json;

	ereport(WARNING,
			(errmsg("event %s can't be published and becomes a dead letter", event->event_id),
			 errdetail("%s. Position " INT64_FORMAT ", subject \"%s\", %d attempts.", entry->text, entry->position, subject,
					   event->attempts + 1),
			 errhint("Repair the cause, and run SELECT outbox.redrive('%s'); -- %s", event->event_id,
					 entry->state == DELIVERY_FAILED ? "See docs/failures.md, \"Dead letter\"." :
													   "Its aggregate waits. See docs/failures.md, \"Aggregate blocked\".")));

	/* A session has no connection to NATS. */
	if (relay->session || outbox_dead_letter_subject[0] == '\0')
		return;
	initStringInfo(&json);
	appendStringInfo(&json, "{\"event_id\":\"%s\",\"position\":" INT64_FORMAT ",\"database\":", event->event_id, entry->position);
	append_ascii(&json, relay->database_name);
	appendStringInfoString(&json, ",\"subject\":");
	escape_json(&json, subject);
	appendStringInfo(&json, ",\"attempts\":%d,\"error_code\":%d,\"error\":", event->attempts + 1, entry->code);
	append_ascii(&json, entry->text);
	appendStringInfoChar(&json, '}');
	announce(relay, json.data);
	pfree(json.data);
}
