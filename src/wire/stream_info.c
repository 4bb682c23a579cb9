/*
 * stream_info.c
 *	  Reads what JetStream's API answers about a stream, its messages, its consumers and its account.
 *
 * libnats has readers of its own, but each of its versions knows only the fields
 * of the servers of its time.
 */
#include "wire/stream_info.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "wire/buffer.h"
#include "wire/json.h"
#include "wire/sighting.h"
#include "wire/subject.h"
#include "wire/units.h"

#define MAX_DEPTH 128
#define WORD_SIZE 32
#define NAME_SIZE 256
#define PATTERN_SIZE 4096

/* Replicas answer their leader every second. This must not exceed BROKER_NEW_LEADER_US, so that a second look sees it. */
#define SILENT_NS INT64_C(5000000000)

void
outbox_subject_list_add(OutboxSubjectList *list, const char *pattern)
{
	size_t size = strlen(pattern) + 1;

	if (size == 1 || size > sizeof(list->patterns) - list->length)
		return;
	memcpy(list->patterns + list->length, pattern, size);
	list->length += size;
}

bool
outbox_subject_list_covers(const OutboxSubjectList *list, const char *subject)
{
	for (size_t at = 0; at < list->length; at += strlen(list->patterns + at) + 1)
	{
		if (outbox_pause_matches(list->patterns + at, subject))
			return true;
	}
	return false;
}

/* Whether some subject matches both patterns. */
static bool
overlap(const char *a, const char *b)
{
	for (;;)
	{
		size_t a_len = strcspn(a, ".");
		size_t b_len = strcspn(b, ".");

		if (strcmp(a, ">") == 0 || strcmp(b, ">") == 0)
			return true;
		if (!(a_len == 1 && *a == '*') && !(b_len == 1 && *b == '*') && (a_len != b_len || memcmp(a, b, a_len) != 0))
			return false;
		if (a[a_len] == '\0' || b[b_len] == '\0')
			return a[a_len] == b[b_len];
		a += a_len + 1;
		b += b_len + 1;
	}
}

bool
outbox_subject_list_may_overlap(const OutboxSubjectList *list, const char *filter)
{
	/* A list that is nearly full may lack patterns. */
	bool may = list->length + PATTERN_SIZE > sizeof(list->patterns);

	for (size_t at = 0; at < list->length && !may; at += strlen(list->patterns + at) + 1)
		may = overlap(list->patterns + at, filter);
	return may;
}

/* Returns a reader at the value of an object's member. If there is no such member, the reader has failed. */
static OutboxJson
member(OutboxJson object, const char *name)
{
	char key[WORD_SIZE];

	(void) outbox_json_enter(&object);
	while (outbox_json_copy_key(&object, key, sizeof(key)))
	{
		if (strcmp(key, name) == 0)
			return object;
		(void) outbox_json_skip(&object, MAX_DEPTH, true);
	}
	return (OutboxJson) {.at = object.end, .end = object.end, .failed = true};
}

/* NATS writes "no limit" as -1 or as 0, or leaves the member out. */
static int64_t
number(OutboxJson object, const char *name)
{
	OutboxJson value = member(object, name);
	int64_t result;

	return outbox_json_signed(&value, &result) && result > 0 ? result : 0;
}

static bool
is_true(OutboxJson object, const char *name)
{
	OutboxJson value = member(object, name);
	bool result;

	return outbox_json_bool(&value, &result) && result;
}

static bool
is_word(OutboxJson object, const char *name, const char *word)
{
	OutboxJson value = member(object, name);
	char text[NAME_SIZE];

	return outbox_json_copy_string(&value, text, sizeof(text)) && strcmp(text, word) == 0;
}

static bool
is_object(OutboxJson value)
{
	return outbox_json_enter(&value);
}

static void
read_subjects(OutboxJson array, OutboxSubjectList *subjects)
{
	char pattern[PATTERN_SIZE];

	(void) outbox_json_enter_array(&array);
	while (outbox_json_element(&array) && outbox_json_copy_string(&array, pattern, sizeof(pattern)))
		outbox_subject_list_add(subjects, pattern);
}

