/*
 * broker_scan_pull.c
 *	  A scan's temporary consumer, and one request for its messages.
 *
 * The consumer takes no acknowledgements, so a message that is lost on its way
 * never comes again. Deliveries are numbered, though. After a gap, the caller
 * drops the consumer, and the next one begins after the last message that was read.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "scan/broker_scan_internal.h"
#include "wire/buffer.h"
#include "wire/delivery.h"

#define BATCH 2048
#define BATCH_BYTES (4 << 20)

/* A live event waits at the server while that answers a request. Fewer than this gain little, and make a scan crawl. */
#define GENTLE_BATCH 32

/* A request ends after this time. nats-server 2.9 doesn't say so if it is in the middle of one. */
#define EXPIRES_MS 1000

static void
note_refusal(BrokerScan *scan, const char *action, natsStatus status, const AckReply *refusal)
{
	broker_side_describe(&scan->side, scan->result.text, action, refusal, "");
	scan->result.end = status == NATS_NOT_PERMITTED ? BROKER_SCAN_DENIED : BROKER_SCAN_FAILED;
}

/* ------------------------------------------------------------ the consumer */

/* The server removes such a consumer by itself when it has been idle for five seconds. */
static natsStatus
ask_for_consumer(BrokerScan *scan, natsMsg **answer)
{
	const BrokerConfig *config = &scan->settings->config;
	OutboxBuffer json = {0};
	natsStatus status = NATS_NO_MEMORY;

	snprintf(scan->consumer, sizeof(scan->consumer), "%s.%s_%d", config->stream, scan->name, ++scan->consumers);
	outbox_buffer_put_text(&json, "{\"stream_name\":");
	outbox_buffer_put_json(&json, config->stream, strlen(config->stream));
	outbox_buffer_put_text(&json, ",\"config\":{\"name\":\"");
	outbox_buffer_put_text(&json, strrchr(scan->consumer, '.') + 1);
	outbox_buffer_put_text(&json, "\",\"ack_policy\":\"none\",\"mem_storage\":true,\"num_replicas\":1,"
								  "\"deliver_policy\":\"by_start_sequence\",\"opt_start_seq\":");
	outbox_buffer_put_integer(&json, scan->sequence + 1);
	outbox_buffer_put_text(&json, scan->reads_bodies ? "" : ",\"headers_only\":true");
	outbox_buffer_put(&json, "}}", sizeof("}}"));
	broker_text(scan->side.error, "out of memory");
	if (!json.no_memory)
		status = broker_side_ask(&scan->side, "CONSUMER.CREATE.", scan->consumer, json.data, config->connect_timeout_ms, answer);
	free(json.data);
	return status;
}

static BrokerPull
create_consumer(BrokerScan *scan)
{
	int64_t asked_us = broker_wall_us();
	natsMsg *answer = NULL;
	natsStatus status = ask_for_consumer(scan, &answer);
	OutboxConsumerFacts facts;
	AckReply refusal;
	bool refused = broker_side_read_refusal(&scan->side, answer, &refusal);
	bool created = !refused && outbox_consumer_info_read(broker_payload(answer), (size_t) natsMsg_GetDataLength(answer), &facts);

	natsMsg_Destroy(answer);
	if (!created)
	{
		if (!refused)
			refusal = (AckReply) {.description = "the answer is not from JetStream"};
		note_refusal(scan, "create a consumer on", status, &refusal);
		/* A cluster gives status 503 while it elects a leader. */
		return status == NATS_TIMEOUT || refusal.status == 503 ? BROKER_PULL_BROKEN : BROKER_PULL_FAILED;
	}
	memcpy(scan->result.server_time, facts.created, sizeof(facts.created));
	scan->result.asked_us = asked_us;
	scan->result.answered_us = broker_wall_us();
	scan->max_batch = facts.max_batch > 0 && facts.max_batch < BATCH ? (int) facts.max_batch : BATCH;
	scan->delivered = 0;
	scan->caught_up = false;
	scan->inbox = broker_inbox_open(scan->side.nc, scan->settings->config.inbox_prefix, 2 * BATCH, scan->result.text);
	return scan->inbox != NULL ? BROKER_PULL_SOME : BROKER_PULL_BROKEN;
}

/* The connection ends before the subscription does, see broker_consume_close(). The next question opens another one. */
void
broker_scan_drop_consumer(BrokerScan *scan)
{
	natsMsg *answer = NULL;

	if (scan->inbox == NULL)
		return;
	(void) broker_side_ask(&scan->side, "CONSUMER.DELETE.", scan->consumer, "", scan->settings->config.connect_timeout_ms, &answer);
	natsMsg_Destroy(answer);
	broker_side_close(&scan->side);
	broker_inbox_close(scan->inbox);
	scan->inbox = NULL;
}

