/*
 * stream_fuzz.c
 *	  A stream's configuration (src/wire/stream_config.c) and the API's answers
 *	  (src/wire/stream_info.c): whatever passes the check makes a request that is
 *	  JSON, and that the reader of answers takes as a configuration.
 */
#include <stdlib.h>
#include <string.h>

#include "fuzz.h"
#include "wire/stream_config.h"
#include "wire/stream_info.h"

static OutboxSubjectList subjects;

static void
check_valid(const char *config)
{
	OutboxStreamDefaults defaults = {.name = "S", .subjects = "s.>", .replicas = 3, .duplicate_window_ms = 1000, .abilities = true};
	char complaint[OUTBOX_STREAM_COMPLAINT_SIZE];
	OutboxStreamFacts facts = {0};
	OutboxBuffer request = {0};
	OutboxBuffer answer = {0};
	OutboxBuffer sibling = {0};

	outbox_stream_config_merge(config, &defaults, &request);
	outbox_buffer_put_text(&answer, "{\"cluster\":{\"name\":\"c\"},\"config\":");
	outbox_buffer_put(&answer, request.data, request.length);
	outbox_buffer_put_text(&answer, "}");
	property(outbox_stream_info_read(answer.data, answer.length, &facts, &subjects));
	outbox_stream_config_find_lacking(config, answer.data, answer.length, facts.lacking, sizeof(facts.lacking));
	property(facts.lacking[0] == '\0');
	property(!facts.no_ack && facts.replicas >= 1 && facts.replicas <= 5);
	property(outbox_stream_config_has(config, "subjects") || outbox_subject_list_covers(&subjects, "s.a"));

	outbox_stream_config_for_sibling(config, &sibling);
	property(outbox_stream_config_check(sibling.data, complaint) && !outbox_stream_config_has(sibling.data, "subjects"));
	free(request.data);
	free(answer.data);
	free(sibling.data);
}

static void
check_consumers(const char *answer, size_t size)
{
	OutboxConsumerBacklog backlog;
	OutboxBuffer names = {0};
	OutboxBuffer filters = {0};
	int64_t total;
	int64_t count = outbox_consumer_names_read(answer, size, &names, &total);
	int64_t ends = 0;

	for (size_t at = 0; at < names.length; at++)
		ends += names.data[at] == '\0';
	property(count < 0 || count == ends);
	if (outbox_consumer_backlog_read(answer, size, &backlog, &filters) && filters.length > 0)
		property(memchr(filters.data, '\0', filters.length) == NULL);
	free(names.data);
	free(filters.data);
}

int
LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
	FuzzInput input = {data, size};
	char *config = fuzz_take_text(&input);
	char complaint[OUTBOX_STREAM_COMPLAINT_SIZE];
	OutboxStreamFacts facts = {0};
	OutboxStreamExtent extent;

	(void) outbox_stream_extent_read((const char *) data, size, &extent);
	(void) outbox_stream_info_read((const char *) data, size, &facts, &subjects);
	(void) outbox_account_info_read((const char *) data, size, &facts);
	outbox_stream_config_find_lacking("{\"a\": 1, \"b\": [2]}", (const char *) data, size, facts.lacking, sizeof(facts.lacking));
	check_consumers((const char *) data, size);
	if (outbox_stream_config_check(config, complaint))
		check_valid(config);
	free(config);
	return 0;
}
