/*
 * consumer.c
 *	  The process that serves one subscription: it receives messages, lets the
 *	  handler have them, and acknowledges after the commit.
 *
 * It is a session of the role that the handler runs as, so that whatever the
 * handler leaves behind (settings, temporary tables, deferred triggers) has that
 * role's rights and no more. Only its own few statements run as the superuser.
 *
 * The loop: take what has arrived, handle what can be handled, sleep until the
 * latch, the broker's descriptor or a timer. No transaction is open while it
 * waits for the network. When the connection has ended, everything received is
 * forgotten and comes again behind the position, which is a row of a table and
 * changes in the same transactions as everything else. Exit code 0: it is not
 * wanted; 1: it failed. The launcher starts it again as needed.
 */
#include "consume/consumer_source.h"

#include <signal.h>

#include "access/xlog.h"
#include "common/pg_prng.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "postmaster/bgworker.h"
#include "postmaster/interrupt.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "tcop/tcopprot.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/timestamp.h"

#include "broker/complaint.h"
#include "broker/signals.h"
#include "consume/consumer_event.h"
#include "consume/subscriptions.h"
#include "log/database.h"
#include "log/log.h"
#include "log/standing.h"
#include "runtime/clock.h"
#include "runtime/compat.h"
#include "runtime/invalid_settings.h"
#include "runtime/extension.h"
#include "runtime/lock_waits.h"
#include "runtime/nats_client.h"
#include "runtime/settings.h"
#include "runtime/test_points.h"
#include "runtime/worker.h"

/* The net under lost wake-ups. FROZEN_US in subscriptions.c must be well above it. */
#define IDLE_MS 5000

/* The worker of a spare sidecar looks this often whether that has got the lease. */
#define SPARE_US INT64CONST(250000)

/* Received and not done, as a multiple of the messages in a transaction. */
#define WINDOW_BATCHES 3
#define MIN_WINDOW 64

/* The rate is taken over at least this time. With IDLE_MS it must stay well below FROZEN_US. */
#define RATE_US INT64CONST(2000000)

static Consumer consumer = {.reviewed = -1};
static OutboxComplaint complaint;
static volatile sig_atomic_t terminated = false;
static int64 connect_at = 0;	/* when the next connection is due */
static int	failed_connections = 0;
static bool was_invalid = false; /* a setting, when it was last checked */

/*
 * What NATS did not permit a running connection. The next one starts as if all were well,
 * so this is shown until the server has confirmed an acknowledgement.
 */
static char denial[BROKER_TEXT_SIZE];

/* ------------------------------------------------------- the broker's side */

static void
close_connection(int grace_ms)
{
	sigset_t	saved;

	if (consumer.connection == NULL)
		return;
	outbox_signals_block(&saved);
	(void) broker_consume_stop(consumer.connection, grace_ms);
	consumer.connection = NULL;
	outbox_signals_restore(&saved);
}

/* on_proc_exit */
static void
close_for_good(int code, Datum arg)
{
	close_connection(outbox_nats_begin_exit(code));
}

static void
connect_to_broker(const BrokerConsumeConfig *config)
{
	sigset_t	saved;
	BrokerConfig connection = outbox_nats_config("outbox consumer");

	connection.stream = consumer.stream;
	outbox_signals_block(&saved);
	consumer.connection = broker_consume_start(&connection, config);
	outbox_signals_restore(&saved);
	outbox_nats_require_started(consumer.connection != NULL);
}

/* ------------------------------------------------------------------ status */

static void
set_state(OutboxConsumerState state, const char *server)
{
	OutboxSubscription *self = consumer.self;

	LWLockAcquire(&consumer.database->status_lock, LW_EXCLUSIVE);
	if (self->state != state)
		self->since = GetCurrentTimestamp();
	self->state = state;
	if (server != NULL)
		strlcpy(self->server, server, sizeof(self->server));
	LWLockRelease(&consumer.database->status_lock);
}

/*
 * Shows the backlog and the rate. The lag is kept as a point in time, so that it grows while this process hangs or is
 * gone. A message's age is taken on the NATS server's clock, which need not agree with ours.
 */
