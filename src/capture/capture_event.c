/*
 * capture_event.c
 *	  Makes the events of one change of one row.
 */
#include "capture/capture.h"

#include "access/xact.h"
#include "mb/pg_wchar.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/snapmgr.h"

#include "log/log.h"
#include "runtime/aggregate_lock.h"
#include "runtime/settings.h"
#include "runtime/shmem.h"
#include "wire/encode.h"

/* A projection may name a new aggregate each time that it is repeated. */
#define MAX_CALLS 10

static void
append_row(StringInfo out, const OutboxCapture *capture, const OutboxRowData *row, bool catches, bool *odd)
{
	int			start = out->len + 1;

	if (row == NULL)
	{
		appendStringInfoString(out, "null");
		return;
	}
	appendStringInfoChar(out, '{');
	for (int i = 0; i < capture->column_count; i++)
	{
		const OutboxCaptureColumn *column = &capture->columns[i];
		int			index = column->value.attnum - 1;

		if (row->is_key_only && !bms_is_member(column->value.attnum, capture->identity.columns))
			continue;
		if (out->len > start)
			appendStringInfoChar(out, ',');
		appendStringInfoString(out, column->name);
		if (row->nulls[index])
			appendStringInfoString(out, "null");
		else
			outbox_value_json(out, &column->value, row->values[index], catches, odd);
	}
	appendStringInfoChar(out, '}');
}

/*
 * The payload as JSON: the row's columns in their order, or both rows. One that
 * jsonb can't hold is kept as text, so that outbox.events stays readable.
 */
static void
make_payload(const OutboxCapture *capture, const OutboxRowData *old, const OutboxRowData *new, bool catches, OutboxNewEvent *event)
{
	StringInfoData body;
	bool		odd = false;

	initStringInfo(&body);
	appendStringInfoSpaces(&body, VARHDRSZ);
	if (capture->old_values)
	{
		appendStringInfoString(&body, "{\"old\":");
		append_row(&body, capture, old, catches, &odd);
		appendStringInfoString(&body, ",\"new\":");
		append_row(&body, capture, new, catches, &odd);
		appendStringInfoChar(&body, '}');
	}
	else
		append_row(&body, capture, new != NULL ? new : old, catches, &odd);

	event->payload = outbox_event_json_bytes(&body);
	if (!odd)
		return;
	/* Text is in the database's encoding, and JSON is UTF-8. */
	event->payload_kind = GetDatabaseEncoding() == PG_UTF8 ? PAYLOAD_TEXT : PAYLOAD_BYTES;
	event->content_type = "application/json";
}

static void
push_header(JsonbParseState **state, const char *name, const char *text)
{
	JsonbValue	key = {.type = jbvString, .val.string = {.val = (char *) name, .len = strlen(name)}};
	JsonbValue	value = {.type = jbvString, .val.string = {.val = (char *) text, .len = strlen(text)}};

	pushJsonbValue(state, WJB_KEY, &key);
	pushJsonbValue(state, WJB_VALUE, &value);
}

/*
 * Whether to leave out the value of a subject or a header because of this complaint, which may be NULL. The event then
 * says so in *drift. With on_drift => 'error', a complaint is an error.
 */
static bool
leaves_out(const OutboxCapture *capture, const char *what, const char *complaint, const char **drift)
{
	if (complaint == NULL)
		return false;
	if (!capture->warn_on_drift)
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("captured event of \"%s\" cannot have its \"%s\"", capture->aggregate_type, what),
				 errdetail("The column's value %s.", complaint),
				 errhint("Correct the value with an UPDATE, even if you want to delete the row. To leave such values out, "
						 "call outbox.capture() with on_drift => 'warning' and the other arguments in outbox.captures.")));
	ereport(WARNING,
			(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
			 errmsg("captured event of \"%s\" is enqueued without its \"%s\"", capture->aggregate_type, what),
			 errdetail("The column's value %s.", complaint),
			 errhint("Correct the row. To refuse such rows, call outbox.capture() with on_drift => 'error' and the other arguments in outbox.captures.")));
	*drift = *drift == NULL ? psprintf("\"%s\" is not valid", what) : psprintf("%s, \"%s\" is not valid", *drift, what);
	return true;
}

/* NULL and empty values are left out: a header can't be empty. */
static Jsonb *
make_headers(const OutboxCapture *capture, const OutboxRowData *row, const char *drift)
{
	JsonbParseState *state = NULL;

	if (capture->header_names == NIL && drift == NULL)
		return NULL;
	pushJsonbValue(&state, WJB_BEGIN_OBJECT, NULL);
	for (int i = 0; i < list_length(capture->header_names); i++)
	{
		const OutboxValue *value = &capture->headers[i];
		const char *name = strVal(list_nth(capture->header_names, i));
		char	   *text;

		if (value->attnum == 0 || row->nulls[value->attnum - 1])
			continue;
		text = outbox_value_text(value, row->values[value->attnum - 1]);
		if (text[0] != '\0' && !leaves_out(capture, name, outbox_event_header_complaint(name, text), &drift))
			push_header(&state, name, text);
	}
	if (drift != NULL)
		push_header(&state, "outbox-drift", drift);
	return JsonbValueToJsonb(pushJsonbValue(&state, WJB_END_OBJECT, NULL));
}

