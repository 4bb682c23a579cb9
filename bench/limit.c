/*
 * limit.c
 *	  How fast can this machine publish to JetStream at all?
 *
 * The reference that the relay is measured against: libnats' own asynchronous
 * publish with a bounded window and an AckHandler, or one synchronous publish
 * at a time. Messages look like the relay's: a message id each, CloudEvents
 * headers if wanted, 10,000 aggregates. With --routes or --partitions they have
 * the subjects of that many streams, which must exist.
 * Only positive acks count, from the first publish until the last ack.
 *
 * Two more bound what any relay can reach. --unacked: messages made beforehand,
 * no window, an ack for the last one only; the server does nothing but store.
 * With --rate, these and asynchronous messages go in bursts, at least a millisecond apart.
 * --sync with --rate: the time from the call to the stream's own time stamp.
 *
 * The main thread publishes, the library's threads call on_ack(); what both
 * touch is in "progress", under its mutex. sent_at[] needs no lock: a slot is
 * written before its message is handed to the library. One line of key=value
 * on stdout; exit 1 if anything was not acked.
 */
#define _GNU_SOURCE
#include <getopt.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include <nats/nats.h>

#define PROGRAM "limit"
#include "bench.h"

#define AGGREGATES 10000
#define ID_SIZE 37
#define GIVE_UP_SECONDS 30

static struct
{
	const char *url;
	const char *stream;
	long		count;
	long		size;
	long		window;
	long		sync;
	long		rate;
	bool		unacked;
	bool		full_headers;
	bool		send_asap;
	long		routes;
	long		partitions;
	char		source[80];
}			options = {"nats://127.0.0.1:4222", "LIMIT", 200000, 256, 1024, 0, 0, false, false, false, 0, 0, "/outbox/postgres"};

static struct
{
	pthread_mutex_t mutex;
	pthread_cond_t changed;
	long		in_flight;
	long		acked;
	long		failed;
	long		wake_at;		/* wake the main thread when so few are in flight; -1: never */
	int64_t		last_ack_us;
	char		first_error[256];
}			progress = {.mutex = PTHREAD_MUTEX_INITIALIZER, .wake_at = -1};

static int64_t *sent_at;
static int64_t *latency;		/* by order of acks, progress.acked of them */
static char *payload;
static unsigned run_id;			/* in every message id: a second run repeats none */

static void *
allocate(size_t count, size_t size)
{
	void	   *memory = calloc(count, size);

	if (memory == NULL)
	{
		fputs("limit: out of memory\n", stderr);
		exit(1);
	}
	return memory;
}

/* The message's number is the tail of its id, so an ack finds its slot without a table. */
static void
write_id(long number, char *id)
{
	snprintf(id, ID_SIZE, "%08x-0000-7000-8000-%012lx", run_id, (unsigned long) number & 0xffffffffffff);
}

static long
read_id(natsMsg *msg)
{
	const char *id = NULL;

	check(natsMsgHeader_Get(msg, "Nats-Msg-Id", &id), "read back a message id");
	return strtol(id + 24, NULL, 16);
}

static void
add_headers(natsMsg *msg, long number, const char *id, const char *type, const char *aggregate)
{
	char		sequence[24];
	char		key[64];

	check(natsMsgHeader_Set(msg, "Nats-Msg-Id", id), "set a header");
	if (!options.full_headers)
		return;
	snprintf(sequence, sizeof(sequence), "%019ld", number);
	snprintf(key, sizeof(key), "%s/%s", type, aggregate);
	check(natsMsgHeader_Set(msg, "ce-specversion", "1.0"), "set a header");
	check(natsMsgHeader_Set(msg, "ce-id", id), "set a header");
	check(natsMsgHeader_Set(msg, "ce-source", options.source), "set a header");
	check(natsMsgHeader_Set(msg, "ce-type", "placed"), "set a header");
	check(natsMsgHeader_Set(msg, "ce-subject", aggregate), "set a header");
	check(natsMsgHeader_Set(msg, "ce-time", "2024-10-27T00:30:00.123400Z"), "set a header");
	check(natsMsgHeader_Set(msg, "ce-sequence", sequence), "set a header");
	check(natsMsgHeader_Set(msg, "ce-partitionkey", key), "set a header");
	check(natsMsgHeader_Set(msg, "ce-aggregatetype", type), "set a header");
	check(natsMsgHeader_Set(msg, "ce-datacontenttype", "application/json"), "set a header");
}

