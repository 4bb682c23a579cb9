/*
 * replay_row.c
 *	  Events from rows of any query whose columns have the right names: those of
 *	  outbox.log, of outbox.events, or of lines of the archive.
 */
#include "postgres.h"

#include "access/htup_details.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "utils/builtins.h"
#include "utils/fmgrprotos.h"
#include "utils/uuid.h"

#include "log/held.h"
#include "log/log.h"
#include "replay/replay_sources.h"

static void
require_column(TupleDesc desc, const char *name)
{
	if (SPI_fnumber(desc, name) <= 0)
		ereport(ERROR,
				(errcode(ERRCODE_UNDEFINED_COLUMN),
				 errmsg("the query of a replay has no column \"%s\"", name),
				 errhint("It needs position, event_id, aggregate_type, aggregate_id, event_type, payload, and occurred_at or created_at.")));
}

static void
check_time_column(TupleDesc desc, const char *name)
{
	int			number = SPI_fnumber(desc, name);

	if (number > 0 && SPI_gettypeid(desc, number) != TIMESTAMPTZOID)
		ereport(ERROR,
				(errcode(ERRCODE_DATATYPE_MISMATCH),
				 errmsg("column \"%s\" of the query of a replay is not a timestamp with time zone", name)));
}

/* Raises an error unless rows with these columns can be events. Returns the column that has their time. */
const char *
outbox_row_check(TupleDesc desc)
{
	const char *required[] = {"position", "event_id", "aggregate_type", "aggregate_id", "event_type"};
	const char *time = SPI_fnumber(desc, "created_at") > 0 ? "created_at" : "occurred_at";

	for (int i = 0; i < lengthof(required); i++)
		require_column(desc, required[i]);
	if (SPI_fnumber(desc, "payload_text") <= 0 && SPI_fnumber(desc, "payload_bytes") <= 0)
		require_column(desc, "payload");
	check_time_column(desc, "occurred_at");
	check_time_column(desc, "created_at");
	require_column(desc, time);
	return time;
}

/* NULL: no such column, or null. */
static char *
text_of(HeapTuple tuple, TupleDesc desc, const char *name)
{
	int			number = SPI_fnumber(desc, name);

	return number <= 0 ? NULL : SPI_getvalue(tuple, desc, number);
}

static char *
required_text(HeapTuple tuple, TupleDesc desc, const char *name)
{
	char	   *text = text_of(tuple, desc, name);

	if (text == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_NULL_VALUE_NOT_ALLOWED),
				 errmsg("column \"%s\" of the query of a replay is null", name)));
	return text;
}

static bool
time_of(HeapTuple tuple, TupleDesc desc, const char *name, int64 *unix_us)
{
	int			number = SPI_fnumber(desc, name);
	bool		isnull = true;
	Datum		value = number <= 0 ? (Datum) 0 : SPI_getbinval(tuple, desc, number, &isnull);

	if (!isnull)
		*unix_us = outbox_unix_us(DatumGetTimestampTz(value));
	return !isnull;
}

/* Returns 0 unless the row has a finite not_before. The column is optional, so one of another type is no error. */
static int64
not_before_of(HeapTuple tuple, TupleDesc desc)
{
	int			number = SPI_fnumber(desc, "not_before");
	bool		isnull;
	TimestampTz time;

	if (number <= 0 || SPI_gettypeid(desc, number) != TIMESTAMPTZOID)
		return 0;
	time = DatumGetTimestampTz(SPI_getbinval(tuple, desc, number, &isnull));
	return isnull || time < 0 || time > PG_INT64_MAX - outbox_unix_us(0) ? 0 : outbox_unix_us(time);
}

static void
set_payload(OutboxRow *row, char kind, const void *data, int len)
{
	row->payload_kind = kind;
	row->payload = data;
	row->payload_len = len;
}