/* A single leaf node calls itself a cluster that has its own name. */
static bool
is_cluster(OutboxJson cluster)
{
	OutboxJson name = member(cluster, "name");
	char text[NAME_SIZE];

	return outbox_json_copy_string(&name, text, sizeof(text)) && text[0] != '\0' && !is_word(cluster, "leader", text);
}

/* A single server before 2.11 lets an edit ask for replicas, and stays the only one. */
static int64_t
count_replicas(OutboxJson answer)
{
	OutboxJson cluster = member(answer, "cluster");

	return !is_cluster(cluster) && member(cluster, "replicas").failed ? 1 : number(member(answer, "config"), "num_replicas");
}

/* False if the text is not one well-formed value. */
static bool
begin(OutboxJson *answer, const char *text, size_t len)
{
	OutboxJson whole;

	if (text == NULL)
		return false;
	outbox_json_begin(answer, text, len);
	whole = *answer;
	return outbox_json_skip(&whole, MAX_DEPTH, true) && outbox_json_ended(&whole);
}

/* Every answer has "ts" from nats-server 2.10 on, and "allow_msg_ttl" from 2.11 on. */
static int
read_minor_version(OutboxJson answer, OutboxJson config)
{
	if (!member(config, "allow_msg_ttl").failed)
		return 11;
	return member(answer, "ts").failed ? 9 : 10;
}

bool
outbox_stream_info_read(const char *text, size_t len, OutboxStreamFacts *facts, OutboxSubjectList *subjects)
{
	OutboxJson answer;
	OutboxJson config;
	OutboxJson state;

	if (!begin(&answer, text, len) || is_object(member(answer, "error")))
		return false;
	config = member(answer, "config");
	state = member(answer, "state");
	if (!is_object(config))
		return false;
	facts->seen = true;
	facts->clustered = is_cluster(member(answer, "cluster"));
	facts->in_memory = is_word(config, "storage", "memory");
	facts->persists_late = is_word(config, "persist_mode", "async");
	facts->interest_retention = is_word(config, "retention", "interest");
	facts->workqueue_retention = is_word(config, "retention", "workqueue");
	facts->discards_new = is_word(config, "discard", "new");
	facts->no_ack = is_true(config, "no_ack");
	facts->republishes = is_object(member(config, "republish"));
	facts->allows_atomic = is_true(config, "allow_atomic");
	facts->allows_ttl = is_true(config, "allow_msg_ttl");
	facts->allows_schedules = is_true(config, "allow_msg_schedules");
	facts->minor_version = read_minor_version(answer, config);
	facts->replicas = count_replicas(answer);
	facts->duplicate_window_ns = number(config, "duplicate_window");
	facts->max_age_ns = number(config, "max_age");
	facts->max_bytes = number(config, "max_bytes");
	facts->max_message_size = number(config, "max_msg_size");
	facts->max_messages = number(config, "max_msgs");
	facts->max_per_subject = number(config, "max_msgs_per_subject");
	facts->bytes = number(state, "bytes");
	facts->messages = number(state, "messages");
	facts->subjects = number(state, "num_subjects");
	subjects->length = 0;
	read_subjects(member(config, "subjects"), subjects);
	return true;
}

static void
copy_time(OutboxJson object, const char *name, char *out, size_t size)
{
	OutboxJson value = member(object, name);

	if (!outbox_json_copy_string(&value, out, size))
		out[0] = '\0';
}

/*
 * Every replica answers while there is no leader, and one of them also answers for a while after its start.
 * A server lists the replicas other than itself, and lists none before it has joined the stream's Raft group.
 * A leader that is cut off keeps its title for up to 20 seconds, although a silent majority may have elected another.
 */
static bool
is_from_leader(OutboxJson cluster, int64_t replica_count)
{
	OutboxJson leader = member(cluster, "leader");
	OutboxJson replicas = member(cluster, "replicas");
	char name[NAME_SIZE];
	int members = 1;
	int silent = 0;

	if (!outbox_json_enter_array(&replicas))
		return replica_count <= 1;
	if (!outbox_json_copy_string(&leader, name, sizeof(name)))
		return false;
	for (; outbox_json_element(&replicas); (void) outbox_json_skip(&replicas, MAX_DEPTH, true))
	{
		if (is_word(replicas, "name", name))
			return false;
		members++;
		silent += number(replicas, "active") >= SILENT_NS;
	}
	return silent <= members / 2;
}

