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
	if (outbox_stream_config_check(config, complaint))
		check_valid(config);
	free(config);
	return 0;
}
