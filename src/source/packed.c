/*
 * packed.c
 *	  Unpacks the page of outbox.source_next() into the rows of an ordinary read.
 *
 * The page has a header, and then each event in the format of record_send(): the
 * number of fields, and for each its type, its length and its bytes.
 */
#include "source/packed.h"

#include "catalog/pg_type.h"
#include "libpq/pqformat.h"
#include "utils/builtins.h"
#include "utils/json.h"
#include "utils/timestamp.h"

/* The receipt's id and time, the reserved position, and whether more is waiting. */
#define HEADER_BYTES (8 + 8 + 8 + 1)

typedef struct Header
{
	int64 receipt;
	TimestampTz made_at;
	int64 reserved;
	bool has_more;
} Header;

/* The functions of pqformat.h would raise an error at the end of the page, so their callers ask this first. */
static bool
has_left(const StringInfoData *page, int bytes)
{
	return page->len - page->cursor >= bytes;
}

static bool
has_int64(const OutboxPackedRow *row, OutboxSourceColumn column)
{
	return row->values[column] != NULL && row->lengths[column] == 8;
}

static int64
int64_of(const OutboxPackedRow *row, OutboxSourceColumn column)
{
	StringInfoData value = {.data = unconstify(char *, row->values[column]), .len = row->lengths[column]};

	return pq_getmsgint64(&value);
}

/*
 * Moves past one event. Returns false if it has another format. No value is copied: the number of fields and each type
 * begin with a zero byte, which ends the value before them.
 */
static bool
take_event(StringInfo page, OutboxPackedRow *row)
{
	static const Oid types[SOURCE_COLUMNS] = {
		INT8OID, UUIDOID, TIMESTAMPTZOID, TIMESTAMPTZOID, TIMESTAMPTZOID, INT8OID, INT8OID, CHAROID,
		TEXTOID, TEXTOID, TEXTOID, TEXTOID, TEXTOID, TEXTOID, TEXTOID, BYTEAOID};

	if (!has_left(page, 4) || pq_getmsgint(page, 4) != SOURCE_COLUMNS)
		return false;
	for (int column = 0; column < SOURCE_COLUMNS; column++)
	{
		int32 length;

		if (!has_left(page, 8) || pq_getmsgint(page, 4) != types[column])
			return false;
		length = (int32) pq_getmsgint(page, 4);
		if (!has_left(page, length))
			return false;
		row->values[column] = length < 0 ? NULL : pq_getmsgbytes(page, length);
		row->lengths[column] = Max(length, 0);
	}
	if (!has_int64(row, SOURCE_ANSWER) || !has_int64(row, SOURCE_CREATED_AT))
		return false;
	row->number = int64_of(row, SOURCE_ANSWER);
	return true;
}

static int
compare_numbers(const void *a, const void *b)
{
	int64 first = ((const OutboxPackedRow *) a)->number;
	int64 second = ((const OutboxPackedRow *) b)->number;

	return (first > second) - (first < second);
}

/* An event's first column has its receipt, its number, and the record of its failure, which is empty here. */
static void
label_event(OutboxPackedRow *row, int64 receipt)
{
	char *to = row->label;

	to += pg_lltoa(receipt, to);
	*to++ = ',';
	to += pg_lltoa(row->number, to);
	strlcpy(to, ",\"\"", row->label + sizeof(row->label) - to);
	row->values[SOURCE_ANSWER] = row->label;
}

/* As in outbox.source_work(), only a backlog has a lag, which is the age of the last event. */
static const char *
make_answer(const Header *header, const OutboxPackedRow *last, const char *standing)
{
	TimestampTz created_at = int64_of(last, SOURCE_CREATED_AT);
	bool has_lag = header->has_more && !TIMESTAMP_NOT_FINITE(created_at);
	int utc = 0;

	Assert(standing[0] == '{' && standing[1] == '"');
	return psprintf("{\"receipt\": {\"id\": " INT64_FORMAT ", \"at\": \"%s\"}, \"reserved\": " INT64_FORMAT ","
					" \"more\": %s, \"lag\": %f, %s",
					header->receipt,
					JsonEncodeDateTime(NULL, TimestampTzGetDatum(header->made_at), TIMESTAMPTZOID, &utc),
					header->reserved,
					header->has_more ? "true" : "false",
					has_lag ? ((double) header->made_at - (double) created_at) / USECS_PER_SEC : 0,
					standing + 1);
}

int
outbox_packed_unpack(const char *value, int length, const char *standing, OutboxPackedRow *rows)
{
	StringInfoData page = {.data = unconstify(char *, value), .len = length};
	Header header;
	int count = 1;

	if (length <= HEADER_BYTES)
		return 0;
	header.receipt = pq_getmsgint64(&page);
	header.made_at = pq_getmsgint64(&page);
	header.reserved = pq_getmsgint64(&page);
	header.has_more = pq_getmsgbyte(&page) != 0;
	for (; has_left(&page, 1); count++)
	{
		if (count > OUTBOX_PAGE_ROWS || !take_event(&page, &rows[count]))
			return 0;
	}
	/* TURN: the order of the numbers is each aggregate's commit order. */
	qsort(rows + 1, count - 1, sizeof(OutboxPackedRow), compare_numbers);
	for (int row = 1; row < count; row++)
		label_event(&rows[row], header.receipt);
	rows[0].values[SOURCE_ANSWER] = make_answer(&header, &rows[count - 1], standing);
	return count;
}