static void
show_progress(void)
{
	OutboxSubscription *self = consumer.self;
	const BrokerReceived *oldest = consumer.queue.head == NULL ? NULL : consumer.queue.head->message;
	uint64		applied = pg_atomic_read_u64(&self->applied);
	BrokerConsumeStatus status;
	int64		now;

	broker_consume_get_status(consumer.connection, &status);
	now = outbox_clock_now();
	if (status.counted && status.pending_after == status.delivery)
		pg_atomic_write_u64(&self->pending, status.pending);
	pg_atomic_write_u64(&self->held, consumer.queue.waiting);
	LWLockAcquire(&consumer.database->status_lock, LW_EXCLUSIVE);
	if (oldest != NULL)
	{
		int64		stored = now - Max(status.server_time_us - oldest->published_ns / 1000, 0);

		/* The age is never overestimated, so an earlier connection may have known it better. */
		self->waiting_since = oldest->published_ns == self->oldest_ns ? Min(self->waiting_since, stored) : stored;
		self->oldest_ns = oldest->published_ns;
	}
	else if (status.counted && pg_atomic_read_u64(&self->pending) == 0)
		self->waiting_since = self->oldest_ns = 0;
	else if (self->waiting_since == 0)
		self->waiting_since = now;
	if (now - self->rate_at >= RATE_US)
	{
		self->rate = (double) (applied - self->applied_then) * USECS_PER_SEC / (double) (now - self->rate_at);
		self->rate_at = now;
		self->applied_then = applied;
	}
	LWLockRelease(&consumer.database->status_lock);
}

/* ------------------------------------------------------------ the connection */

/* Doubled with each failure in a row, less up to a quarter by chance. */
static int64
back_off(int failures)
{
	int64		delay = Min((int64) outbox_retry_base_delay << Min(failures, 20), (int64) outbox_retry_max_delay) * 1000;

	return delay - (int64) (pg_prng_double(&pg_global_prng_state) * (double) delay / 4);
}

/* A process that has met an invalid setting ends after the correction, because only a new one is sure to have the right values. */
static bool
has_invalid_setting(char *reason)
{
	bool		invalid;

	outbox_consumer_begin(&consumer, false);
	invalid = outbox_config_forbids(OUTBOX_WORK_CONSUME, reason);
	outbox_consumer_commit();
	if (was_invalid && !invalid)
		proc_exit(0);
	was_invalid = invalid;
	return invalid;
}

/* Returns false if the connection must wait. */
static bool
load_from_source(BrokerConsumeConfig *config, int64 now)
{
	static ConsumerLoading loading = CONSUMER_LOADING_DONE;

	/* The load reports the last error, which must not be that this sidecar was a spare. */
	if (loading == CONSUMER_LOADING_SPARE)
		outbox_consumer_say(&consumer, "");
	loading = outbox_consumer_source_load(&consumer, config);
	if (loading == CONSUMER_LOADING_DONE)
		return true;
	outbox_consumer_say(&consumer, consumer.source.trouble);
	connect_at = now + (loading == CONSUMER_LOADING_SPARE ? SPARE_US : back_off(failed_connections++));
	return false;
}

static void
start_connection(int64 now)
{
	bool is_first = consumer.name == NULL;
	BrokerConsumeConfig config = {0};
	char		reason[OUTBOX_TEXT_SIZE];

	outbox_consumer_load(&consumer, &config);
	if (consumer.kind == OUTBOX_FILLS_SOURCE && !load_from_source(&config, now))
		return;
	if (!outbox_consumer_claim_load(&consumer, &config))
	{
		connect_at = now + SPARE_US;
		return;
	}
	if (is_first && consumer.kind == OUTBOX_CALLS_HANDLER)
	{
		outbox_consumer_begin(&consumer, false);
		outbox_consumer_guard_names(&consumer);
		outbox_consumer_commit();
	}
	if (has_invalid_setting(reason))
	{
		outbox_consumer_say(&consumer, reason);
		connect_at = now + IDLE_MS * INT64CONST(1000);
		return;
	}
	config.needs_end = consumer.stage == CONSUMER_STAGE_HISTORY;
	config.window = Max(MIN_WINDOW, WINDOW_BATCHES * consumer.batch_size);
	/* This comes last: whatever time passes before the client is started moves the beginning past messages that are wanted. */
	if (config.start_new)
		config.start_age_us = GetCurrentTimestamp() - Max(consumer.from_time, 0);
	consumer.running = false;
	connect_to_broker(&config);
}

