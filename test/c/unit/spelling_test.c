/*
 * spelling_test.c
 *	  Times, durations and sizes as people write them.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "history/replay_filter.h"
#include "unit.h"
#include "wire/stream_config.h"

static void
test_times(void)
{
	static const char *const same[] = {
		"2026-12-26T18:27:11Z", "2026-12-26 18:27:11 UTC", "2026-12-26 18:27:11 gmt", "2026-12-26 18:27:11 Z", "2026-12-26 19:27:11 +0100",
		"2026-12-26 19:27:11 +01:00", "2026-12-26 13:27:11 -05", "2026-12-26T19:27:11,000000000+01:00"};
	static const char *const wrong[] = {
		"2026-12-26 18:27:11 CET", "2026-12-26 18:27:11 UTC+1", "2026-12-26 6:27:11 PM", "2026-12-26 06:27:11 PM", "2026-12-26 18:27:11+60",
		"2026-12-26 18:27:11+01:60", "26.12.2026"};
	int64_t time;

	for (size_t i = 0; i < sizeof(same) / sizeof(same[0]); i++)
		ok(outbox_read_time(same[i], &time, NULL) && time == INT64_C(1798309631000000), "\"%s\" is understood", same[i]);
	for (size_t i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++)
		ok(!outbox_read_time(wrong[i], &time, NULL), "\"%s\" is refused", wrong[i]);
}

/* NATS must get the number. If that is NULL, the value must be refused by the field's name. */
static void
check_field(const char *field, const char *value, const char *number)
{
	OutboxStreamDefaults defaults = {.name = "S", .subjects = "s.>", .replicas = 1};
	char complaint[OUTBOX_STREAM_COMPLAINT_SIZE] = "";
	char config[200];
	char expected[200];
	OutboxBuffer request = {0};

	snprintf(config, sizeof(config), "{\"%s\": %s}", field, value);
	if (number == NULL)
	{
		ok(!outbox_stream_config_check(config, complaint) && strstr(complaint, field) != NULL, "%s is refused", config);
		return;
	}
	snprintf(expected, sizeof(expected), "\"%s\":%s}", field, number);
	outbox_stream_config_merge(config, &defaults, &request);
	ok(outbox_stream_config_check(config, complaint) && strstr(request.data, expected) != NULL, "%s is sent as %s", config, number);
	free(request.data);
}

static void
test_units(void)
{
	static const char *const week[] = {"\"7d\"", "\"168h\"", "\"168h0m0s\"", "\"1w\"", "\"7 days\"", "\"6 days 24 hours\"", "\"10080min\"", "604800000000000"};
	static const char *const no_age[] = {
		"\"\"", "\"7\"", "\"d\"", "\"1M\"", "\"1 month\"", "\"-1d\"", "\"1,5h\"", "\"1h30\"", "\"1ms\"", "\"300y\"", "\"infs\"", "\"0x10s\"", "3600", "1.5", "true"};
	static const char *const ten[] = {"\"10GB\"", "\"10 gb\"", "\"10GiB\"", "\"10G\"", "\"10240MB\"", "\"10737418240\"", "10737418240"};
	static const char *const no_size[] = {"\"\"", "\"lots\"", "\"10,000\"", "\"10 000\"", "\"1GB 1MB\"", "\"0.1\"", "\"9999999TB\"", "1e10", "2.5"};
	static const char *const counts[] = {"max_msgs", "max_msgs_per_subject", "max_consumers"};

	for (size_t i = 0; i < sizeof(week) / sizeof(week[0]); i++)
		check_field("max_age", week[i], "604800000000000");
	for (size_t i = 0; i < sizeof(no_age) / sizeof(no_age[0]); i++)
		check_field("max_age", no_age[i], NULL);
	for (size_t i = 0; i < sizeof(ten) / sizeof(ten[0]); i++)
		check_field("max_bytes", ten[i], "10737418240");
	for (size_t i = 0; i < sizeof(no_size) / sizeof(no_size[0]); i++)
		check_field("max_bytes", no_size[i], NULL);
	for (size_t i = 0; i < sizeof(counts) / sizeof(counts[0]); i++)
	{
		check_field(counts[i], "\"1M\"", NULL);
		check_field(counts[i], "1e6", NULL);
		check_field(counts[i], "-1", "-1");
	}
	check_field("max_age", "\"0s\"", "0");
	check_field("max_bytes", "-1", "-1");
	check_field("duplicate_window", "\"1.5m\"", "90000000000");
	check_field("subject_delete_marker_ttl", "\"0.3s\"", "300000000");
	check_field("max_msg_size", "\"1.5kB\"", "1536");
	check_field("description", "\"7d\"", "\"7d\"");
}

static void
test_window(void)
{
	OutboxStreamDefaults defaults = {.name = "S", .subjects = "s.>", .replicas = 1, .duplicate_window_ms = 120000};
	OutboxBuffer request = {0};

	outbox_stream_config_merge("{\"max_age\": \"1m\"}", &defaults, &request);
	ok(strstr(request.data, "duplicate_window") == NULL, "the default duplicate window gives way to a shorter max_age with a unit");
	free(request.data);
}

int
main(void)
{
	test_times();
	test_units();
	test_window();
	return unit_done();
}
