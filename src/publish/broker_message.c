/*
 * broker_message.c
 *	  Checks a message and hands it to the connection. The check of the subject
 *	  is here because the library writes it into its protocol as it is: a space
 *	  or line break in one would end the connection, or worse.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "publish/broker_publish_internal.h"

/* Those for a message's place in a batch, its schedule, and its time to live. */
#define ADDED_HEADERS 6

/* Headers of up to so many bytes are put together on the stack. */
#define PACKED_SIZE 2048

/* While a large batch is handed over, so many messages at a time go out. */
#define BATCH_FLUSH 100

/* What a stream's file takes for a message beside its subject, headers and data. */
#define RECORD_OVERHEAD 34

/* JetStream's headers behind the message's own: what depends on the stream and the batch. */
typedef struct AddedHeaders
{
	BrokerHeader list[ADDED_HEADERS];
	int			count;
	int			dropped;		/* bytes of the message's own headers that are left out: its guard, or none */
	char		sequence[16];
} AddedHeaders;

static const AddedHeaders none_added;

static size_t
added_size(const AddedHeaders *added)
{
	size_t		size = 0;

	for (int i = 0; i < added->count; i++)
		size += strlen(added->list[i].key) + strlen(added->list[i].value) + strlen(": \r\n");
	return size;
}

/* What the server counts against its max_payload. */
static int64_t
wire_size(const BrokerMessage *message, const AddedHeaders *added)
{
	size_t		size = (size_t) message->data_len;

	if (message->headers_len > 0 || added->count > 0)
		size += strlen("NATS/1.0\r\n\r\n") + (size_t) (message->headers_len - added->dropped) + added_size(added);
	return (int64_t) size;
}

static bool
is_scheduled(const BrokerLink *link, const BrokerMessage *message)
{
	return message->schedule != NULL && link->stream.takes_schedules;
}

/* Where the message goes at first. */
const char *
broker_message_subject(const BrokerLink *link, const BrokerMessage *message)
{
	return is_scheduled(link, message) ? message->schedule_subject : message->subject;
}

static int
digits(int64_t number)
{
	int			count = 1;

	for (; number >= 10; number /= 10)
		count++;
	return count;
}

/* The server counts "subject reply header-size size" against its max_control_line. */
static bool
check_line(BrokerLink *link, const BrokerMessage *message, const char *subject, int64_t size, char *error_text)
{
	int			subject_len = (int) strlen(subject);
	int			line = subject_len + link->prefix_len + BROKER_TOKEN_LEN + digits(size - message->data_len) + digits(size) + 3;
	int			too_long = link->stream.too_long_line;

	link->last_wire_size = size;
	link->last_size = size + subject_len + RECORD_OVERHEAD;
	link->line_refused = too_long != 0 && line >= too_long;
	if (link->line_refused)
		broker_text(error_text, "a subject of %d bytes makes a protocol line of %d, which is over the server's max_control_line of %d",
					subject_len, line, too_long - 1);
	else if (line > link->longest_line)
		link->longest_line = line;
	return !link->line_refused;
}

/* False, and error_text says why, if the message can't be sent as it is. */
static bool
check_message(BrokerLink *link, const BrokerMessage *message, int64_t size, char *error_text)
{
	int64_t		max_payload = atomic_load(&link->max_payload);
	const char *subject = broker_message_subject(link, message);

	link->line_refused = false;
	if (!broker_subject_valid(subject) || (subject != message->subject && !broker_subject_valid(message->subject)))
	{
		broker_text(error_text, "\"%.200s\" is not a valid subject for publishing", subject);
		return false;
	}
	if (max_payload > 0 && size > max_payload)
	{
		broker_text(error_text, "%lld bytes with headers are over the server's max_payload of %lld",
					(long long) size, (long long) max_payload);
		return false;
	}
	return check_line(link, message, subject, size, error_text);
}

/*
 * The headers before the last are a part of the last one's key, which the
 * library writes as it is: so it makes an entry of its table for one of them and
 * not for each. A library that nobody has tried that with gets each by itself.
 */