/* The connection has got so far as to receive. */
static void
note_running(const BrokerConsumeStatus *status)
{
	outbox_consumer_claim_end(&consumer);
	consumer.running = true;
	consumer.stream_created_ns = status->stream_created_ns;
	/* Of this process's own connections it is known that none of their messages has ended it. */
	consumer.suspects_up_to = pg_atomic_exchange_u32(&consumer.self->died, 0) != 0 ? status->tried_up_to : 0;
	consumer.suspects_after = status->acknowledged_up_to;
	consumer_queue_reset(&consumer.queue, status->position);
	outbox_consumer_account_begin(&consumer, status);
	failed_connections = 0;
	outbox_complaint_begin(&complaint);
	set_state(OUTBOX_CONSUMER_ACTIVE, status->server);
	outbox_consumer_say(&consumer, denial);
	if (status->stream_is_new)
		ereport(LOG,
				(errmsg("outbox consumer \"%s\" begins at the beginning of its stream", consumer.name),
				 errdetail("The stream was recreated. Events that are in the inbox are not handled again.")));
}

static void
end_connection(const char *reason, int64 now)
{
	int			failures;

	if (consumer.running && strstr(reason, "Violation for Publish") != NULL)
		strlcpy(denial, reason, sizeof(denial));
	close_connection(0);
	consumer_queue_reset(&consumer.queue, 0);
	pg_atomic_write_u64(&consumer.self->held, 0);
	consumer.running = false;
	connect_at = now + back_off(failed_connections++);
	set_state(OUTBOX_CONSUMER_CONNECTING, NULL);
	outbox_consumer_say(&consumer, reason);
	outbox_complaint_failed(&complaint);
	if (outbox_complaint_is_due(&complaint, reason, now, &failures))
		ereport(LOG,
				(errmsg("outbox consumer \"%s\" is not connected: %s", consumer.name, reason),
				 errhint("Check outbox.nats_url, that the stream exists, and that no copy of this server uses the consumer. "
						 "See docs/failures.md, \"Consumer not connected\".")));
}

/* Messages that have arrived get into the queue; what is known already is only acknowledged. */
static void
take_arrived(const BrokerConsumeStatus *status)
{
	BrokerReceived *received;
	BrokerConsumeStatus after;

	while ((received = broker_consume_take(consumer.connection)) != NULL)
	{
		ConsumerAwaited awaited = outbox_consumer_account_note(&consumer, status, received->sequence);
		QueuedMessage *message;

		pg_atomic_write_u64(&consumer.self->pending, received->pending);
		if (consumer_queue_knows(&consumer.queue, received->sequence))
		{
			broker_consume_finish(consumer.connection, received);
			continue;
		}
		message = consumer_queue_add(&consumer.queue, received->sequence, consumer.ordered ? outbox_consumer_order_key(received) : 0, received);
		if (message == NULL)
			outbox_out_of_memory();
		message->alone = outbox_consumer_suspects(&consumer, received->sequence);
		if (awaited.attempts > 0)
			outbox_consumer_restore_failure(&consumer, message, awaited);
	}
	/* The delivery number must cover all that was taken, and what is drained must be older than the taking. */
	broker_consume_get_status(consumer.connection, &after);
	if (after.drained_up_to != status->drained_up_to)
		SetLatch(MyLatch);
	after.drained_up_to = status->drained_up_to;
	consumer.full = after.full;
	consumer.is_at_end = status->drained_up_to >= status->stream_end;
	consumer.nats_time_us = after.server_time_us;
	consumer.has_nats_time = after.pending_after > 0;
	show_progress();
	outbox_consumer_account_settle(&consumer, &after);
}

/* Looks after the connection, and takes what it has brought. */
static void
look_after_connection(int64 now)
{
	MemoryContext context = CurrentMemoryContext;
	BrokerConsumeStatus status;

	if (consumer.connection == NULL && now >= connect_at)
		start_connection(now);
	/* A commit has left the context of the round. */
	MemoryContextSwitchTo(context);
	if (consumer.connection == NULL)
		return;
	broker_consume_get_status(consumer.connection, &status);
	if (!consumer.running && status.state == BROKER_CONSUME_RUNNING)
		note_running(&status);
	if (status.ack_confirmed && denial[0] != '\0')
	{
		denial[0] = '\0';
		outbox_consumer_say(&consumer, denial);
	}
	if (status.state == BROKER_CONSUME_ENDED)
		end_connection(status.text, now);
	else if (consumer.running)
		take_arrived(&status);
	else if (status.waits_because[0] != '\0')
		outbox_consumer_claim_wait(&consumer, &status);
}