static int64_t
highest(OutboxJson array)
{
	int64_t result = 0;
	int64_t value;

	(void) outbox_json_enter_array(&array);
	while (outbox_json_element(&array) && outbox_json_signed(&array, &value))
		result = value > result ? value : result;
	return result;
}

/* Returns the sequence before the holes with which the stream ends, or its last one. The server sorts the list. */
static int64_t
before_last_holes(OutboxJson holes, int64_t last_sequence)
{
	int64_t before = 0;
	int64_t previous = 0;
	int64_t hole;

	(void) outbox_json_enter_array(&holes);
	while (outbox_json_element(&holes) && outbox_json_signed(&holes, &hole) && hole > 0)
	{
		if (hole - 1 > previous)
			before = hole - 1;
		previous = hole;
	}
	return previous == last_sequence ? before : last_sequence;
}

/*
 * From 2.10.0 to 2.11.6, nats-server overwrites a deleted message at its uncompressed offset, which corrupts a compressed
 * block. Blocks stay compressed after the option was turned off, so the configuration proves nothing. Servers from 2.11
 * on have "allow_msg_ttl" and tell their version, but only the leader's: a follower may not be upgraded yet.
 */
static bool
is_unsafe_to_overwrite(OutboxJson config)
{
	OutboxJson value = member(member(config, "metadata"), "_nats.ver");
	char version[WORD_SIZE];

	if (member(config, "compression").failed || is_word(config, "storage", "memory"))
		return false;
	if (member(config, "allow_msg_ttl").failed || !outbox_json_copy_string(&value, version, sizeof(version)))
		return true;
	return strverscmp(version, "2.11.7") < 0 || (number(config, "num_replicas") > 1 && !is_word(config, "compression", "none"));
}

bool
outbox_stream_extent_read(const char *text, size_t len, OutboxStreamExtent *extent)
{
	OutboxJson answer;
	OutboxJson config;
	OutboxJson state;
	int64_t origin;

	if (!begin(&answer, text, len) || !is_object(member(answer, "state")))
		return false;
	config = member(answer, "config");
	state = member(answer, "state");
	extent->first_sequence = number(state, "first_seq");
	/* An edit can name a "first_seq" that the stream has not begun with. */
	origin = number(config, "first_seq");
	extent->base_sequence = origin > 0 && origin <= extent->first_sequence ? origin - 1 : 0;
	extent->last_sequence = number(state, "last_seq");
	extent->last_hole = highest(member(state, "deleted"));
	extent->last_kept = before_last_holes(member(state, "deleted"), extent->last_sequence);
	extent->consumers = number(state, "consumer_count");
	copy_time(answer, "created", extent->created, sizeof(extent->created));
	copy_time(state, "first_ts", extent->first_time, sizeof(extent->first_time));
	copy_time(state, "last_ts", extent->last_time, sizeof(extent->last_time));
	extent->is_mirror = is_object(member(config, "mirror"));
	extent->takes_any_subject = extent->is_mirror || !member(config, "sources").failed || is_object(member(config, "subject_transform"));
	extent->has_matches = number(answer, "total") > 0 || is_object(member(state, "subjects"));
	/* nats-server 2.9 does not write those sequences to disk. Later versions do, and have "ts" in their answer. */
	extent->forgets_unwanted = is_word(config, "retention", "interest") && count_replicas(answer) <= 1 && member(answer, "ts").failed;
	extent->unsafe_to_overwrite = is_unsafe_to_overwrite(config);
	extent->leaderless = !is_from_leader(member(answer, "cluster"), count_replicas(answer));
	return true;
}

int64_t
outbox_stream_time_ns(const char *text)
{
	int64_t us;
	int ns;

	return outbox_read_time(text, &us, &ns) && us >= 0 && us < INT64_MAX / 1000 ? us * 1000 + ns : 0;
}