static void
set_version(const OutboxCapture *capture, const OutboxRowData *row, OutboxNewEvent *event)
{
	const OutboxValue *value = &capture->version;
	Datum		datum;

	if (value->attnum == 0 || row->nulls[value->attnum - 1])
		return;
	datum = row->values[value->attnum - 1];
	event->aggregate_version_given = true;
	event->aggregate_version = value->type == INT2OID ? DatumGetInt16(datum) : value->type == INT4OID ? DatumGetInt32(datum) :
																										DatumGetInt64(datum);
}

static void
set_subject(const OutboxCapture *capture, const OutboxRowData *row, OutboxNewEvent *event, const char **drift)
{
	const OutboxValue *value = &capture->subject;

	if (value->attnum > 0 && !row->nulls[value->attnum - 1])
		event->subject = outbox_value_text(value, row->values[value->attnum - 1]);
	if (event->subject != NULL && event->subject[0] != '\0' &&
		leaves_out(capture, "subject", outbox_encode_check_subject(outbox_event_utf8(event->subject)), drift))
		event->subject = NULL;
}

typedef struct Filling
{
	const OutboxRule *rule;
	const OutboxRowData *old;
	const OutboxRowData *new;
	OutboxNewEvent *event;
	bool		catches;
} Filling;

/* Gives an event what comes from the row's values. */
static void
fill(void *arg)
{
	const Filling *filling = arg;
	const OutboxCapture *capture = filling->rule->detail;
	const OutboxRowData *row = filling->new != NULL ? filling->new : filling->old;
	const char *drift = capture->drift;
	OutboxSavedRole writer;

	/* to_json() calls the casts that users have given their types. */
	if (capture->depends)
		outbox_capture_become_owner(filling->rule, NULL, &writer);
	if (capture->projection == NULL)
		make_payload(capture, filling->old, filling->new, filling->catches, filling->event);
	set_subject(capture, row, filling->event, &drift);
	filling->event->headers = make_headers(capture, row, drift);
	set_version(capture, row, filling->event);
	if (capture->depends)
		outbox_role_restore(&writer);
}

/*
 * Adds what becomes of one operation on a row: one event, or what the
 * projection makes of it. old is NULL for an insert, new for a delete.
 */
void
outbox_capture_event(const OutboxRule *rule, OutboxOperation operation,
					 const OutboxRowData *old, const OutboxRowData *new, OutboxCaptured *out)
{
	const OutboxCapture *capture = rule->detail;
	const OutboxRowData *row = new != NULL ? new : old;
	OutboxNewEvent event = {.aggregate_type = capture->aggregate_type,
							.event_type = capture->event_types[operation],
							.dataschema = capture->dataschema,
							.payload_kind = PAYLOAD_JSONB};

	Assert(row != NULL);
	event.aggregate_id = outbox_key_text(&rule->key, row);
	/* Casts seldom refuse a value, so one subtransaction for the row comes before one for each value. */
	if (!capture->has_cast || capture->projection != NULL || !outbox_value_try(fill, &(Filling) {rule, old, new, &event, false}))
		fill(&(Filling) {rule, old, new, &event, true});

	if (OidIsValid(capture->function))
		outbox_capture_project(rule, operation, old, new, &event, out);
	else
	{
		/* Without its projection, a row's content is nobody's business. */
		if (capture->projection != NULL)
			event.payload = cstring_to_text("null");
		outbox_capture_reserve(out, 1);
		out->events[out->count++] = event;
	}
}

/* If the table lacks something that was asked for: an error, or a warning for each statement. */
void
outbox_capture_tell_drift(const OutboxRule *rule, const OutboxCapture *capture)
{
	static Oid	told = InvalidOid;
	static TimestampTz told_in = 0;
	bool fails = !capture->warn_on_drift;

	if (capture->drift == NULL)
		return;
	if (!fails && told == rule->root && told_in == GetCurrentStatementStartTimestamp())
		return;
	told = rule->root;
	told_in = GetCurrentStatementStartTimestamp();
	ereport(fails ? ERROR : WARNING,
			(errcode(ERRCODE_UNDEFINED_COLUMN),
			 errmsg("table \"%s\" is not what outbox.capture() was told", get_rel_name(rule->root)),
			 errdetail("Its %s.%s", capture->drift, fails ? "" : " Events carry the header \"outbox-drift\"."),
			 errhint("Call outbox.capture() again with what the table is now. Keep the other arguments, which outbox.captures shows."
					 " See docs/failures.md, \"Captured table changed\".")));
}