/* As outbox.partition_of(): FNV-1a. */
static long
partition_of(const char *aggregate)
{
	uint32_t	hash = 2166136261u;

	for (const char *c = aggregate; *c != '\0'; c++)
		hash = (hash ^ (unsigned char) *c) * 16777619u;
	return (long) (hash % (uint32_t) options.partitions);
}

static natsMsg *
make_message(long number)
{
	char		subject[96];
	char		type[32] = "order";
	char		aggregate[24];
	char		id[ID_SIZE];
	natsMsg    *msg = NULL;

	snprintf(aggregate, sizeof(aggregate), "%ld", number % AGGREGATES);
	if (options.routes > 0)
	{
		snprintf(type, sizeof(type), "order%ld", number % AGGREGATES % options.routes);
		snprintf(subject, sizeof(subject), "%s.%s.placed", type, type);
	}
	else if (options.partitions > 0)
		snprintf(subject, sizeof(subject), "orders.%ld.order.placed", partition_of(aggregate));
	else
		snprintf(subject, sizeof(subject), "outbox.order.%s.placed", aggregate);
	write_id(number, id);
	check(natsMsg_Create(&msg, subject, NULL, payload, (int) options.size), "make a message");
	add_headers(msg, number, id, type, aggregate);
	return msg;
}

/* On a thread of the library. The message is ours here. */
static void
on_ack(jsCtx *js, natsMsg *msg, jsPubAck *ack, jsPubAckErr *error, void *closure)
{
	int64_t		now = now_us();
	long		number = read_id(msg);

	(void) js;
	(void) closure;
	pthread_mutex_lock(&progress.mutex);
	progress.in_flight--;
	if (ack != NULL && !ack->Duplicate)
	{
		latency[progress.acked++] = now - sent_at[number];
		progress.last_ack_us = now;
	}
	else if (progress.failed++ == 0)
		snprintf(progress.first_error, sizeof(progress.first_error), "%s",
				 ack != NULL ? "duplicate message id" :
				 error->ErrText != NULL ? error->ErrText : natsStatus_GetText(error->Err));
	if (progress.in_flight <= progress.wake_at)
		pthread_cond_signal(&progress.changed);
	pthread_mutex_unlock(&progress.mutex);
	natsMsg_Destroy(msg);
}

/*
 * With limit or more messages in flight, waits until there are only target:
 * some lower, so that not every ack costs a wake-up. False: no progress for
 * GIVE_UP_SECONDS.
 */
static bool
wait_in_flight(long limit, long target)
{
	bool		ok = true;

	pthread_mutex_lock(&progress.mutex);
	if (progress.in_flight >= limit)
		progress.wake_at = target;
	while (progress.in_flight > progress.wake_at && progress.wake_at >= 0 && ok)
	{
		struct timespec until;

		clock_gettime(CLOCK_REALTIME, &until);
		until.tv_sec += GIVE_UP_SECONDS;
		ok = pthread_cond_timedwait(&progress.changed, &progress.mutex, &until) == 0;
	}
	progress.wake_at = -1;
	pthread_mutex_unlock(&progress.mutex);
	return ok;
}

static void
print_result(const char *mode, long asked, int64_t elapsed_us)
{
	long		n = progress.acked;

	qsort(latency, (size_t) n, sizeof(latency[0]), compare_int64);
	printf("mode=%s events=%ld acked=%ld failed=%ld size=%ld headers=%s window=%ld send_asap=%d seconds=%.3f "
		   "events_per_s=%.0f ack_p50_us=%" PRId64 " ack_p99_us=%" PRId64 " ack_max_us=%" PRId64 " libnats=%s\n",
		   mode, asked, n, progress.failed, options.size, options.full_headers ? "full" : "none",
		   options.sync > 0 ? 1 : options.window, options.send_asap || options.sync > 0, (double) elapsed_us / 1e6,
		   elapsed_us > 0 ? (double) n * 1e6 / (double) elapsed_us : 0,
		   n > 0 ? latency[(n - 1) / 2] : 0, n > 0 ? latency[(n - 1) * 99 / 100] : 0, n > 0 ? latency[n - 1] : 0,
		   nats_GetVersion());
}

static void
keep_rate(int64_t start, long sent)
{
	while (options.rate > 0 && (now_us() - start) * options.rate < sent * 1000000)
		nanosleep(&(struct timespec) {.tv_nsec = options.rate < 1000 ? 999999999 / options.rate : 1000000}, NULL);
}

