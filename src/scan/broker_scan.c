/*
 * broker_scan.c
 *	  The thread that reads a whole stream, and decides that it has seen all of it.
 *
 * A message that isn't seen counts as lost, so silence proves nothing: a consumer
 * may be on a replica that lags. A scan succeeds if it has reached the last sequence
 * of the stream's leader, or has read as many messages as the leader counts. The
 * count alone won't do, because a server skips a damaged message but still counts it.
 */
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "scan/broker_scan_internal.h"

/* So many requests in a row may bring no message before the scan fails. */
#define MAX_TRIES 10

/* A look waits for an election, or for a late answer, so many times the timeout of one question. */
#define LOOK_TIMEOUTS 3

/* If the last messages were removed meanwhile, none says that it is the last. Then so many new consumers must be empty. */
#define EMPTY_ANSWERS 3

/* JetStream's code for a sequence without a message. It may also say so in the text of a failed deletion. */
#define SEQUENCE_NOT_FOUND 10043

/* A gentle scan's longest pause. It is far from the time after which the server removes an idle consumer. */
#define MAX_PAUSE_US 100000

static void
release(BrokerScan *scan)
{
	if (atomic_fetch_sub(&scan->holders, 1) > 1)
		return;
	for (int i = 0; i < 2; i++)
	{
		if (scan->sockets[i] >= 0)
			close(scan->sockets[i]);
	}
	if (scan->settings != NULL)
		broker_settings_release(scan->settings);
	free(scan);
}

static void
pause_for(int64_t us)
{
	struct timespec time = {.tv_nsec = (us < MAX_PAUSE_US ? us : MAX_PAUSE_US) * 1000};

	(void) nanosleep(&time, NULL);
}

/* --------------------------------------------------------------- the stream */

/* The API shows no such stream. It may still take messages in another domain or account, and is not lost then. */
static void
confirm_absence(BrokerScan *scan)
{
	const BrokerConfig *config = &scan->settings->config;
	BrokerStream stream = {0};

	if (broker_stream_look(&scan->side, false, false, &stream, scan->result.text) == BROKER_SIGHT_ABSENT && !stream.hidden)
		scan->result.end = BROKER_SCAN_NO_STREAM;
	else if (stream.hidden)
	{
		broker_text(scan->result.text, "stream \"%s\" takes events, but JetStream's API does not show it", config->stream);
		broker_add_api_advice(scan->settings, scan->result.text);
	}
	else if (scan->result.text[0] == '\0')
		broker_text(scan->result.text, "stream \"%s\" was just being created", config->stream);
}

/* Brings facts and extent up to date. If that fails, the result says why. */
static bool
look(BrokerScan *scan)
{
	const BrokerConfig *config = &scan->settings->config;
	int64_t until_us = broker_now_us() + LOOK_TIMEOUTS * INT64_C(1000) * config->connect_timeout_ms;
	BrokerScanResult *result = &scan->result;
	BrokerStream stream = {0};
	char text[BROKER_TEXT_SIZE];
	BrokerSight sight;

	while ((sight = broker_stream_ask(&scan->side, "", &stream, text)) == BROKER_SIGHT_NONE && broker_now_us() < until_us && !atomic_load(&scan->stop))
		pause_for(MAX_PAUSE_US);
	if (sight == BROKER_SIGHT_SEEN && result->facts.seen &&
		(strcmp(result->extent.created, stream.extent.created) != 0 || stream.extent.last_sequence < result->extent.last_sequence))
		broker_text(text, "could not look up stream \"%s\": it was replaced while it was read", config->stream);
	else if (sight == BROKER_SIGHT_SEEN)
	{
		result->facts = stream.facts;
		result->extent = stream.extent;
		scan->holes_fit = stream.holes_fit;
		atomic_store(&scan->total, result->facts.messages);
		return true;
	}
	memcpy(result->text, text, sizeof(text));
	result->end = scan->side.denied ? BROKER_SCAN_DENIED : BROKER_SCAN_FAILED;
	if (sight == BROKER_SIGHT_ABSENT && !result->facts.seen)
		confirm_absence(scan);
	return false;
}

/*
 * Compares with the last look, after which the stream may have got more messages than were asked for.
 * Messages from before the stream's beginning don't count, or they would make up for those that a lagging replica lacks.
 */
static bool
has_read_enough(BrokerScan *scan, int64_t up_to)
{
	int64_t later = scan->result.extent.last_sequence - (scan->sequence > up_to ? scan->sequence : up_to);
	int64_t removed = scan->result.extent.first_sequence - scan->result.first_read;
	int64_t read = atomic_load(&scan->messages);

	if (removed > 0)
		read = read > removed ? read - removed : 0;
	if (scan->sequence >= up_to || read >= scan->result.facts.messages - later)
		return true;
	broker_text(scan->result.text, "stream \"%s\" counts %lld messages, but has delivered only %lld", scan->settings->config.stream,
				(long long) (scan->result.facts.messages - later), (long long) read);
	return false;
}