/*
 * Makes the events of a change. An update of the key is the end of one
 * aggregate and the beginning of another, where both are captured.
 */
static OutboxCaptured
make_events(const OutboxRule *rule, OutboxOperation operation, const OutboxRowData *old, const OutboxRowData *new)
{
	const OutboxCapture *capture = rule->detail;
	OutboxCaptured out = {0};

	if (operation == OUTBOX_OP_UPDATE && capture->split_key_changes && !outbox_value_same(rule->desc, rule->key.columns, old, new))
	{
		outbox_capture_event(rule, OUTBOX_OP_DELETE, old, NULL, &out);
		out.removals = out.count;
		outbox_capture_event(rule, OUTBOX_OP_INSERT, NULL, new, &out);
	}
	else
		outbox_capture_event(rule, operation, old, new, &out);
	if (new == NULL)
		out.removals = out.count;

	for (int i = 0; i < out.count; i++)
	{
		Size size;

		outbox_event_check_content(&out.events[i]);
		size = outbox_event_size(&out.events[i]);
		if (size <= (Size) outbox_max_payload && size <= OUTBOX_MAX_HEADER_BYTES)
			continue;
		/* A row that is older than the capture can be too large. It must be possible to delete or shorten it. */
		if (size > (Size) outbox_max_payload && old != NULL && !old->is_key_only && capture->projection == NULL &&
			(out.removals > i || capture->old_values))
		{
			OutboxRowData key = *old;

			key.is_key_only = true;
			out = make_events(rule, operation, &key, new);
			outbox_event_mark(&out.events[0], "outbox-key-only");
			return out;
		}
		outbox_event_check(&out.events[i]);
	}
	return out;
}

/* Two calls return the same unless the transaction has written or locked rows between them. */
CommandId
outbox_capture_next_command(void)
{
	CommandCounterIncrement();
	return GetCurrentCommandId(false);
}

/*
 * The aggregates that a projection names are known only after the call, which is repeated if a writer of one came between.
 * A call that has written stands: undoing it would take a subtransaction for each row, and reverse the order of its locks.
 */
static OutboxCaptured
make_current_events(const OutboxRule *rule, OutboxOperation operation, const OutboxRowData *old, const OutboxRowData *new)
{
	for (int calls = 1; ((const OutboxCapture *) rule->detail)->locks_later && calls < MAX_CALLS; calls++)
	{
		OutboxLockMark mark = outbox_aggregate_lock_mark();
		CommandId	command = outbox_capture_next_command();
		uint64		ended = GetTransactionSnapshot()->snapXactCompletionCount;
		OutboxCaptured out = make_events(rule, operation, old, new);

		if (out.count == 0 || outbox_capture_next_command() != command || !outbox_append_lock(out.events, out.count) ||
			!outbox_aggregate_lock_overtaken(mark) || GetTransactionSnapshot()->snapXactCompletionCount == ended)
			return out;
	}
	return make_events(rule, operation, old, new);
}

/* Fails unless there is room to keep the borrowed aggregates locked without an event. */
static void
require_room_for_lock(const OutboxCapture *capture, const OutboxBorrowed *borrowed)
{
	/* The lock stays in any case if the transaction had it before, or if the projection has called enqueue(). */
	if (borrowed->count == 0 || outbox_aggregate_lock_has_room() || outbox_aggregate_lock_has_event(borrowed->keys[0]))
		return;
	ereport(ERROR,
			(errcode(ERRCODE_OUT_OF_MEMORY),
			 errmsg("projection %s cannot keep more aggregates locked", capture->projection),
			 errdetail("Without the lock, an event that also depends on another transaction's change would be lost."),
			 errhint("Use smaller transactions, or raise \"outbox.max_open_aggregates\"."
					 " If other rows never decide whether there is an event, and the function writes nothing, declare it STABLE.")));
}

/* A projection must see what the aggregate's previous writer has committed. So a volatile one runs under its lock. */
OutboxCaptured
outbox_capture_events(const OutboxRule *rule, OutboxOperation operation, const OutboxRowData *old, const OutboxRowData *new)
{
	const OutboxCapture *capture = rule->detail;
	const char *id;
	OutboxBorrowed borrowed;
	OutboxCaptured out;

	if (!capture->locks_first)
		return make_current_events(rule, operation, old, new);
	id = outbox_key_text(&rule->key, old != NULL ? old : new);
	borrowed = outbox_borrow(capture->aggregate_type, id, old != NULL && new != NULL ? outbox_key_text(&rule->key, new) : id);
	out = make_current_events(rule, operation, old, new);
	/* If other rows may have decided against an event, the next writer's projection must see this change. */
	if (out.count == 0 && out.used_tables)
		require_room_for_lock(capture, &borrowed);
	outbox_give_back(&borrowed, out.count > 0 || out.used_tables);
	return out;
}
