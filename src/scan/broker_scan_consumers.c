/*
 * broker_scan_consumers.c
 *	  A scan of a stream's durable consumers, in place of its messages.
 *
 * It asks for the names, and then for each consumer. CONSUMER.LIST would need fewer
 * requests, but its answers can exceed max_payload, which closes a leaf node's link.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "scan/broker_scan_internal.h"

/* The server's limits: the names in one answer, and one name with its quotes and comma. A request cannot ask for fewer. */
#define PAGE_NAMES 1024
#define NAME_BYTES 258

/* Records why the scan ends, and returns false. */
static bool
fail(BrokerScan *scan, const char *reason)
{
	broker_text(scan->result.text, "%s", reason);
	scan->result.end = scan->side.denied ? BROKER_SCAN_DENIED : BROKER_SCAN_FAILED;
	return false;
}

/* Whether a page of names stays below max_payload. The rest of the answer takes less than one name. */
static bool
check_page_size(BrokerScan *scan)
{
	int64_t consumers = scan->result.extent.consumers;
	int64_t needed = ((consumers < PAGE_NAMES ? consumers : PAGE_NAMES) + 1) * NAME_BYTES;
	char reason[BROKER_TEXT_SIZE];

	if (needed <= natsConnection_GetMaxPayload(scan->side.nc))
		return true;
	broker_text(reason, "the names of %lld consumers need a max_payload of %lld bytes in NATS", (long long) consumers, (long long) needed);
	return fail(scan, reason);
}

/* Appends the names of all consumers, each with its NUL. */
static bool
ask_for_names(BrokerScan *scan, OutboxBuffer *names)
{
	const BrokerConfig *config = &scan->settings->config;
	int64_t offset = 0;
	int64_t total = 0;
	int64_t count;

	do
	{
		natsMsg *answer;
		AckReply refusal;
		char json[64];
		bool is_refused;

		snprintf(json, sizeof(json), "{\"offset\":%lld}", (long long) offset);
		(void) broker_side_ask(&scan->side, "CONSUMER.NAMES.", config->stream, json, config->connect_timeout_ms, &answer);
		is_refused = broker_side_read_refusal(&scan->side, answer, &refusal);
		count = is_refused ? -1 : outbox_consumer_names_read(broker_payload(answer), (size_t) natsMsg_GetDataLength(answer), names, &total);
		natsMsg_Destroy(answer);
		if (count < 0)
			return fail(scan, is_refused ? refusal.description : "the list of names is not readable");
		offset += count;
	} while (count > 0 && offset < total && !atomic_load(&scan->stop));
	return !names->no_memory || fail(scan, "out of memory");
}

static bool
send_consumer(BrokerScan *scan, const OutboxConsumerBacklog *backlog, const char *name, const char *filters, const char *error)
{
	return broker_scan_send(scan, backlog, sizeof(*backlog)) &&
		broker_scan_send(scan, name, strlen(name) + 1) &&
		broker_scan_send(scan, filters, strlen(filters) + 1) &&
		broker_scan_send(scan, error, strlen(error) + 1);
}

static bool
send_unknown(BrokerScan *scan, const char *name, const char *error)
{
	static const OutboxConsumerBacklog nothing;

	return send_consumer(scan, &nothing, name, "", error[0] != '\0' ? error : "the request was refused");
}

/* Until a consumer has its leader, another member of the cluster may answer, with zeros for all figures. */
static bool
send_answer(BrokerScan *scan, const char *name, const natsMsg *answer)
{
	OutboxConsumerBacklog backlog;
	OutboxBuffer filters = {0};
	bool is_read = outbox_consumer_backlog_read(broker_payload(answer), (size_t) natsMsg_GetDataLength(answer), &backlog, &filters);
	bool goes_on;

	outbox_buffer_put(&filters, "", 1);
	if (filters.no_memory)
		goes_on = fail(scan, "out of memory");
	else if (!is_read)
		goes_on = send_unknown(scan, name, "the answer is not readable");
	else if (!backlog.is_durable)
		goes_on = true;
	else if (scan->result.facts.clustered && !backlog.has_leader)
		goes_on = send_unknown(scan, name, "the consumer has no leader");
	else
		goes_on = send_consumer(scan, &backlog, name, filters.data, "");
	free(filters.data);
	return goes_on;
}

/* One consumer that is offline must not hide the others, so it gets a record with its error. */
static bool
ask_for_consumer(BrokerScan *scan, const char *name)
{
	const BrokerConfig *config = &scan->settings->config;
	char path[2 * BROKER_TEXT_SIZE];
	natsMsg *answer;
	natsStatus status;
	AckReply refusal;
	bool goes_on;

	snprintf(path, sizeof(path), "%s.%s", config->stream, name);
	if (!broker_subject_valid(path))
		return send_unknown(scan, name, "its name cannot be part of a subject");
	status = broker_side_ask(&scan->side, "CONSUMER.INFO.", path, "", config->connect_timeout_ms, &answer);
	if (status != NATS_OK && status != NATS_TIMEOUT)
		return fail(scan, scan->side.error);
	if (!broker_side_read_refusal(&scan->side, answer, &refusal))
		goes_on = send_answer(scan, name, answer);
	else if (refusal.error_code == JSConsumerNotFoundErr)
		goes_on = true;
	else
		goes_on = send_unknown(scan, name, refusal.description);
	natsMsg_Destroy(answer);
	return goes_on;
}

/* Sends a record for each durable consumer, and sets the scan's result. The caller has looked at the stream. */
void
broker_scan_list_consumers(BrokerScan *scan)
{
	OutboxBuffer names = {0};
	bool is_whole = check_page_size(scan) && ask_for_names(scan, &names);

	for (size_t at = 0; is_whole && at < names.length; at += strlen(names.data + at) + 1)
		is_whole = !atomic_load(&scan->stop) && ask_for_consumer(scan, names.data + at);
	if (is_whole)
		scan->result.end = BROKER_SCAN_READ;
	free(names.data);
}