/* -------------------------------------------------------------- the process */

/* SIGTERM, by an administrator or at shutdown: not a failure. */
static void
terminate(SIGNAL_ARGS)
{
	terminated = true;
	die(postgres_signal_arg);
}

static bool
must_leave(void)
{
	return pg_atomic_read_u32(&consumer.database->leave_calls) != consumer.leave_calls ||
		pg_atomic_read_u32(&consumer.self->must_leave) != 0;
}

/* before_shmem_exit */
static void
leave(int code, Datum arg)
{
	OutboxSubscription *self = consumer.self;

	/* The next process acknowledges all up to the position that it finds, and takes that for flushed. */
	XLogFlush(XactLastCommitEnd);
	set_state(OUTBOX_CONSUMER_STOPPED, "");
	pg_atomic_write_u64(&self->held, 0);
	if (consumer.is_trying && !must_leave() && !outbox_lock_waits_timed_out())
		pg_atomic_write_u32(&self->died, 1);
	if (terminated || code == 0 || must_leave() || outbox_lock_waits_timed_out())
		pg_atomic_write_u32(&self->asked, 1);
	pg_atomic_write_u32(&self->pid, 0);
	outbox_shmem_wake_launcher();
}

/* Takes the place, unless it is another subscription's by now. */
static bool
take_place(const OutboxConsumerOrder *order)
{
	bool		mine;

	LWLockAcquire(&consumer.database->status_lock, LW_EXCLUSIVE);
	mine = consumer.self->id == order->id && consumer.self->revision == order->revision && consumer.self->wanted &&
		pg_atomic_read_u32(&consumer.self->pid) == 0;
	if (mine)
	{
		consumer.kind = consumer.self->kind;
		pg_atomic_write_u64(&consumer.self->alive_at, outbox_clock_now());
		pg_atomic_write_u32(&consumer.self->procno, OUTBOX_MY_BACKEND_INDEX);
		pg_write_barrier();
		pg_atomic_write_u32(&consumer.self->pid, MyProcPid);
	}
	LWLockRelease(&consumer.database->status_lock);
	if (mine)
		before_shmem_exit(leave, (Datum) 0);
	return mine;
}

/* If the database may not take messages, the scout says so, and when that changes another one looks. */
static bool
is_forbidden(void)
{
	char		reason[OUTBOX_TEXT_SIZE];

	return outbox_standing(reason) != OUTBOX_STANDING_GOOD;
}

static bool
attach(const OutboxConsumerOrder *order)
{
	bool		attached = false;

	consumer.database = outbox_database_begin_attach(&consumer.sequence);
	if (consumer.database != NULL)
	{
		consumer.self = &consumer.database->consumers->subscriptions[order->place];
		consumer.leave_calls = pg_atomic_read_u32(&consumer.database->leave_calls);
		consumer.id = order->id;
		consumer.revision = order->revision;
		attached = !outbox_give_way_is_due(MyDatabaseId) && !is_forbidden() && take_place(order);
	}
	else
	{
		OutboxDatabase *database = outbox_shmem_find(order->dboid);

		/* The extension is gone. Where it comes back, a scout says what is wanted. */
		if (database != NULL)
		{
			LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
			database->consumers->subscriptions[order->place].wanted = false;
			LWLockRelease(&database->status_lock);
		}
	}
	outbox_database_end_attach();
	return attached;
}

static void
sleep_until_something(int64 now, int64 next)
{
	int64		until = Min(now + IDLE_MS * INT64CONST(1000), next);
	int			events = WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH;

	pg_atomic_write_u64(&consumer.self->alive_at, now);
	if (consumer.connection == NULL)
		until = Min(until, connect_at);
	if (until <= now)
		return;
	if (consumer.connection != NULL)
		events |= WL_SOCKET_READABLE;
	(void) WaitLatchOrSocket(MyLatch, events, consumer.connection != NULL ? broker_consume_fd(consumer.connection) : PGINVALID_SOCKET,
							 (until - now + 999) / 1000, PG_WAIT_EXTENSION);
	ResetLatch(MyLatch);
}