static natsStatus
set_packed(natsMsg *msg, char *headers, char *end)
{
	bool		at_once = nats_GetVersionNumber() <= BROKER_LIBRARY_KNOWN_UP_TO;
	char	   *at = headers;
	natsStatus	status = NATS_OK;
	BrokerHeader header;

	if (at_once)
	{
		for (at = end - 1; at > headers && at[-1] != '\n'; at--)
			;
	}
	while (status == NATS_OK && broker_header_take(&at, end, &header))
		status = natsMsgHeader_Set(msg, at_once ? headers : header.key, header.value);
	return status;
}

/* size: at least that of all headers. */
static natsStatus
set_headers(natsMsg *msg, const BrokerMessage *message, const AddedHeaders *added, int64_t size)
{
	char		local[PACKED_SIZE];
	char	   *headers = local;
	int			before = added->dropped > 0 ? message->guard_at : 0;
	int			kept = message->headers_len - added->dropped;
	char	   *end;
	natsStatus	status;

	if (message->headers_len == 0 && added->count == 0)
		return NATS_OK;
	if (size > PACKED_SIZE && (headers = malloc((size_t) size)) == NULL)
		return NATS_NO_MEMORY;
	if (message->headers_len > 0)
	{
		memcpy(headers, message->headers, (size_t) before);
		memcpy(headers + before, message->headers + before + added->dropped, (size_t) (kept - before));
	}
	end = headers + kept;
	for (int i = 0; i < added->count; i++)
		end = broker_header_write(end, added->list[i].key, added->list[i].value);
	status = set_packed(msg, headers, end);
	if (headers != local)
		free(headers);
	return status;
}

/* Appends a checked message of that size to the connection's buffer or the pump's queue. */
static BrokerPublishResult
hand_over(BrokerLink *link, BrokerTrash *trash, const BrokerMessage *message, const AddedHeaders *added, int64_t size,
		  const char *reply_subject, uint32_t slot, uint32_t generation, char *error_text)
{
	natsMsg    *msg = NULL;
	natsStatus	status = natsMsg_Create(&msg, broker_message_subject(link, message), reply_subject, message->data, message->data_len);

	if (status == NATS_OK)
		status = set_headers(msg, message, added, size - message->data_len);
	if (status == NATS_OK && link->pumped)
		return broker_pump_publish(link, msg, size, slot, generation);
	if (status == NATS_OK)
		status = natsConnection_PublishMsg(link->nc, msg);
	broker_trash_add(trash, msg);
	if (status == NATS_OK)
	{
		atomic_fetch_add(&link->unsent_bytes, size);
		return BROKER_PUBLISH_OK;
	}

	if (status == NATS_CONNECTION_CLOSED || status == NATS_NO_MEMORY)
		return BROKER_PUBLISH_OFFLINE;
	broker_text(error_text, "%s", broker_nats_error(status));
	return BROKER_PUBLISH_REFUSED;
}

/*
 * A stream that doesn't take them would refuse the message. What is scheduled begins to live at its time.
 *
 * Nats-Expected-Stream is stored with a message, and mirrors, sources and the targets of republish
 * check it against their own names. So it is left out wherever no other stream can take the subject.
 */
static void
begin_added(AddedHeaders *added, const BrokerLink *link, const BrokerMessage *message)
{
	bool		scheduled = is_scheduled(link, message);

	added->count = 0;
	added->dropped = outbox_subject_list_covers(&link->stream.subjects, broker_message_subject(link, message)) ? message->guard_len : 0;
	if (scheduled)
	{
		added->list[added->count++] = (BrokerHeader) {"Nats-Schedule", message->schedule};
		added->list[added->count++] = (BrokerHeader) {"Nats-Schedule-Target", message->subject};
	}
	if (message->ttl != NULL && link->stream.facts.allows_ttl)
		added->list[added->count++] = (BrokerHeader) {scheduled ? "Nats-Schedule-TTL" : "Nats-TTL", message->ttl};
}

