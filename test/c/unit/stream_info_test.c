/*
 * stream_info_test.c
 *	  src/wire/stream_info.c alone, with answers that need an operator's setup on
 *	  a real server: tiers of limits, and very many subjects.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "unit.h"
#include "wire/stream_info.h"

static OutboxStreamFacts
account(const char *tier, int replicas, bool in_memory)
{
	OutboxStreamFacts facts = {.replicas = replicas, .in_memory = in_memory};
	char text[512];

	snprintf(text, sizeof(text), "{\"memory\":1,\"storage\":2,\"limits\":{\"max_memory\":10,\"max_storage\":-1},\"tiers\":{%s}}", tier);
	ok(outbox_account_info_read(text, strlen(text), &facts), "an account with tiers {%s} is read", tier);
	return facts;
}

static void
test_accounts(void)
{
	const char *error = "{\"error\":{\"code\":503},\"storage\":0,\"limits\":{\"max_storage\":0}}";
	OutboxStreamFacts facts = account("", 1, false);

	ok(facts.account_bytes == 2 && facts.account_max_bytes == 0, "file storage without a limit");
	facts = account("", 1, true);
	ok(facts.account_bytes == 1 && facts.account_max_bytes == 10, "memory storage has its own figures");
	facts = account("\"R3\":{\"storage\":30,\"limits\":{\"max_storage\":100}}", 3, false);
	ok(facts.account_bytes == 30 && facts.account_max_bytes == 100, "a tier of nats-server 2.9 is for all replicas together");
	facts = account("\"R3\":{\"storage\":30,\"reserved_storage\":0,\"limits\":{\"max_storage\":100}}", 3, false);
	ok(facts.account_bytes == 30 && facts.account_max_bytes == 300, "a tier of a newer server is for each replica");
	ok(!outbox_account_info_read(error, strlen(error), &facts) && facts.account_max_bytes == 300, "an error changes nothing");
}

static void
test_subjects(void)
{
	static OutboxSubjectList list;
	static char text[65536];
	OutboxStreamFacts facts = {0};
	int len = snprintf(text, sizeof(text), "{\"config\":{\"subjects\":[\"a.\\u003e\"");

	for (int i = 0; i < 4000; i++)
		len += snprintf(text + len, sizeof(text) - (size_t) len, ",\"b.%d.*\"", i);
	len += snprintf(text + len, sizeof(text) - (size_t) len, "]}}");
	ok(!outbox_stream_info_read(text, (size_t) len - 1, &facts, &list) && !facts.seen, "an answer that is cut off changes nothing");
	ok(outbox_stream_info_read(text, (size_t) len, &facts, &list), "a stream with 4,001 subjects is read");
	ok(outbox_subject_list_covers(&list, "a.x.y") && outbox_subject_list_covers(&list, "b.500.x"), "it covers its subjects");
	ok(!outbox_subject_list_covers(&list, "a") && !outbox_subject_list_covers(&list, "b.500.x.y"), "it covers no others");
	ok(!outbox_subject_list_covers(&list, "b.3999.x"), "a subject that did not fit counts as unknown");
	ok(outbox_subject_list_may_overlap(&list, "b.3999.x"), "so a filter may match it");
	list.length = 0;
	outbox_subject_list_add(&list, "a.*.c");
	outbox_subject_list_add(&list, "b.>");
	for (const char *const *filter = (const char *const[]) {">", "a.>", "a.b.*", "*.x", "b.c.d", NULL}; *filter; filter++)
		ok(outbox_subject_list_may_overlap(&list, *filter), "the filter %s overlaps", *filter);
	for (const char *const *filter = (const char *const[]) {"*", "b", "a.*", "a.b.c.>", "a.*.d", "bb.>", NULL}; *filter; filter++)
		ok(!outbox_subject_list_may_overlap(&list, *filter), "the filter %s does not", *filter);
}

static void
test_times(void)
{
	ok(outbox_stream_time_ns("2024-02-29T12:00:01.05Z") == INT64_C(1709208001050000000), "a time on a leap day, with a short fraction");
	ok(outbox_stream_time_ns("2026-12-26T00:00:00.000000001Z") == INT64_C(1798243200000000001), "a time with nanoseconds");
	ok(outbox_stream_time_ns("2025-03-01T00:00:00Z") == INT64_C(1740787200000000000), "a time without a fraction");
	ok(outbox_stream_time_ns("0001-01-01T00:00:00Z") == 0 && outbox_stream_time_ns("2025-03") == 0 && outbox_stream_time_ns("") == 0, "no time");
}

static bool
lacks(const char *answer, const char *id)
{
	return outbox_stored_message_lacks(answer, strlen(answer), id);
}

static void
test_stored_messages(void)
{
	/* The headers are "Nats-Msg-Id: abc". */
	const char *message = "{\"message\":{\"seq\":7,\"hdrs\":\"TmF0cy1Nc2ctSWQ6IGFiYw==\"}}";

	ok(!lacks(message, "abc") && lacks(message, "abd"), "a message is known by the id in its headers");
	ok(outbox_stored_message_sequence(message, strlen(message)) == 7 && outbox_stored_message_sequence(message, 20) == 0, "only a whole answer has a sequence");
	ok(lacks("{\"message\":{\"seq\":7}}", "abc"), "one without headers is another message");
	ok(!lacks("{\"error\":{\"err_code\":10037}}", "abc") && !lacks("{\"message\":{\"seq\":7", "abc"), "an error or a broken answer proves nothing");
	ok(!lacks("{\"message\":{\"seq\":7,\"hdrs\":\"?\"}}", "abc"), "nor do headers that are not base64");
}