/* ---------------------------------------------------------------- messages */

/* The state of one request. */
typedef struct Request
{
	int left; /* messages that may still come */
	int64_t bytes_left;
	int count;
	OutboxSighting sightings[BATCH];
} Request;

/* The header Nats-Msg-Size is not stored. A file has no length of the headers for a message without any. */
static void
note_size(BrokerScanResult *result, const char *subject, const char *block, size_t size, bool is_replayed)
{
	int64_t payload = outbox_sighting_payload_size(block, size) & INT32_MAX;
	int64_t headers = (int64_t) size - snprintf(NULL, 0, "Nats-Msg-Size: %d\r\n", (int) payload);
	int64_t bytes = OUTBOX_RECORD_BYTES(result->facts.in_memory) + (int64_t) strlen(subject) + payload;

	bytes += headers > OUTBOX_HEADER_FRAME_BYTES ? headers : (result->facts.in_memory ? 0 : -4);
	if (bytes > result->largest)
		result->largest = bytes;
	result->read = (OutboxAmount) {result->read.messages + 1, result->read.bytes + bytes};
	if (is_replayed)
		result->replayed = (OutboxAmount) {result->replayed.messages + 1, result->replayed.bytes + bytes};
}

static BrokerPull
take_message(BrokerScan *scan, Request *request, natsMsg *msg)
{
	OutboxDelivery delivery;
	OutboxSighting *sighting = &request->sightings[request->count];
	const char *block;
	size_t size;
	size_t body_size = (size_t) natsMsg_GetDataLength(msg);
	bool is_ours;

	if (!broker_find_headers(msg, &block, &size))
	{
		broker_text(scan->result.text, "this version of libnats is not supported: its messages have an unknown layout");
		return BROKER_PULL_FAILED;
	}
	if (!outbox_delivery_read(natsMsg_GetSubject(msg), natsMsg_GetReply(msg), broker_inbox_subject(scan->inbox), &delivery) ||
		delivery.number != ++scan->delivered || (int64_t) delivery.sequence <= scan->sequence)
	{
		free(delivery.reply);
		broker_text(scan->result.text, "messages of stream \"%s\" got lost on their way", scan->settings->config.stream);
		return BROKER_PULL_BROKEN;
	}
	is_ours = outbox_sighting_read(block, size, sighting);
	/* Only its body names the owner, so the next consumer begins with this message and delivers bodies. */
	if (is_ours && sighting->structured && scan->erasure != NULL && !scan->reads_bodies)
	{
		free(delivery.reply);
		scan->reads_bodies = true;
		return BROKER_PULL_BROKEN;
	}
	scan->sequence = (int64_t) delivery.sequence;
	scan->caught_up = delivery.pending == 0;
	sighting->stored_at = delivery.stored_ns / 1000;
	if (atomic_fetch_add(&scan->messages, 1) == 0)
		scan->result.first_read = scan->sequence;
	note_size(&scan->result, delivery.subject, block, size, is_ours && sighting->kind == OUTBOX_COPY_REPLAYED);
	sighting->through = scan->result.read;
	sighting->sequence = scan->sequence;
	sighting->subject = outbox_sighting_hash(delivery.subject, strlen(delivery.subject));
	if (is_ours && scan->erasure != NULL)
		outbox_sighting_read_owner(block, size, broker_payload(msg), body_size, scan->erasure->type, scan->erasure->id, sighting);
	request->count += is_ours;
	request->left--;
	/* The server says nothing when a message takes exactly the last byte of a request. */
	request->bytes_left -= (int64_t) (strlen(delivery.subject) + strlen(delivery.reply) + size + body_size);
	free(delivery.reply);
	if (request->bytes_left == 0)
		request->left = 0;
	return scan->caught_up ? BROKER_PULL_NONE : BROKER_PULL_SOME;
}