/* Main thread. */
BrokerPublishResult
broker_message_publish(BrokerLink *link, BrokerTrash *trash, const BrokerMessage *message,
					   uint32_t slot, uint32_t generation, char *error_text)
{
	AddedHeaders added;
	int64_t		size;

	if (atomic_load(&link->dead))
		return BROKER_PUBLISH_OFFLINE;
	begin_added(&added, link, message);
	size = wire_size(message, &added);
	if (!check_message(link, message, size, error_text))
		return BROKER_PUBLISH_REFUSED;
	/* The library moves all that is left with every partial write. */
	if (atomic_load(&link->unsent_bytes) > BROKER_MAX_UNSENT)
		return BROKER_PUBLISH_FULL;
	broker_token_write(link->reply_subject + link->prefix_len, slot, generation);
	return hand_over(link, trash, message, &added, size, link->reply_subject, slot, generation, error_text);
}

/* A batch's id is what makes its reply subject unique: the inbox's own name, and the token. */
static const char *
batch_id(const BrokerLink *link)
{
	const char *id = link->reply_subject + link->prefix_len - 1;

	while (id > link->reply_subject && id[-1] != '.')
		id--;
	return id;
}

static void
add_batch_headers(AddedHeaders *added, const char *id, int sequence, bool last)
{
	snprintf(added->sequence, sizeof(added->sequence), "%d", sequence);
	added->list[added->count++] = (BrokerHeader) {"Nats-Batch-Id", id};
	added->list[added->count++] = (BrokerHeader) {"Nats-Batch-Sequence", added->sequence};
	if (last)
		added->list[added->count++] = (BrokerHeader) {"Nats-Batch-Commit", "1"};
}

/*
 * Main thread. Only the last message has a reply subject: whatever becomes of
 * one before it, the server then refuses the last. If not all get into the
 * buffer, the last doesn't either, and the server forgets the others.
 */
BrokerPublishResult
broker_message_publish_batch(BrokerLink *link, BrokerTrash *trash, const BrokerMessage *const *messages, int count,
							 uint32_t slot, uint32_t generation, char *error_text)
{
	BrokerPublishResult result = BROKER_PUBLISH_OK;
	AddedHeaders added;

	if (atomic_load(&link->dead))
		return BROKER_PUBLISH_OFFLINE;
	broker_token_write(link->reply_subject + link->prefix_len, slot, generation);
	for (int i = 0; i < count; i++)
	{
		begin_added(&added, link, messages[i]);
		add_batch_headers(&added, batch_id(link), i + 1, i == count - 1);
		if (!check_message(link, messages[i], wire_size(messages[i], &added), error_text))
			return BROKER_PUBLISH_REFUSED;
	}
	if (atomic_load(&link->unsent_bytes) > BROKER_MAX_UNSENT)
		return BROKER_PUBLISH_FULL;
	for (int i = 0; i < count && result == BROKER_PUBLISH_OK; i++)
	{
		bool		last = i == count - 1;

		begin_added(&added, link, messages[i]);
		add_batch_headers(&added, batch_id(link), i + 1, last);
		result = hand_over(link, trash, messages[i], &added, wire_size(messages[i], &added),
						   last ? link->reply_subject : NULL, slot, generation, error_text);
		/* The server stages the first while the next are made. */
		if (i % BATCH_FLUSH == BATCH_FLUSH - 1)
			broker_link_flush(link);
	}
	return result;
}

/* Main thread. Sends without a reply subject, or drops. */
void
broker_message_announce(BrokerLink *link, BrokerTrash *trash, const BrokerMessage *message)
{
	int64_t		size = wire_size(message, &none_added);
	char		unused[BROKER_TEXT_SIZE];

	if (atomic_load(&link->dead) || !check_message(link, message, size, unused) ||
		atomic_load(&link->unsent_bytes) > BROKER_MAX_UNSENT)
		return;
	/* No slot has this number: what the pump may have to tell is nobody's. */
	(void) hand_over(link, trash, message, &none_added, size, NULL, UINT32_MAX, 0, unused);
}