uint64_t
outbox_stored_message_sequence(const char *text, size_t len)
{
	OutboxJson answer;

	return begin(&answer, text, len) ? (uint64_t) number(member(answer, "message"), "seq") : 0;
}

/* Decodes a stored message's "hdrs" or "data" into malloc'd bytes. NULL: it has none that can be read. */
static char *
decode_part(OutboxJson value, size_t len, size_t *size)
{
	char *bytes = malloc(len);
	int decoded = bytes != NULL && outbox_json_copy_string(&value, bytes, len) ? outbox_decode_base64(bytes, strlen(bytes)) : -1;

	*size = decoded < 0 ? 0 : (size_t) decoded;
	if (decoded >= 0)
		return bytes;
	free(bytes);
	return NULL;
}

bool
outbox_stored_message_lacks(const char *text, size_t len, const char *id)
{
	OutboxJson answer;
	OutboxJson value;
	char *headers;
	size_t size;
	bool lacks;

	if (!begin(&answer, text, len) || number(member(answer, "message"), "seq") == 0)
		return false;
	value = member(member(answer, "message"), "hdrs");
	if (value.failed)
		return true;
	headers = decode_part(value, len, &size);
	lacks = headers != NULL && memmem(headers, size, id, strlen(id)) == NULL;
	free(headers);
	return lacks;
}

void
outbox_stored_message_types(const char *text, size_t len, char *types, size_t types_size)
{
	OutboxJson answer;
	char *headers;
	char *body;
	size_t size;
	size_t body_size;

	types[0] = '\0';
	if (!begin(&answer, text, len))
		return;
	headers = decode_part(member(member(answer, "message"), "hdrs"), len, &size);
	body = decode_part(member(member(answer, "message"), "data"), len, &body_size);
	if (headers != NULL)
		outbox_sighting_types(headers, size, body == NULL ? "" : body, body_size, types, types_size);
	free(headers);
	free(body);
}

bool
outbox_consumer_info_read(const char *text, size_t len, OutboxConsumerFacts *facts)
{
	OutboxJson answer;

	if (!begin(&answer, text, len) || !is_object(member(answer, "config")))
		return false;
	facts->max_batch = number(member(answer, "config"), "max_batch");
	copy_time(answer, "created", facts->created, sizeof(facts->created));
	return true;
}

bool
outbox_consumer_has_filter(const char *text, size_t len, const char *filter)
{
	OutboxJson answer;
	OutboxJson one;
	OutboxJson several;
	char pattern[PATTERN_SIZE] = "";

	if (!begin(&answer, text, len) || !is_object(member(answer, "config")))
		return false;
	one = member(member(answer, "config"), "filter_subject");
	several = member(member(answer, "config"), "filter_subjects");
	if (outbox_json_enter_array(&several) && outbox_json_element(&several))
	{
		if (!outbox_json_copy_string(&several, pattern, sizeof(pattern)) || outbox_json_element(&several))
			return false;
	}
	else if (!one.failed && !outbox_json_copy_string(&one, pattern, sizeof(pattern)))
		return false;
	return strcmp(pattern[0] == '\0' ? ">" : pattern, filter[0] == '\0' ? ">" : filter) == 0;
}

bool
outbox_stream_info_widen(const char *text, size_t len, const char *subjects, OutboxBuffer *request)
{
	OutboxJson	config;
	OutboxJson	old;

	outbox_json_begin(&config, text, len);
	config = member(config, "config");
	old = member(config, "subjects");
	if (old.failed || !is_word(config, "description", OUTBOX_REPLAY_DESCRIPTION))
		return false;
	outbox_buffer_put(request, config.at, (size_t) (old.at - config.at));
	outbox_buffer_put_text(request, "[");
	outbox_buffer_put_json(request, subjects, strlen(subjects));
	outbox_buffer_put_text(request, "]");
	if (!outbox_json_skip(&old, MAX_DEPTH, true) || !outbox_json_skip(&config, MAX_DEPTH, true))
		return false;
	outbox_buffer_put(request, old.at, (size_t) (config.at - old.at));
	outbox_buffer_put(request, "", 1);
	return !request->no_memory;
}