static BrokerPull
take_status(BrokerScan *scan, Request *request, natsMsg *msg)
{
	const char *status = "none";
	const char *description = "the consumer is not available";
	const char *value;
	bool whole = request->bytes_left == BATCH_BYTES;

	if (natsMsgHeader_Get(msg, "Status", &value) == NATS_OK)
		status = value;
	if (natsMsgHeader_Get(msg, "Description", &value) == NATS_OK)
		description = value;
	/* This one belongs to the request before. */
	if (strcmp(description, "Batch Completed") == 0)
		return BROKER_PULL_SOME;
	request->left = 0;
	if (strcmp(status, "408") == 0 || strcmp(status, "404") == 0)
		return whole ? BROKER_PULL_NONE : BROKER_PULL_SOME;
	if (strcmp(description, "Message Size Exceeds MaxBytes") == 0)
	{
		scan->next_is_large = whole;
		return BROKER_PULL_SOME;
	}
	broker_text(scan->result.text, "could not read stream \"%s\": %s (%s)", scan->settings->config.stream, description, status);
	return BROKER_PULL_BROKEN;
}

static BrokerPull
note_silence(BrokerScan *scan, natsStatus status)
{
	AckReply refusal = {0};
	const char *denial = NULL;

	snprintf(refusal.description, sizeof(refusal.description), "%s", natsStatus_GetText(status));
	if (natsConnection_GetLastError(scan->side.nc, &denial) == NATS_NOT_PERMITTED && denial != NULL)
	{
		status = NATS_NOT_PERMITTED;
		snprintf(refusal.description, sizeof(refusal.description), "%s", denial);
	}
	note_refusal(scan, "read", status, &refusal);
	return status == NATS_NOT_PERMITTED ? BROKER_PULL_FAILED : BROKER_PULL_BROKEN;
}

static natsStatus
send_request(BrokerScan *scan, Request *request, int64_t up_to)
{
	char subject[BROKER_API_SUBJECT_SIZE];
	char json[128];
	int batch = atomic_load(&scan->gentle) && scan->max_batch > GENTLE_BATCH ? GENTLE_BATCH : scan->max_batch;

	if (up_to - scan->sequence < batch)
		batch = (int) (up_to - scan->sequence);
	request->left = scan->next_is_large ? 1 : batch;
	request->bytes_left = BATCH_BYTES;
	request->count = 0;
	snprintf(subject, sizeof(subject), "%s.CONSUMER.MSG.NEXT.%s", scan->settings->api, scan->consumer);
	snprintf(json, sizeof(json), "{\"batch\":%d,\"max_bytes\":%d,\"expires\":%d000000}", request->left, scan->next_is_large ? 0 : BATCH_BYTES, EXPIRES_MS);
	scan->next_is_large = false;
	return natsConnection_PublishRequestString(scan->side.nc, subject, broker_inbox_subject(scan->inbox), json);
}

/* Writes to the scan's owner. Returns false if that has stopped reading. */
bool
broker_scan_send(BrokerScan *scan, const void *data, size_t size)
{
	const char *at = data;
	size_t left = size;

	while (left > 0)
	{
		ssize_t sent = send(scan->sockets[1], at, left, MSG_NOSIGNAL);

		if (sent < 0 && errno == EINTR)
			continue;
		if (sent < 0)
		{
			broker_text(scan->result.text, "the reading of the stream was interrupted");
			return false;
		}
		at += sent;
		left -= (size_t) sent;
	}
	return true;
}

/* Reads some messages. The sequence up_to must be after the last one that was read. */
BrokerPull
broker_scan_pull(BrokerScan *scan, int64_t up_to)
{
	BrokerPull result = scan->inbox == NULL ? create_consumer(scan) : BROKER_PULL_SOME;
	Request *request = result == BROKER_PULL_SOME ? calloc(1, sizeof(Request)) : NULL;
	natsStatus status;

	if (request == NULL)
		return result != BROKER_PULL_SOME ? result : note_silence(scan, NATS_NO_MEMORY);
	status = send_request(scan, request, up_to);
	while (status == NATS_OK && result == BROKER_PULL_SOME && request->left > 0)
	{
		bool begun = request->bytes_left < BATCH_BYTES;
		natsMsg *msg = NULL;

		status = broker_inbox_take(scan->inbox, &msg, EXPIRES_MS + (begun ? 0 : (int64_t) scan->settings->config.connect_timeout_ms));
		if (status == NATS_TIMEOUT && begun)
		{
			status = NATS_OK;
			break;
		}
		if (status == NATS_OK)
			result = natsMsg_GetReply(msg) != NULL ? take_message(scan, request, msg) : take_status(scan, request, msg);
		natsMsg_Destroy(msg);
	}
	if (status != NATS_OK)
		result = note_silence(scan, status);
	if (!broker_scan_send(scan, request->sightings, (size_t) request->count * sizeof(OutboxSighting)))
		result = BROKER_PULL_FAILED;
	free(request);
	return result;
}