static OutboxStreamExtent
extent_of(int replicas, const char *more)
{
	OutboxStreamExtent extent = {0};
	char text[512];

	snprintf(text, sizeof(text), "{\"config\":{\"retention\":\"interest\",\"num_replicas\":%d},\"state\":{\"deleted\":[4,9,7]}%s}", replicas, more);
	ok(outbox_stream_extent_read(text, strlen(text), &extent), "an answer is read");
	return extent;
}

#define CLUSTER(members) ",\"cluster\":{\"name\":\"c\"" members "}"
#define OTHERS ",\"replicas\":[{\"name\":\"b\",\"lag\":1},{\"name\":\"c\"}]"
#define SILENT_FOR(b, c) ",\"leader\":\"a\",\"replicas\":[{\"name\":\"b\",\"active\":" #b "000000000},{\"name\":\"c\",\"active\":" #c "000000000}]"

static void
test_extents(void)
{
	ok(!extent_of(1, "").leaderless && !extent_of(1, CLUSTER(",\"leader\":\"a\"")).leaderless, "a single replica is its own leader");
	ok(!extent_of(3, ",\"cluster\":{\"leader\":\"a\"}").leaderless, "so is a single server, whatever the stream asks for");
	ok(!extent_of(3, CLUSTER(",\"leader\":\"a\"" OTHERS)).leaderless, "a leader lists the others");
	ok(extent_of(3, CLUSTER(OTHERS)).leaderless, "a replica without a leader names none");
	ok(extent_of(3, CLUSTER(",\"leader\":\"c\"" OTHERS)).leaderless, "a follower lists the leader among the others");
	ok(extent_of(3, CLUSTER(",\"leader\":\"a\"")).leaderless, "a replica that has not joined its group lists nobody");
	ok(extent_of(3, CLUSTER(SILENT_FOR(6, 6))).leaderless, "a leader that hears no other replica may have been replaced");
	ok(!extent_of(3, CLUSTER(SILENT_FOR(1, 600))).leaderless, "one silent replica of three elects nobody");
	ok(extent_of(1, "").last_hole == 9, "the last hole is the highest one");
	ok(extent_of(1, "").forgets_unwanted && !extent_of(1, ",\"ts\":\"2026-01-01T00:00:00Z\"").forgets_unwanted, "only nats-server 2.9 forgets sequences");
}

static bool
is_unsafe(const char *config)
{
	OutboxStreamExtent extent = {0};
	char text[512];

	snprintf(text, sizeof(text), "{\"config\":{%s},\"state\":{}}", config);
	ok(outbox_stream_extent_read(text, strlen(text), &extent), "an answer is read");
	return extent.unsafe_to_overwrite;
}