static void
run_async(jsCtx *js)
{
	int64_t		start = now_us();

	for (long number = 0; number < options.count; number++)
	{
		natsMsg    *msg = make_message(number);

		keep_rate(start, number);
		if (!wait_in_flight(options.window, options.window * 3 / 4))
			break;
		pthread_mutex_lock(&progress.mutex);
		progress.in_flight++;
		pthread_mutex_unlock(&progress.mutex);
		sent_at[number] = now_us();
		check(js_PublishMsgAsync(js, &msg, NULL), "publish");
	}
	if (!wait_in_flight(1, 0))
		fprintf(stderr, "limit: no ack for %d s, %ld missing\n", GIVE_UP_SECONDS, progress.in_flight);
	print_result("async", options.count, progress.last_ack_us > start ? progress.last_ack_us - start : 0);
}

static void
run_sync(jsCtx *js)
{
	int64_t		start = now_us();

	for (long number = 0; number < options.sync; number++)
	{
		natsMsg    *msg = make_message(number);
		jsPubAck   *ack = NULL;
		int64_t		sent = now_us();

		check(js_PublishMsg(&ack, js, msg, NULL, NULL), "publish");
		latency[progress.acked++] = now_us() - sent;
		jsPubAck_Destroy(ack);
		natsMsg_Destroy(msg);
	}
	print_result("sync", options.sync, now_us() - start);
}

/* Into an empty stream, whose last sequence number tells that it has them all. */
static void
run_unacked(natsConnection *connection, jsCtx *js)
{
	natsMsg   **messages = allocate((size_t) options.count, sizeof(natsMsg *));
	jsPubAck   *ack = NULL;
	int64_t		start;

	for (long number = 0; number < options.count; number++)
		messages[number] = make_message(number);
	start = now_us();
	for (long number = 0; number < options.count - 1; number++)
	{
		keep_rate(start, number);
		check(natsConnection_PublishMsg(connection, messages[number]), "publish");
	}
	check(js_PublishMsg(&ack, js, messages[options.count - 1], NULL, NULL), "publish");
	free(messages);
	if (ack->Sequence != (uint64_t) options.count)
		fail("store all messages", "the stream has another number of them");
	progress.acked = options.count;
	print_result("unacked", options.count, now_us() - start);
}

/* Into an empty stream, on this machine: the two have one clock. */
static void
run_paced(jsCtx *js)
{
	struct timespec pause = {.tv_nsec = 1000000000 / options.rate};

	for (long number = 0; number < options.sync; number++)
	{
		natsMsg    *msg = make_message(number);
		struct timespec now;

		nanosleep(&pause, NULL);
		clock_gettime(CLOCK_REALTIME, &now);
		sent_at[number] = (int64_t) now.tv_sec * 1000000 + now.tv_nsec / 1000;
		check(js_PublishMsg(NULL, js, msg, NULL, NULL), "publish");
		natsMsg_Destroy(msg);
	}
	for (long number = 0; number < options.sync; number++)
	{
		natsMsg    *msg = NULL;

		check(js_GetMsg(&msg, js, options.stream, (uint64_t) number + 1, NULL, NULL), "read a message back");
		latency[number] = natsMsg_GetTime(msg) / 1000 - sent_at[number];
		natsMsg_Destroy(msg);
	}
	qsort(latency, (size_t) options.sync, sizeof(latency[0]), compare_int64);
	printf("mode=paced events=%ld stored_p50_us=%" PRId64 "\n", options.sync, latency[(options.sync - 1) / 2]);
}

static natsConnection *
open_connection(void)
{
	natsOptions *opts = NULL;
	natsConnection *connection = NULL;

	check(natsOptions_Create(&opts), "make options");
	check(natsOptions_SetURL(opts, options.url), "use the URL");
	check(natsOptions_SetAllowReconnect(opts, false), "make options");
	/* one at a time, the flusher's 1 ms would be all there is to measure */
	check(natsOptions_SetSendAsap(opts, options.send_asap || options.sync > 0), "make options");
	check(natsConnection_Connect(&connection, opts), "connect");
	natsOptions_Destroy(opts);
	return connection;
}