/* Asks the leader for the message after the last one that was read. A user who may not ask has only the count. */
static bool
leader_has_no_next(BrokerScan *scan)
{
	uint64_t next;
	BrokerSight sight = broker_stream_ask_next(&scan->side, "", (uint64_t) scan->sequence, &next, scan->result.text);

	/* That nobody responds can also be an outage, which must not end an erasure. */
	return sight == BROKER_SIGHT_ABSENT || (sight == BROKER_SIGHT_NO_API && (scan->erasure == NULL || scan->side.denied));
}

/*
 * A lagging replica still has messages that the leader has deleted, and those can make up for the newest ones in the
 * count. So the leader is asked for its holes. The next message would say as much, but its size is unknown, and
 * its answer could exceed max_payload. The caller has just looked at the stream.
 */
static bool
leader_has_no_more(BrokerScan *scan, int64_t up_to)
{
	const char *name = scan->settings->config.stream;
	BrokerStream stream = {0};

	if (scan->result.facts.replicas <= 1 || scan->sequence >= up_to || scan->result.facts.messages == 0)
		return true;
	/* These servers can omit the holes at a stream's end from their list. */
	if (scan->result.facts.minor_version <= 10)
		return leader_has_no_next(scan);
	/* An erasure must not go by the count, as a user would who may not ask. */
	if (!scan->holes_fit && scan->erasure == NULL)
		return leader_has_no_next(scan);
	if (!scan->holes_fit)
	{
		broker_text(scan->result.text, "could not confirm the end of stream \"%s\": it has too many gaps to list; publish an event, and try again", name);
		return false;
	}
	if (broker_stream_ask(&scan->side, "{\"deleted_details\":true}", &stream, scan->result.text) != BROKER_SIGHT_SEEN)
		return false;
	broker_text(scan->result.text, "could not read to the end of stream \"%s\": " BROKER_REPLICA_LAGS, name);
	return stream.extent.last_kept <= scan->sequence;
}

/* Reads as far as the last look has shown the stream to reach, and looks again. */
static bool
read_to_end(BrokerScan *scan)
{
	int64_t up_to = scan->result.extent.last_sequence;
	int tries = 0;
	int empty = 0;

	broker_text(scan->result.text, "stream \"%s\" delivers no messages", scan->settings->config.stream);
	while (scan->sequence < up_to && scan->result.facts.messages > 0)
	{
		int64_t began_us = broker_now_us();
		int64_t before = scan->sequence;
		BrokerPull pull = broker_scan_pull(scan, up_to);

		tries = scan->sequence > before ? 0 : tries + 1;
		empty = pull == BROKER_PULL_NONE && tries > 0 ? empty + 1 : 0;
		if (pull == BROKER_PULL_FAILED || atomic_load(&scan->stop))
			return false;
		/* A look may replace the connection, so no consumer outlasts one. */
		if (pull != BROKER_PULL_SOME)
			broker_scan_drop_consumer(scan);
		if (pull == BROKER_PULL_NONE && !look(scan))
			return false;
		if (pull == BROKER_PULL_NONE && has_read_enough(scan, up_to) && (scan->caught_up || empty >= EMPTY_ANSWERS) &&
			leader_has_no_more(scan, up_to))
			return true;
		/* A single replica can't lag, so the last messages that it counts but never delivers are damaged. */
		if (empty >= EMPTY_ANSWERS && scan->result.facts.replicas <= 1)
			return true;
		if (tries == MAX_TRIES)
			return false;
		if (pull != BROKER_PULL_SOME)
			pause_for(MAX_PAUSE_US);
		else if (atomic_load(&scan->gentle))
			pause_for(broker_now_us() - began_us);
	}
	broker_scan_drop_consumer(scan);
	return look(scan) && has_read_enough(scan, up_to);
}

/*
 * The server overwrites the message in its file where that is safe. One that has gone meanwhile counts as deleted,
 * unless the stream has schedules: there it may have fallen due, and have a new sequence.
 */
static bool
delete_message(BrokerScan *scan, int64_t sequence)
{
	const BrokerConfig *config = &scan->settings->config;
	natsMsg *answer = NULL;
	AckReply refusal;
	char json[64];
	bool gone;

	snprintf(json, sizeof(json), "{\"seq\":%lld,\"no_erase\":%s}", (long long) sequence,
			 scan->result.extent.unsafe_to_overwrite ? "true" : "false");
	(void) broker_side_ask(&scan->side, "STREAM.MSG.DELETE.", config->stream, json, config->connect_timeout_ms, &answer);
	if (broker_side_read_refusal(&scan->side, answer, &refusal))
		gone = !scan->result.facts.allows_schedules && (refusal.error_code == SEQUENCE_NOT_FOUND || strstr(refusal.description, "no message found") != NULL);
	else
	{
		gone = memmem(broker_payload(answer), (size_t) natsMsg_GetDataLength(answer), "\"success\":true", strlen("\"success\":true")) != NULL;
		refusal = (AckReply) {.description = "the answer is not from JetStream"};
	}
	natsMsg_Destroy(answer);
	broker_side_describe(&scan->side, scan->result.text, "delete from", &refusal, "");
	return gone;
}