/* What a connection is made by, in one text. */
static char *
connection_settings(void)
{
	return psprintf("%s\n%s\n%s\n%s\n%s\n%s\n%s\n%s\n%s\n%s\n%d", outbox_nats_url, outbox_login_file, outbox_credentials_file,
					outbox_nkey_seed_file, outbox_tls_ca_file, outbox_tls_cert_file, outbox_tls_key_file, outbox_inbox_prefix,
					outbox_jetstream_domain, outbox_jetstream_api_prefix, outbox_tls_handshake_first);
}

static void
reload_settings(void)
{
	char	   *before = connection_settings();

	ConfigReloadPending = false;
	ProcessConfigFile(PGC_SIGHUP);
	if (consumer.connection != NULL && (strcmp(before, connection_settings()) != 0 || outbox_config_forbids(OUTBOX_WORK_CONSUME, NULL)))
		end_connection("the configuration changed", outbox_clock_now());
	/* Who can't connect tries again at once: files may be new. */
	if (consumer.connection == NULL)
		connect_at = 0;
}

/* The rest of a round for a queue. Returns when the next one is due though nothing happens. */
static int64
fill(void)
{
	int64 next = outbox_consumer_fill(&consumer);
	int64 report_at;

	if (next == 0)
		show_progress();
	if (consumer.kind != OUTBOX_FILLS_SOURCE)
		return next;
	report_at = outbox_consumer_source_report(&consumer);
	if (consumer.connection != NULL && !outbox_consumer_source_is_loaded(&consumer))
		end_connection(consumer.source.trouble, outbox_clock_now());
	return Min(next, report_at);
}

/* One round, in which retries and new messages each get a turn. Returns when the next one is due though nothing happens. */
static int64
work(void)
{
	int64		next;
	QueuedMessage *failed;
	QueuedMessage *fresh;

	look_after_connection(outbox_clock_now());
	if (was_invalid)
		return PG_INT64_MAX;
	if (consumer.kind != OUTBOX_CALLS_HANDLER)
		return fill();
	/* This also precedes a process's first message, and finds out whether aggregates are held. */
	if (outbox_clock_now() >= consumer.retry_at || consumer.reviewed != pg_atomic_read_u32(&consumer.database->consumers->parked_changes))
		outbox_consumer_retry_parked(&consumer);
	if ((failed = consumer_queue_next(&consumer.queue, outbox_clock_now(), &next)) != NULL)
		outbox_consumer_apply(&consumer, failed);
	if ((fresh = consumer_queue_next(&consumer.queue, 0, &next)) != NULL)
		outbox_consumer_apply(&consumer, fresh);
	else if (consumer.full && consumer.policy.has_room)
		outbox_consumer_make_room(&consumer);
	if (failed == NULL && fresh == NULL)
		return Min(next, consumer.retry_at);
	show_progress();
	return 0;
}

void
OutboxConsumerMain(Datum main_arg)
{
	OutboxConsumerOrder order;
	MemoryContext loop_context;

	pqsignal(SIGTERM, terminate);
	pqsignal(SIGHUP, SignalHandlerForConfigReload);
	memcpy(&order, MyBgworkerEntry->bgw_extra, sizeof(order));
	outbox_worker_connect(order.dboid, order.role);
	OUTBOX_TEST_POINT("worker-connected");
	if (!attach(&order))
		proc_exit(0);
	on_proc_exit(close_for_good, (Datum) 0);
	set_state(OUTBOX_CONSUMER_CONNECTING, "");
	consumer.follows_death = pg_atomic_read_u32(&consumer.self->died) != 0;

	loop_context = AllocSetContextCreate(TopMemoryContext, "outbox consumer", ALLOCSET_DEFAULT_SIZES);
	for (;;)
	{
		int64		next;

		MemoryContextSwitchTo(loop_context);
		MemoryContextReset(loop_context);
		outbox_worker_check(0);
		if (outbox_worker_reload_is_due())
			reload_settings();
		if (must_leave())
			proc_exit(0);
		next = work();
		sleep_until_something(outbox_clock_now(), next);
	}
}