static jsCtx *
open_jetstream(natsConnection *connection)
{
	jsCtx	   *js = NULL;
	jsOptions	js_options;

	jsOptions_Init(&js_options);
	/* never reached, so that js_PublishMsgAsync() never stalls */
	js_options.PublishAsync.MaxPending = options.window + 1;
	js_options.PublishAsync.AckHandler = on_ack;
	check(natsConnection_JetStream(&js, connection, &js_options), "use JetStream");
	return js;
}

static void
make_stream(jsCtx *js)
{
	const char *subjects[] = {"outbox.>"};
	jsStreamInfo *info = NULL;
	jsStreamConfig config;
	natsStatus	status = js_GetStreamInfo(&info, js, options.stream, NULL, NULL);

	jsStreamInfo_Destroy(info);
	if (status != NATS_NOT_FOUND)
	{
		check(status, "look for the stream");
		return;
	}
	jsStreamConfig_Init(&config);
	config.Name = options.stream;
	config.Subjects = subjects;
	config.SubjectsLen = 1;
	check(js_AddStream(NULL, js, &config, NULL, NULL), "create the stream");
}

static void
usage(void)
{
	fputs("usage: limit [-s URL] [--stream S] [--count N] [--size BYTES] [--window N] [--headers none|full]\n"
		  "             [--send-asap] [--unacked | --sync N] [--rate N] [--routes N | --partitions N] [--database NAME]\n", stderr);
	exit(2);
}

static void
parse_options(int argc, char **argv)
{
	static const struct option table[] = {
		{"server", required_argument, NULL, 's'}, {"stream", required_argument, NULL, 'S'},
		{"count", required_argument, NULL, 'c'}, {"size", required_argument, NULL, 'z'},
		{"window", required_argument, NULL, 'w'}, {"headers", required_argument, NULL, 'h'},
		{"sync", required_argument, NULL, 'y'}, {"send-asap", no_argument, NULL, 'a'},
		{"rate", required_argument, NULL, 'r'}, {"unacked", no_argument, NULL, 'u'},
		{"routes", required_argument, NULL, 'R'}, {"partitions", required_argument, NULL, 'P'},
		{"database", required_argument, NULL, 'd'}, {NULL, 0, NULL, 0},
	};

	for (int c; (c = getopt_long(argc, argv, "s:", table, NULL)) != -1;)
	{
		switch (c)
		{
			case 's': options.url = optarg; break;
			case 'S': options.stream = optarg; break;
			case 'c': options.count = parse_number(optarg, 1); break;
			case 'z': options.size = parse_number(optarg, 0); break;
			case 'w': options.window = parse_number(optarg, 1); break;
			case 'y': options.sync = parse_number(optarg, 1); break;
			case 'r': options.rate = parse_number(optarg, 2); break;
			case 'R': options.routes = parse_number(optarg, 1); break;
			case 'P': options.partitions = parse_number(optarg, 1); break;
			case 'd': snprintf(options.source, sizeof(options.source), "/outbox/%s", optarg); break;
			case 'u': options.unacked = true; break;
			case 'a': options.send_asap = true; break;
			case 'h':
				if (strcmp(optarg, "full") != 0 && strcmp(optarg, "none") != 0)
					usage();
				options.full_headers = strcmp(optarg, "full") == 0;
				break;
			default: usage();
		}
	}
	if (optind != argc)
		usage();
}

int
main(int argc, char **argv)
{
	natsConnection *connection;
	jsCtx	   *js;
	size_t		messages;

	parse_options(argc, argv);
	messages = (size_t) (options.sync > 0 ? options.sync : options.count);
	sent_at = allocate(messages, sizeof(sent_at[0]));
	latency = allocate(messages, sizeof(latency[0]));
	payload = allocate((size_t) options.size + 1, 1);
	memset(payload, 'x', (size_t) options.size);
	run_id = (unsigned) time(NULL) ^ (unsigned) now_us() << 12;
	pthread_cond_init(&progress.changed, NULL);

	connection = open_connection();
	js = open_jetstream(connection);
	make_stream(js);
	if (options.sync > 0 && options.rate > 0)
		run_paced(js);
	else if (options.sync > 0)
		run_sync(js);
	else if (options.unacked)
		run_unacked(connection, js);
	else
		run_async(js);
	if (progress.failed > 0)
		fprintf(stderr, "limit: %ld not acked, first: %s\n", progress.failed, progress.first_error);
	jsCtx_Destroy(js);
	natsConnection_Destroy(connection);
	return progress.failed > 0 || progress.in_flight > 0 ? 1 : 0;
}
