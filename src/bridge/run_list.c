/*
 * run_list.c
 *	  Joins the events of a page whose numbers and positions follow each other.
 *
 * The SQL objects of releases before 1.8.0 would take a run for its first event.
 * They never get one, because the worker ends unless they have the library's version.
 */
#include "bridge/run_list.h"

#include "utils/builtins.h"

/* The table outbox.bridge_event allows no more. */
#define MAX_RUN 1000

typedef struct Label
{
	int64 receipt;
	int64 number;
	bool is_plain; /* it has the usual form, and no failure */
} Label;

/* A label of another form gets a run of its own, and outbox.bridge_advance() judges it. */
static Label
read_label(const char *text)
{
	Label label = {0};
	char *rest;

	label.receipt = strtoi64(text, &rest, 10);
	if (*rest != ',')
		return label;
	label.number = strtoi64(rest + 1, &rest, 10);
	label.is_plain = strcmp(rest, ",\"\"") == 0;
	return label;
}

static bool
continues_run(const OutboxRunList *list, const Label *label, int64 position)
{
	return list->may_grow && list->count < MAX_RUN && label->receipt == list->receipt &&
		label->number == list->first_number + list->count && position == list->first_position + list->count;
}

void
outbox_run_list_begin(OutboxRunList *list)
{
	*list = (OutboxRunList) {0};
	initStringInfo(&list->json);
	appendStringInfoChar(&list->json, '[');
}

void
outbox_run_list_add(OutboxRunList *list, const char *label, const OutboxNewEvent *event)
{
	if (label == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_PROTOCOL_VIOLATION),
				 errmsg("an event of the source's answer has no number"),
				 errhint("Run outbox-source.sql on the source again.")));

	Label parts = read_label(label);
	int64 position = event == NULL ? 0 : event->position;
	bool is_plain = parts.is_plain && position != 0;

	if (is_plain && continues_run(list, &parts, position))
	{
		list->count++;
		return;
	}
	if (list->count > 0)
		appendStringInfo(&list->json, ",%d],", list->count);
	if (event != NULL && position == 0)
		appendStringInfo(&list->json, "[%s,\"%s\"", label,
						 DatumGetCString(DirectFunctionCall1(uuid_out, UUIDPGetDatum(&event->event_id))));
	else
		appendStringInfo(&list->json, "[%s," INT64_FORMAT, label, position);
	list->receipt = parts.receipt;
	list->first_number = parts.number;
	list->first_position = position;
	list->count = 1;
	list->may_grow = is_plain;
}

const char *
outbox_run_list_end(OutboxRunList *list)
{
	if (list->count > 0)
		appendStringInfo(&list->json, ",%d]", list->count);
	appendStringInfoChar(&list->json, ']');
	return list->json.data;
}
