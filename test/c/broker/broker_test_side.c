/*
 * broker_test_side.c
 *	  An answer that comes while its connection is being closed: that for questions, or a consumer's.
 */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE /* RTLD_NEXT */
#endif

#include <dlfcn.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "receive/broker_consume.h"
#include "publish/broker_publish_internal.h"
#include "broker_test.h"
#include "harness.h"

/* Long enough for a close to free all that it frees without waiting for the reader. */
#define DELAY_US 300000

/* Later releases keep the subscription, and their reader has no such moment at which to hold an answer. */
#define LIBRARY_HAS_THE_RACE (NATS_VERSION_NUMBER < 0x030601)

typedef natsStatus (*Create)(natsMsg **, const char *, int, const char *, int, const char *, int, int);

static atomic_bool holds_answers;
static atomic_bool answer_is_held;

extern natsStatus natsMsg_create(natsMsg **message, const char *subject, int subject_len, const char *reply, int reply_len,
								 const char *data, int data_len, int headers_len);

/* The library's reader comes here between finding an answer's subscription and using it. */
natsStatus
natsMsg_create(natsMsg **message, const char *subject, int subject_len, const char *reply, int reply_len,
			   const char *data, int data_len, int headers_len)
{
	static _Atomic(void *) real;

	if (atomic_load(&real) == NULL)
		atomic_store(&real, dlsym(RTLD_NEXT, "natsMsg_create"));
	if (atomic_load(&holds_answers) && subject[0] == '_')
	{
		atomic_store(&answer_is_held, true);
		while (atomic_load(&holds_answers))
			usleep(1000);
		usleep(DELAY_US);
	}
	return ((Create) atomic_load(&real))(message, subject, subject_len, reply, reply_len, data, data_len, headers_len);
}

/* Every way to close a connection comes here, and the answer then goes on its way. */
int
shutdown(int fd, int how)
{
	atomic_store(&holds_answers, false);
	return (int) syscall(SYS_shutdown, fd, how);
}

static bool
comes_to_be_held(void)
{
	int64_t until_us = clock_us() + slack(5000000);

	while (!atomic_load(&answer_is_held) && clock_us() < until_us)
		usleep(1000);
	return atomic_exchange(&answer_is_held, false);
}

static void
close_under_an_answer(BrokerSide *side)
{
	natsMsg *answer;

	atomic_store(&holds_answers, true);
	ok(broker_side_ask(side, "INFO", "", "", 1, &answer) == NATS_TIMEOUT, "side: a question times out");
	ok(comes_to_be_held(), "side: its answer comes late");
	atomic_store(&holds_answers, false);
	broker_side_close(side);
}

static bool
comes_to_state(BrokerConsumer *consumer, BrokerConsumeState state, BrokerConsumeStatus *status)
{
	int64_t until_us = clock_us() + slack(15000000);

	for (broker_consume_get_status(consumer, status); status->state != state && clock_us() < until_us; broker_consume_get_status(consumer, status))
		usleep(10000);
	return status->state == state;
}

/* The answer to a look at the stream stays in the reader until the consumer gives the server up. */
static void
give_up_under_an_answer(const Server *server)
{
	BrokerConfig connection = base_config(server);
	BrokerConsumeConfig config = {.durable = "d", .has_position = true, .ack_wait_ms = 30000, .window = 64};
	BrokerConsumer *consumer;
	BrokerConsumeStatus status;

	(void) broker_destroy(online_broker(server), GRACE_MS);
	consumer = broker_consume_start(&connection, &config);
	ok(comes_to_state(consumer, BROKER_CONSUME_RUNNING, &status), "side: a consumer runs");
	atomic_store(&holds_answers, true);
	ok(comes_to_be_held(), "side: an answer to it comes late");
	ok(comes_to_state(consumer, BROKER_CONSUME_ENDED, &status), "side: it closes its connection under that answer");
	ok(broker_consume_stop(consumer, (int) slack(5000)), "side: all of its threads end");
	ok(strstr(status.text, "could not look up stream") != NULL, "side: it says why: %s", status.text);
}

void
test_side(void)
{
	Server server;
	BrokerConfig config;
	BrokerSettings *settings;
	_Atomic int64_t limit_us;
	BrokerSide side = {.limit_us = &limit_us};
	int answered = 0;

	server_create(&server);
	server_configure(&server, "");
	server_start(&server);
	config = base_config(&server);
	side.settings = settings = broker_settings_create(&config);
	side.server = &settings->servers[0];

	if (LIBRARY_HAS_THE_RACE)
		close_under_an_answer(&side);
	for (int i = 0; i < 20; i++)
	{
		natsMsg *answer;

		answered += broker_side_ask(&side, "INFO", "", "", (int) slack(5000), &answer) == NATS_OK;
		natsMsg_Destroy(answer);
	}
	ok(answered == 20, "side: the next questions are answered, however many");
	broker_side_close(&side);
	broker_settings_release(settings);
	if (LIBRARY_HAS_THE_RACE)
		give_up_under_an_answer(&server);
	server_remove(&server);
}
