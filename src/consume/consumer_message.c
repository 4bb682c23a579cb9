/*
 * consumer_message.c
 *	  Makes an outbox.message of what NATS has delivered. Nothing in a message may
 *	  make that fail, because what can't be handled must at least be parked: text
 *	  that the database can't hold is spelt in ASCII, a payload that is no JSON is NULL.
 */
#include "consume/consumer_event.h"

#include "access/htup_details.h"
#include "catalog/namespace.h"
#include "common/string.h"
#include "fmgr.h"
#include "mb/pg_wchar.h"
#include "utils/builtins.h"
#include "utils/formatting.h"
#include "utils/jsonb.h"
#include "utils/timestamp.h"
#include "utils/typcache.h"

#include "log/catalog.h"
#include "log/text.h"
#include "wire/encode.h"

enum
{
	EVENT_ID,
	EVENT_TYPE,
	AGGREGATE_TYPE,
	AGGREGATE_ID,
	AGGREGATE_VERSION,
	PAYLOAD,
	DATA,
	HEADERS,
	SUBJECT,
	STREAM,
	STREAM_SEQUENCE,
	PUBLISHED_AT,
	ATTEMPT,
	COLUMNS
};

/* Sorts by name, and then by the place in the message, which the addresses follow. */
static int
compare_headers(const void *one, const void *other)
{
	const BrokerHeader *a = one;
	const BrokerHeader *b = other;
	int order = strcmp(a->key, b->key);

	return order != 0 ? order : (a->key > b->key) - (a->key < b->key);
}

static void
push_text(JsonbParseState **state, JsonbIteratorToken token, const char *text)
{
	JsonbValue value = {.type = jbvString};

	value.val.string.val = (char *) outbox_text_from_utf8(text);
	value.val.string.len = (int) strlen(value.val.string.val);
	(void) pushJsonbValue(state, token, &value);
}

/* All headers, as an object of strings. The values of a repeated one are joined by commas, as in HTTP. */
static Datum
headers_datum(const BrokerReceived *received)
{
	int count = received->header_count;
	BrokerHeader *headers = memcpy(palloc(count * sizeof(BrokerHeader)), received->headers, count * sizeof(BrokerHeader));
	JsonbParseState *state = NULL;

	qsort(headers, count, sizeof(BrokerHeader), compare_headers);
	(void) pushJsonbValue(&state, WJB_BEGIN_OBJECT, NULL);
	for (int i = 0; i < count; i++)
	{
		const char *first = headers[i].value;
		StringInfo more = NULL;

		while (i + 1 < count && strcmp(headers[i].key, headers[i + 1].key) == 0)
		{
			more = more != NULL ? more : makeStringInfo();
			appendStringInfo(more, ", %s", headers[++i].value);
		}
		push_text(&state, WJB_KEY, headers[i].key);
		push_text(&state, WJB_VALUE, more == NULL ? first : psprintf("%s%s", first, more->data));
	}
	return JsonbPGetDatum(JsonbValueToJsonb(pushJsonbValue(&state, WJB_END_OBJECT, NULL)));
}

/* Its content type, if it has one, may be JSON. */
static bool
may_be_json(const BrokerReceived *received)
{
	const char *type = outbox_consumer_header(received, "ce-datacontenttype");

	if (type == NULL)
		type = outbox_consumer_header(received, "Content-Type");
	return received->data_len > 0 && memchr(received->data, '\0', received->data_len) == NULL &&
		(type == NULL || strstr(asc_tolower(type, strlen(type)), "json") != NULL);
}

/* Replaces a Datum of type bytea with one of type jsonb. */
static void
parse_payload(void *arg)
{
	Datum	   *payload = arg;
	char	   *json = TextDatumGetCString(*payload);

	*payload = DirectFunctionCall1(jsonb_in, CStringGetDatum(pg_any_to_server(json, (int) strlen(json), PG_UTF8)));
}

/* Does the same, or returns false if the bytes are no JSON. */
static bool
try_to_parse(Datum *payload)
{
	ErrorData  *error = outbox_try(parse_payload, payload);
	int			category = error == NULL ? 0 : ERRCODE_TO_CATEGORY(error->sqlerrcode);

	/* A cancel or a lack of memory says nothing of the payload, so the handler must not get NULL for it. */
	if (category == ERRCODE_INSUFFICIENT_RESOURCES || category == ERRCODE_OPERATOR_INTERVENTION)
		ReThrowError(error);
	return error == NULL;
}

static void
put_text(Datum *values, bool *nulls, int column, const char *value)
{
	nulls[column] = value == NULL;
	if (value != NULL)
		values[column] = CStringGetTextDatum(outbox_text_from_utf8(value));
}

/* The composite value that a handler gets. */
Datum
outbox_consumer_message(const Consumer *consumer, const QueuedMessage *message)
{
	const BrokerReceived *received = message->message;
	ConsumerEvent event = outbox_consumer_event(received);
	const char *version = event.attributes[CONSUMER_AGGREGATE_VERSION];
	TupleDesc	desc = lookup_rowtype_tupdesc_copy(consumer->message_type, -1);
	Datum		values[COLUMNS] = {0};
	bool		nulls[COLUMNS] = {false};
	pg_uuid_t  *id = palloc(sizeof(pg_uuid_t));
	char	   *rest = NULL;

	if (desc->natts != COLUMNS)
		elog(ERROR, "type outbox.message is not as the library knows it");
	*id = outbox_consumer_event_id(consumer, received, &event);
	values[EVENT_ID] = UUIDPGetDatum(id);
	put_text(values, nulls, EVENT_TYPE, event.attributes[CONSUMER_TYPE]);
	put_text(values, nulls, AGGREGATE_TYPE, event.attributes[CONSUMER_AGGREGATE_TYPE]);
	put_text(values, nulls, AGGREGATE_ID, event.attributes[CONSUMER_SUBJECT]);
	errno = 0;
	values[AGGREGATE_VERSION] = Int64GetDatum(version == NULL ? 0 : strtoll(version, &rest, 10));
	nulls[AGGREGATE_VERSION] = version == NULL || rest == version || *rest != '\0' || errno != 0;
	values[DATA] = values[PAYLOAD] = PointerGetDatum(cstring_to_text_with_len(received->data, received->data_len));
	nulls[PAYLOAD] = !may_be_json(received) || !try_to_parse(&values[PAYLOAD]);
	values[HEADERS] = headers_datum(received);
	values[SUBJECT] = CStringGetTextDatum(outbox_text_from_utf8(received->subject));
	values[STREAM] = CStringGetTextDatum(consumer->stream);
	values[STREAM_SEQUENCE] = Int64GetDatum((int64) received->sequence);
	values[PUBLISHED_AT] = TimestampTzGetDatum(received->published_ns / 1000 -
											   (POSTGRES_EPOCH_JDATE - UNIX_EPOCH_JDATE) * USECS_PER_DAY);
	values[ATTEMPT] = Int32GetDatum(message->attempts + 1);
	return heap_copy_tuple_as_datum(heap_form_tuple(desc, values, nulls), desc);
}