#define COMPRESSION(kind) "\"compression\":\"" kind "\""
#define VERSION(number) ",\"metadata\":{\"_nats.ver\":\"" number "\"}"
#define SERVER(number) ",\"allow_msg_ttl\":false" VERSION(number)

static void
test_overwriting(void)
{
	ok(!is_unsafe("\"storage\":\"file\""), "2.9 compresses nothing");
	ok(is_unsafe(COMPRESSION("none")), "2.10 may have compressed earlier blocks");
	ok(is_unsafe(COMPRESSION("s2") VERSION("2.12.0")), "it keeps the metadata of a configuration that was copied from a later server");
	ok(!is_unsafe(COMPRESSION("s2") ",\"storage\":\"memory\""), "a stream in memory has no blocks");
	ok(is_unsafe(COMPRESSION("s2") SERVER("2.11.6")), "2.11.6 still corrupts them");
	ok(!is_unsafe(COMPRESSION("s2") SERVER("2.11.7")) && !is_unsafe(COMPRESSION("s2") SERVER("2.11.10")), "later versions do not");
	ok(is_unsafe(COMPRESSION("s2") SERVER("2.12.0") ",\"num_replicas\":3"), "a follower may be older than its leader");
	ok(!is_unsafe(COMPRESSION("none") SERVER("2.12.0") ",\"num_replicas\":3"), "which does not matter without compression");
}

static bool
has_filter(const char *members, const char *filter)
{
	char text[256];

	snprintf(text, sizeof(text), "{\"config\":{%s}}", members);
	return outbox_consumer_has_filter(text, strlen(text), filter);
}

static void
test_consumer_filter(void)
{
	ok(has_filter("", "") && has_filter("", ">") && !has_filter("", "a"), "no filter is the same as all subjects");
	ok(has_filter("\"filter_subject\":\"a.\\u003e\"", "a.>") && !has_filter("\"filter_subject\":\"a\"", ""), "a filter is compared");
	ok(has_filter("\"filter_subjects\":[\"a\"]", "a") && !has_filter("\"filter_subjects\":[\"a\",\"b\"]", "a"), "a list must have only that one");
	ok(!outbox_consumer_has_filter("{}", 2, ""), "an answer without a consumer fits no filter");
}

static int64_t
last_kept(const char *holes)
{
	OutboxStreamExtent extent = {0};
	char text[128];

	snprintf(text, sizeof(text), "{\"state\":{\"last_seq\":9,\"deleted\":[%s]}}", holes);
	return outbox_stream_extent_read(text, strlen(text), &extent) ? extent.last_kept : -1;
}

static void
test_last_message(void)
{
	ok(last_kept("") == 9 && last_kept("7,8") == 9, "holes in the middle leave the last message");
	ok(last_kept("2,3,7,8,9") == 6 && last_kept("7,9") == 8, "holes at the end lead to the message before them");
}

#define TARGET(description, subject) "{\"description\":\"" description "\",\"subjects\":[\"" subject "\"],\"max_bytes\":9}"

static void
test_widening(void)
{
	const char *ours = "{\"config\":" TARGET(OUTBOX_REPLAY_DESCRIPTION, "p.a.*") ",\"state\":{}}";
	const char *theirs = "{\"config\":" TARGET("mine", "p.a.*") ",\"state\":{}}";
	OutboxBuffer request = {0};

	ok(!outbox_stream_info_widen(theirs, strlen(theirs), "p.>", &request), "a user's stream is not changed");
	ok(outbox_stream_info_widen(ours, strlen(ours), "p.>", &request) && strcmp(request.data, TARGET(OUTBOX_REPLAY_DESCRIPTION, "p.>")) == 0,
	   "a replay's stream keeps all but its subjects");
	free(request.data);
}

int
main(void)
{
	test_last_message();
	test_consumer_filter();
	test_widening();
	test_overwriting();
	test_extents();
	test_times();
	test_stored_messages();
	test_accounts();
	test_subjects();
	return unit_done();
}