/* A payload of type bytea, jsonb, or what has a text. kind 0: by the type. */
static void
read_payload_of(HeapTuple tuple, TupleDesc desc, int number, char kind, OutboxRow *row)
{
	Oid			type = SPI_gettypeid(desc, number);
	bool		isnull;

	if (type == BYTEAOID)
	{
		bytea	   *bytes = DatumGetByteaPP(SPI_getbinval(tuple, desc, number, &isnull));

		set_payload(row, kind == 0 ? PAYLOAD_BYTES : kind, VARDATA_ANY(bytes), VARSIZE_ANY_EXHDR(bytes));
	}
	else if (kind == PAYLOAD_BYTES)
	{
		/* As in a line of the archive. */
		bytea	   *bytes = DatumGetByteaPP(DirectFunctionCall2(binary_decode,
														   CStringGetTextDatum(SPI_getvalue(tuple, desc, number)),
														   CStringGetTextDatum("base64")));

		set_payload(row, kind, VARDATA_ANY(bytes), VARSIZE_ANY_EXHDR(bytes));
	}
	else
	{
		const char *text = SPI_getvalue(tuple, desc, number);

		if (kind == 0)
			kind = type == JSONBOID ? PAYLOAD_JSONB : PAYLOAD_TEXT;
		if (kind == PAYLOAD_JSONB)
			text = outbox_event_utf8(text);
		set_payload(row, kind, text, strlen(text));
	}
}

/* Returns false, and gives the row an empty payload, if it has none. */
static bool
read_payload(HeapTuple tuple, TupleDesc desc, OutboxRow *row)
{
	int			columns[] = {SPI_fnumber(desc, "payload"), SPI_fnumber(desc, "payload_text"), SPI_fnumber(desc, "payload_bytes")};
	char	   *kind = text_of(tuple, desc, "payload_kind");

	for (int i = 0; i < lengthof(columns); i++)
	{
		if (columns[i] > 0 && !heap_attisnull(tuple, columns[i], desc))
		{
			read_payload_of(tuple, desc, columns[i], kind == NULL ? 0 : kind[0], row);
			return true;
		}
	}
	set_payload(row, PAYLOAD_BYTES, "", 0);
	return false;
}

/* All of it is in the current memory context afterwards, or in the tuple, and in UTF-8. */
void
outbox_row_read(HeapTuple tuple, TupleDesc desc, OutboxRow *row)
{
	const char *version = text_of(tuple, desc, "aggregate_version");
	Datum		id = DirectFunctionCall1(uuid_in, CStringGetDatum(required_text(tuple, desc, "event_id")));
	bool		has_payload;

	memset(row, 0, sizeof(*row));
	row->position = pg_strtoint64(required_text(tuple, desc, "position"));
	memcpy(row->event_id.data, DatumGetUUIDP(id)->data, sizeof(row->event_id.data));
	row->aggregate_type = required_text(tuple, desc, "aggregate_type");
	row->aggregate_id = required_text(tuple, desc, "aggregate_id");
	row->event_type = required_text(tuple, desc, "event_type");
	row->subject = text_of(tuple, desc, "subject");
	row->content_type = text_of(tuple, desc, "content_type");
	row->dataschema = text_of(tuple, desc, "dataschema");
	row->headers = text_of(tuple, desc, "headers");
	if (!time_of(tuple, desc, "created_at", &row->created_at) && !time_of(tuple, desc, "occurred_at", &row->created_at))
		(void) required_text(tuple, desc, outbox_row_check(desc));
	if (!time_of(tuple, desc, "occurred_at", &row->occurred_at))
		row->occurred_at = row->created_at;
	row->not_before = not_before_of(tuple, desc);
	row->has_version = version != NULL;
	row->aggregate_version = version == NULL ? 0 : pg_strtoint64(version);
	has_payload = read_payload(tuple, desc, row);
	outbox_held_row_to_utf8(row);
	if (has_payload)
		return;
	/* An erased aggregate's event without a payload is left out, whatever time the query gives it. */
	row->created_at = 0;
	if (!outbox_replay_is_erased(outbox_source_aggregate(row), row->position, row->created_at))
		ereport(ERROR,
				(errcode(ERRCODE_NULL_VALUE_NOT_ALLOWED),
				 errmsg("position %lld has no payload", (long long) row->position)));
}