/*
 * An account has one set of limits, or a tier for each number of replicas. The
 * servers that report reservations (2.10 and newer) grant a tier's limit to each
 * replica; older ones grant it to all replicas together.
 */
bool
outbox_account_info_read(const char *text, size_t len, OutboxStreamFacts *facts)
{
	OutboxJson account;
	OutboxJson tier;
	char tier_name[WORD_SIZE];
	int64_t factor = 1;

	if (!begin(&account, text, len) || is_object(member(account, "error")) || !is_object(member(account, "limits")))
		return false;
	facts->api_level = number(member(account, "api"), "level");
	snprintf(tier_name, sizeof(tier_name), "R%lld", (long long) facts->replicas);
	tier = member(member(account, "tiers"), tier_name);
	if (is_object(tier))
	{
		account = tier;
		if (!member(tier, "reserved_storage").failed)
			factor = facts->replicas;
	}
	facts->account_bytes = number(account, facts->in_memory ? "memory" : "storage");
	if (__builtin_mul_overflow(number(member(account, "limits"), facts->in_memory ? "max_memory" : "max_storage"), factor, &facts->account_max_bytes))
		facts->account_max_bytes = 0;
	return true;
}

int64_t
outbox_consumer_names_read(const char *text, size_t len, OutboxBuffer *names, int64_t *total)
{
	OutboxJson answer;
	OutboxJson array;
	char name[NAME_SIZE];
	int64_t count = 0;

	if (!begin(&answer, text, len) || is_object(member(answer, "error")))
		return -1;
	*total = number(answer, "total");
	array = member(answer, "consumers");
	if (outbox_json_null(&array))
		return 0;
	(void) outbox_json_enter_array(&array);
	while (outbox_json_element(&array) && outbox_json_copy_string(&array, name, sizeof(name)))
	{
		outbox_buffer_put(names, name, strlen(name) + 1);
		count++;
	}
	return array.failed ? -1 : count;
}

/* Appends a filter and a space. Returns false if the reader is not at a string that fits. */
static bool
put_filter(OutboxJson *value, OutboxBuffer *filters)
{
	char pattern[PATTERN_SIZE];

	if (!outbox_json_copy_string(value, pattern, sizeof(pattern)))
		return false;
	outbox_buffer_put_text(filters, pattern);
	outbox_buffer_put_text(filters, " ");
	return true;
}

static bool
read_filters(OutboxJson config, OutboxBuffer *filters)
{
	OutboxJson one = member(config, "filter_subject");
	OutboxJson several = member(config, "filter_subjects");
	bool is_whole = one.failed || put_filter(&one, filters);

	(void) outbox_json_enter_array(&several);
	while (is_whole && outbox_json_element(&several))
		is_whole = put_filter(&several, filters);
	return is_whole;
}

/* Returns 0 if the server gives no time. */
static int64_t
last_active(OutboxJson sequences)
{
	OutboxJson value = member(sequences, "last_active");
	char text[NAME_SIZE];
	int64_t unix_us;

	return outbox_json_copy_string(&value, text, sizeof(text)) && outbox_read_time(text, &unix_us, NULL) ? unix_us : 0;
}

bool
outbox_consumer_backlog_read(const char *text, size_t len, OutboxConsumerBacklog *backlog, OutboxBuffer *filters)
{
	OutboxJson answer;
	int64_t delivered_us;
	int64_t acknowledged_us;

	if (!begin(&answer, text, len) || is_object(member(answer, "error")) || !is_object(member(answer, "config")))
		return false;
	delivered_us = last_active(member(answer, "delivered"));
	acknowledged_us = last_active(member(answer, "ack_floor"));
	*backlog = (OutboxConsumerBacklog) {
		.is_durable = !member(member(answer, "config"), "durable_name").failed,
		.has_leader = !member(member(answer, "cluster"), "leader").failed,
		.undelivered = number(answer, "num_pending"),
		.unacknowledged = number(answer, "num_ack_pending"),
		.redelivered = number(answer, "num_redelivered"),
		.ack_floor = number(member(answer, "ack_floor"), "stream_seq"),
		.active_us = delivered_us > acknowledged_us ? delivered_us : acknowledged_us,
	};
	return read_filters(member(answer, "config"), filters);
}