/* In a stream that was created again, the same sequences belong to other messages. */
static void
delete_messages(BrokerScan *scan, const BrokerErasure *erasure)
{
	BrokerScanResult *result = &scan->result;

	broker_text(result->text, "stream \"%s\" was replaced while it was read", scan->settings->config.stream);
	while (result->deleted < erasure->count && strcmp(result->extent.created, erasure->created) == 0 && !atomic_load(&scan->stop) &&
		   delete_message(scan, erasure->sequences[result->deleted]))
		result->deleted++;
}

static void
read_stream(BrokerScan *scan)
{
	BrokerScanResult *result = &scan->result;

	if (scan->name[0] == '\0' && scan->erasure != NULL)
		delete_messages(scan, scan->erasure);
	if (scan->name[0] == '\0' || result->facts.interest_retention || result->facts.workqueue_retention)
	{
		result->end = BROKER_SCAN_UNREAD;
		return;
	}
	/* A scheduled message that falls due meanwhile moves to the stream's end, so that part is read too. */
	if (read_to_end(scan) && (!result->facts.allows_schedules || read_to_end(scan)))
		result->end = BROKER_SCAN_READ;
}

static bool
try_server(void *argument, int index, char *error)
{
	BrokerScan *scan = argument;

	scan->side = (BrokerSide) {.settings = scan->settings, .server = &scan->settings->servers[index], .limit_us = &scan->unused_limit_us};
	if (broker_side_open(&scan->side))
		return true;
	memcpy(error, scan->side.error, BROKER_TEXT_SIZE);
	return false;
}

static void *
scan_main(void *argument)
{
	BrokerScan *scan = argument;
	BrokerPost *post = scan->post;

	if (broker_servers_try(scan->settings, 0, try_server, scan, scan->result.text) && look(scan))
	{
		if (scan->lists_consumers)
			broker_scan_list_consumers(scan);
		else
			read_stream(scan);
	}
	broker_scan_drop_consumer(scan);
	broker_side_close(&scan->side);
	atomic_store(&scan->ended, true);
	(void) shutdown(scan->sockets[1], SHUT_WR);
	release(scan);
	broker_post_release(post);
	return NULL;
}

/* ---------------------------------------------------------------- the owner */

static BrokerScan *
start(const BrokerConfig *config, const char *name, const BrokerErasure *erasure, bool lists_consumers)
{
	BrokerScan *scan = calloc(1, sizeof(BrokerScan));
	pthread_t thread;

	if (scan == NULL)
		return NULL;
	atomic_init(&scan->holders, 1);
	scan->sockets[0] = scan->sockets[1] = -1;
	snprintf(scan->name, sizeof(scan->name), "%s", name);
	scan->erasure = erasure;
	scan->lists_consumers = lists_consumers;
	scan->settings = broker_settings_create(config);
	if (scan->settings != NULL && socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, scan->sockets) == 0 &&
		fcntl(scan->sockets[0], F_SETFL, O_NONBLOCK) == 0)
		scan->post = broker_post_create();
	if (scan->post != NULL)
	{
		(void) broker_post_hold(scan->post);
		atomic_store(&scan->holders, 2);
		if (broker_thread_start(&thread, scan_main, scan))
			return scan;
		atomic_store(&scan->holders, 1);
		broker_post_release(scan->post);
		broker_post_release(scan->post);
	}
	release(scan);
	return NULL;
}

BrokerScan *
broker_scan_start(const BrokerConfig *config, const char *name, const BrokerErasure *erasure)
{
	return start(config, name, erasure, false);
}

BrokerScan *
broker_scan_consumers(const BrokerConfig *config)
{
	return start(config, "", NULL, true);
}

int
broker_scan_fd(const BrokerScan *scan)
{
	return scan->sockets[0];
}

const BrokerScanResult *
broker_scan_result(const BrokerScan *scan)
{
	static const BrokerScanResult unfinished = {.text = "the reading of the stream has not ended"};

	return atomic_load(&scan->ended) ? &scan->result : &unfinished;
}

void
broker_scan_pace(BrokerScan *scan, bool gentle, int64_t *done, int64_t *total)
{
	atomic_store(&scan->gentle, gentle);
	*done = atomic_load(&scan->messages);
	*total = atomic_load(&scan->total);
}

void
broker_scan_destroy(BrokerScan *scan, int grace_ms)
{
	BrokerPost *post = scan->post;

	atomic_store(&scan->stop, true);
	(void) shutdown(scan->sockets[0], SHUT_RD);
	release(scan);
	(void) broker_post_wait(post, grace_ms);
	broker_post_release(post);
}
