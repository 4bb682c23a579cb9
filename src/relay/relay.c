/*
 * relay.c
 *	  The process that publishes events of one database, alone or beside others.
 *
 * The loop: take outcomes, read what is new, send what is ready, record what
 * was acknowledged, sleep until the latch, the broker's descriptor or a timer.
 * While its share of the aggregates is to change it only takes outcomes and
 * records them, until nothing is in flight (membership.c). No transaction is
 * open while it waits for the network. It ends by exit code 0 when it is not
 * wanted (extension gone, asked to leave or for its worker) or stood still for
 * too long, by 1 otherwise; the launcher starts it again as needed.
 */
#include "postgres.h"

#include <poll.h>

#include "commands/dbcommands.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "postmaster/interrupt.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "tcop/tcopprot.h"
#include "utils/guc.h"
#include "utils/memutils.h"

#include "log/database.h"
#include "log/standing.h"
#include "relay/audit.h"
#include "relay/backlog.h"
#include "relay/destination.h"
#include "relay/exit_error.h"
#include "relay/loss.h"
#include "relay/membership.h"
#include "relay/outcome.h"
#include "relay/pace.h"
#include "relay/publisher.h"
#include "relay/relay.h"
#include "relay/report.h"
#include "relay/store.h"
#include "relay/turn.h"
#include "runtime/aggregate_lock.h"
#include "runtime/clock.h"
#include "runtime/invalid_settings.h"
#include "runtime/extension.h"
#include "runtime/feed.h"
#include "runtime/lock_waits.h"
#include "runtime/relays.h"
#include "runtime/replayers.h"
#include "runtime/settings.h"
#include "runtime/test_points.h"
#include "runtime/worker.h"

/* The net under lost wake-ups, and the pace of everything that isn't urgent. */
#define IDLE_MS 5000
#define FINISH_US INT64CONST(1000000)
#define WATERMARK_US INT64CONST(2000000)

/* A relay that cannot take or send events lets commits wake it at most once in this time. */
#define LOOK_DISTANCE_US 1000

static OutboxRelay relay;
static int64 last_look_at;
static int64 busy_at;			/* when there was something to do last */
static volatile sig_atomic_t terminated = false;
static int	report_index;

static void
report(OutboxReport what)
{
	pg_atomic_write_u32(&outbox_shared->reports[report_index], what);
}

/* All relays of the database shall go, or this one is one too many. */
static bool
must_leave(void)
{
	return pg_atomic_read_u32(&relay.database->leave_calls) != relay.leave_calls ||
		pg_atomic_read_u32(&relay.self->must_leave) != 0;
}

/* before_shmem_exit */
static void
leave(int code, Datum arg)
{
	OutboxPlace *self = relay.self;

	LWLockAcquire(&relay.database->status_lock, LW_EXCLUSIVE);
	if (!relay.gave_back)
		self->status.state = OUTBOX_RELAY_STOPPED;
	self->status.since = GetCurrentTimestamp();
	LWLockRelease(&relay.database->status_lock);
	if (!relay.gave_back || relay.member.place > 0)
		outbox_stream_status_release(relay.database, relay.member.place);
	pg_atomic_write_u64(&self->in_flight, 0);
	report(terminated || relay.asked || must_leave() ? OUTBOX_REPORT_ASKED : OUTBOX_REPORT_NONE);
	outbox_ownership_leave(&relay.member);
	pg_atomic_write_u64(&self->late_since, 0);
	pg_atomic_write_u64(&self->due_from, 0);
	pg_atomic_write_u32(&self->crowded, 0);
	/* What it knew is known to those who take over. */
	if (outbox_shmem_has_relays(relay.database))
	{
		pg_atomic_write_u64(&self->known_pending, 0);
		pg_atomic_write_u64(&self->scheduled, 0);
		pg_atomic_write_u64(&self->oldest_pending, 0);
	}
	outbox_shmem_wake_launcher();
}

/* SIGTERM, by an administrator or at shutdown: not a failure. */
static void
terminate(SIGNAL_ARGS)
{
	terminated = true;
	if (relay.is_bridged)
		SetLatch(MyLatch);
	else
		die(postgres_signal_arg);
}

/* Becomes a member, while the extension can't be dropped. False: the place is taken, or the time is wrong. */
static bool
join(OutboxDatabase *database, int place)
{
	relay.database = database;
	relay.database_name = MemoryContextStrdup(TopMemoryContext, get_database_name(MyDatabaseId));
	relay.self = &database->relays->places[place];
	relay.leave_calls = pg_atomic_read_u32(&database->leave_calls);
	/* Called after that look, or before this one. */
	if (outbox_give_way_is_due(MyDatabaseId) || pg_atomic_read_u32(&outbox_shared->settings_changes) != relay.settings_changes)
	{
		report(OUTBOX_REPORT_ASKED);
		return false;
	}
	if (!outbox_ownership_join(&relay.member, database, place, MyProcPid))
		return false;
	before_shmem_exit(leave, (Datum) 0);
	outbox_stream_status_release(database, place);
	relay.careful = pg_atomic_exchange_u32(&database->relays->careful, 0) != 0;
	report(OUTBOX_REPORT_ATTACHED);
	outbox_shmem_wake_launcher(); /* it may wait for that to start more */
	LWLockAcquire(&database->status_lock, LW_EXCLUSIVE);
	/* What kept the last relay from publishing may be over. */
	database->relays->exit_error[0] = '\0';
	if (relay.self->status.state == OUTBOX_RELAY_NOT_ARMED || relay.self->status.state == OUTBOX_RELAY_OTHER_VERSION ||
		relay.self->status.state == OUTBOX_RELAY_INVALID_SETTING)
		relay.self->status.last_error[0] = '\0';
	relay.self->status.state = OUTBOX_RELAY_STARTING;
	relay.self->status.since = GetCurrentTimestamp();
	LWLockRelease(&database->status_lock);
	return true;
}

/* Registers in shared memory. False: there is nothing to do in this database. */
static bool
attach(int place)
{
	OutboxDatabase *database = outbox_database_begin_attach(&relay.sequence);
	bool		joined = database != NULL && join(database, place);

	/* One that is just being replaced is not absent: the launcher tries again. */
	if (database == NULL && outbox_database_free_if_absent())
		report(OUTBOX_REPORT_ABSENT);
	outbox_database_end_attach();
	return joined;
}

/* The timer of an idle relay: often enough to keep its lease. */
static int
idle_ms(void)
{
	return Min(IDLE_MS, outbox_lease_ttl / 3);
}

/* ---------------------------------------------------------------- standing */

/* Looks whether there is anything that forbids to publish; reason: what. */
static OutboxStanding
look_at_standing(char *reason)
{
	OutboxStanding standing;

	outbox_store_begin(&relay);
	standing = outbox_standing(reason);
	if (standing != OUTBOX_STANDING_OTHER_VERSION)
		outbox_standing_renew();
	outbox_store_end(&relay);
	return standing;
}

static void
show_standing(OutboxStanding standing, const char *reason)
{
	OutboxRelayStatus *status = &relay.self->status;

	LWLockAcquire(&relay.database->status_lock, LW_EXCLUSIVE);
	status->state = standing == OUTBOX_STANDING_NOT_ARMED ? OUTBOX_RELAY_NOT_ARMED : OUTBOX_RELAY_OTHER_VERSION;
	status->since = GetCurrentTimestamp();
	status->server[0] = status->stream[0] = '\0';
	strlcpy(status->last_error, reason, sizeof(status->last_error));
	LWLockRelease(&relay.database->status_lock);
	ereport(LOG,
			(errmsg("outbox relay publishes nothing from database \"%s\": %s", relay.database_name, reason),
			 errhint("%s", outbox_standing_hint(standing))));
}

/* A relay that may not publish keeps its lease while it sleeps. */
static void
wait_idle(void)
{
	outbox_membership_renew(&relay);
	(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, idle_ms(), PG_WAIT_EXTENSION);
	/* While the latch stays set, those who commit needn't wake anybody. */
	(void) ppoll(NULL, 0, &(struct timespec) {.tv_nsec = LOOK_DISTANCE_US * 1000}, NULL);
	ResetLatch(MyLatch);
	CHECK_FOR_INTERRUPTS();
	if (outbox_worker_reload_is_due())
	{
		ConfigReloadPending = false;
		ProcessConfigFile(PGC_SIGHUP);
	}
}

/*
 * Before anything is read and any connection is made: if this database may not
 * publish, leaves. Whoever changes that raises leave_calls, and the launcher starts
 * no relay until then.
 */
static void
check_standing(void)
{
	char		reason[OUTBOX_TEXT_SIZE];
	OutboxStanding standing = look_at_standing(reason);

	if (standing == OUTBOX_STANDING_GOOD)
		return;
	show_standing(standing, reason);
	pg_atomic_write_u64(&relay.database->relays->barred, (uint64) relay.leave_calls + 1);
	relay.asked = relay.gave_back = true;
	proc_exit(0);
}

/* Returns whether an invalid setting forbids publishing, and shows that in the status if so. */
static bool
has_invalid_setting(void)
{
	OutboxRelayStatus *status = &relay.self->status;
	char		reason[OUTBOX_TEXT_SIZE] = "";
	bool		invalid;

	outbox_store_begin(&relay);
	invalid = outbox_config_forbids(OUTBOX_WORK_PUBLISH, reason);
	outbox_store_end(&relay);
	if (!invalid)
		return false;
	LWLockAcquire(&relay.database->status_lock, LW_EXCLUSIVE);
	status->state = OUTBOX_RELAY_INVALID_SETTING;
	status->server[0] = status->stream[0] = '\0';
	strlcpy(status->last_error, reason, sizeof(status->last_error));
	LWLockRelease(&relay.database->status_lock);
	return true;
}

/* A process that has met an invalid setting ends after the correction, because only a new one is sure to have the right values. */
static void
wait_for_valid_settings(void)
{
	int64		look_at = 0;

	if (!has_invalid_setting())
		return;
	pg_atomic_write_u64(&relay.self->idle_since, outbox_clock_now());
	while (!must_leave())
	{
		if (outbox_turn_is_over(&relay))
		{
			outbox_turn_announce_end(&relay);
			outbox_shmem_leave_until(relay.database, outbox_clock_now() + IDLE_MS * INT64CONST(1000));
			break;
		}
		if (outbox_clock_now() >= look_at)
		{
			if (!has_invalid_setting())
				break;
			look_at = outbox_clock_now() + IDLE_MS * INT64CONST(1000);
		}
		wait_idle();
	}
	relay.asked = true;
	relay.gave_back = outbox_turn_is_over(&relay);
	if (!relay.gave_back)
	{
		LWLockAcquire(&relay.database->status_lock, LW_EXCLUSIVE);
		relay.self->status.last_error[0] = '\0';
		LWLockRelease(&relay.database->status_lock);
	}
	outbox_shmem_wake_replayers(relay.database);
	proc_exit(0);
}

/* Whether reading more serves anything now. */
static bool
should_read(bool woken)
{
	if (relay.slots == 0)
		return false;
	if (!relay.more_to_read && !woken && outbox_feed_is_empty(relay.database, relay.member.place))
		return false;
	return outbox_pace_wants_log(&relay);
}

/*
 * What only a timer brings to light: prepared transactions that ended, numbers
 * that were drawn without a push, relays that stand still, wake-ups that got
 * lost.
 */
static bool
timer_work(int64 now)
{
	static int64 next = 0;
	bool		prepared;

	if (now < next)
		return false;
	next = now + idle_ms() * INT64CONST(1000);

	outbox_ownership_revoke_expired(relay.database);
	if (relay.keys_left_behind)
		outbox_aggregate_lock_sweep();
	relay.keys_left_behind = false;
	(void) outbox_feed_lowest_prepared(relay.database, &prepared);
	return prepared || (int64) pg_atomic_read_u64(&relay.database->max_assigned) > relay.read_up_to;
}

/* When something is due that nobody wakes it for; PG_INT64_MAX: nothing is. */
static int64
next_due(void)
{
	int64		due = relay.settle_at;

	if (relay.changing)
		return due;
	due = Min(due, relay.requests_at);
	due = Min(due, relay.audit_at);
	due = Min(due, outbox_destinations_next_timer(&relay));
	for (int i = 0; i < relay.destination_count; i++)
	{
		int64		probe_at = outbox_flow_next_time(&relay.destinations[i].flow);

		/* A probe that was due and could not be sent waits for something else, which wakes us. */
		if (probe_at > relay.send_tried_at)
			due = Min(due, probe_at);
	}
	if (relay.judge_at < due && !outbox_pace_wants_log(&relay))
		due = relay.judge_at;
	if (outbox_tracker_watermark(relay.tracker) < relay.read_up_to)
		due = Min(due, relay.watermark_at);
	return due;
}

/* Whether all that can come to it is work that somebody wakes it for, and has been for as long as a lease. */
static bool
may_rest(int64 now, int64 due)
{
	bool		busy = due != PG_INT64_MAX || relay.changing || relay.more_to_read || relay.keys_left_behind ||
		(int64) pg_atomic_read_u64(&relay.database->max_assigned) > relay.read_up_to;

	/* What is held may have been refused by a client without memory, which tells nobody when it has some. */
	if (!busy)
		busy = outbox_destinations_counts(&relay).held > 0;
	if (!busy)
		(void) outbox_feed_lowest_prepared(relay.database, &busy);
	if (busy)
		busy_at = now;
	return now - busy_at >= outbox_lease_us();
}

/* Milliseconds to sleep at most; -1: without end. */
static int
time_to_sleep(int64 now)
{
	int			limit = outbox_publisher_wait_limit(&relay);
	int64		until = next_due();

	if (!relay.changing && (relay.rerouted || outbox_pace_has_reading(&relay)))
		return 0;
	if (may_rest(now, until))
		return outbox_membership_rest(&relay) ? limit : 0;
	until = Min(until, now + idle_ms() * INT64CONST(1000));
	if (until <= now)
		return 0;
	until = (until - now + 999) / 1000;
	return limit >= 0 ? Min(limit, (int) until) : (int) until;
}

/* What pg_stat_activity shows while it sleeps. */
static uint32
wait_event(void)
{
	if (pg_atomic_read_u64(&relay.self->in_flight) > 0)
		return OUTBOX_WAIT_EVENT("OutboxRelayAck");
	if (relay.self->status.state != OUTBOX_RELAY_ACTIVE && relay.self->status.state != OUTBOX_RELAY_PAUSED)
		return OUTBOX_WAIT_EVENT("OutboxRelayBroker");
	return OUTBOX_WAIT_EVENT("OutboxRelayIdle");
}

static void
settle_due(int64 now)
{
	if (now >= relay.settle_at || !outbox_outcome_has_room(&relay) || relay.claims.held == relay.claims.count)
		outbox_store_settle(&relay);
}

/* Sleeps for so long, or until there is a reply that events wait for. */
static bool
sleep_until_reply(int64 us)
{
	struct pollfd replies[lengthof(relay.destinations)];
	struct timespec timeout = {.tv_nsec = us * 1000};
	ScheduleCounts counts = outbox_destinations_counts(&relay);

	for (int i = 0; i < relay.destination_count; i++)
		replies[i] = (struct pollfd) {.fd = broker_fd(relay.destinations[i].broker), .events = POLLIN};
	return ppoll(replies, counts.held > counts.in_flight || counts.deferred > 0 ? relay.destination_count : 0, &timeout, NULL) > 0;
}

/* Returns false if all events are paused, or no destination is connected. */
static bool
can_send(void)
{
	if (relay.pauses.all)
		return false;
	for (int i = 0; i < relay.destination_count; i++)
	{
		if (relay.destinations[i].reported.broker_state == BROKER_ONLINE)
			return true;
	}
	return false;
}

/* Returns true if a new event would only wait, however soon it was read. */
static bool
is_held_up(void)
{
	return !should_read(true) || (!relay.more_to_read && !can_send());
}

/*
 * Called with the latch set. A relay that is held up gains nothing from a round for each commit, so it only sends
 * and settles until the next look is due. The latch stays set meanwhile, which saves the committing sessions a signal.
 *
 * Any other relay returns at once. On a busy server it still works in batches, because each round takes all
 * that was committed while it ran or waited for a CPU.
 */
static void
wait_while_held_up(void)
{
	int64		now = outbox_clock_now();

	while (now < last_look_at + LOOK_DISTANCE_US && !relay.changing && is_held_up())
	{
		OUTBOX_TEST_POINT("no-room");
		if (sleep_until_reply(last_look_at + LOOK_DISTANCE_US - now))
		{
			outbox_publisher_poll(&relay);
			outbox_publisher_send(&relay);
		}
		now = outbox_clock_now();
		settle_due(now);
	}
}

/* Sleeps; true if the latch was set. */
static bool
sleep_until_something(WaitEventSet *events)
{
	WaitEvent	event[2];
	int			count;
	bool		woken = false;

	count = WaitEventSetWait(events, time_to_sleep(outbox_clock_now()), event, lengthof(event), wait_event());
	outbox_membership_end_rest(&relay);
	for (int i = 0; i < count; i++)
	{
		if (event[i].events & WL_LATCH_SET)
		{
			wait_while_held_up();
			ResetLatch(MyLatch);
			woken = true;
		}
	}
	return woken;
}

static void
reload_settings(void)
{
	int			workers = outbox_workers;
	char *template = pstrdup(outbox_subject_template);

	/* New settings may end the connections, and with them the acknowledgements that have arrived. */
	outbox_publisher_poll(&relay);
	outbox_store_settle(&relay);
	outbox_loss_record(&relay, true);
	ConfigReloadPending = false;
	ProcessConfigFile(PGC_SIGHUP);
	if (outbox_config_forbids(OUTBOX_WORK_PUBLISH, NULL))
		outbox_relay_leave(&relay, "a setting is invalid");
	/* Another number of relays, another part of what they share. */
	relay.reload_wanted |= outbox_workers != workers;
	/* Other keys in the schedule. */
	relay.reload_wanted |= outbox_preserve_aggregate_order != relay.preserve_order;
	/* Other subjects, which other pauses hold. */
	if (strcmp(template, outbox_subject_template) != 0)
		outbox_destinations_resume(&relay, PG_UINT64_MAX);
	/* Routes inherit from outbox.stream_config. */
	if (relay.routes.count > 0)
		relay.requests_at = 0;
	relay.rerouted |= strcmp(relay.destinations[0].stream, outbox_stream) != 0;
	outbox_destinations_set_limits(&relay);
	if (!relay.rerouted)
		outbox_publisher_configure(&relay);
}

/*
 * One round. woken: somebody set the latch.
 *
 * Outcomes come first, because they free successors and make room. Operators' requests come before the reading, so
 * that a pause or a route holds for the events committed after it. Settling and reporting come after the sending,
 * so that no event waits for them.
 */
static void
work(bool woken)
{
	int64		now = outbox_clock_now();
	bool		reading;

	outbox_publisher_poll(&relay);
	outbox_loss_record(&relay, false);
	if (timer_work(now))
		woken = true;
	outbox_pace_tick(&relay, now);
	if (outbox_relay_has_requests(&relay) || now >= relay.requests_at)
	{
		outbox_store_settle(&relay);
		outbox_store_record_requests(&relay);
		outbox_store_enact_requests(&relay);
		outbox_loss_load(&relay, false);
	}
	if (outbox_audit(&relay, now))
		return;
	outbox_store_refill(&relay);
	woken |= outbox_backlog_is_asked(&relay);
	outbox_pace_judge(&relay, now);
	reading = should_read(woken);
	if (woken || reading)
		last_look_at = now;
	if (reading)
		outbox_store_read(&relay);
	outbox_store_catch_up(&relay);
	if (!relay.changing)
		outbox_publisher_send(&relay);
	outbox_pace_judge(&relay, now);

	now = outbox_clock_now();
	settle_due(now);
	if (now >= relay.watermark_at)
	{
		outbox_store_advance_watermark(&relay);
		outbox_audit_plan(&relay);
		relay.watermark_at = now + WATERMARK_US;
	}
	outbox_backlog_say(&relay, now);
	outbox_report(&relay);
}

/* With nothing in flight or unrecorded: the steps of turn.c. */
static void
give_back(void)
{
	outbox_turn_announce_end(&relay);
	work(true);
	outbox_store_settle(&relay);
	outbox_store_advance_watermark(&relay);
	outbox_audit_plan(&relay);
	(void) outbox_audit(&relay, outbox_clock_now());
	outbox_turn_end(&relay, should_read(false));
}

/* A round on the way to a change of slots or routes, or to the end of its turn. True: it is done. */
static bool
drain(void)
{
	outbox_publisher_poll(&relay);
	settle_due(outbox_clock_now());
	if (outbox_destinations_counts(&relay).in_flight == 0)
	{
		outbox_store_settle(&relay);
		outbox_loss_record(&relay, true);
		if (relay.rerouted)
			outbox_relay_leave(&relay, "its streams or routes have changed");
		if (outbox_turn_is_over(&relay))
			give_back();
		outbox_membership_change(&relay);
		outbox_loss_load(&relay, true);
		relay.changing = false;
	}
	outbox_backlog_say(&relay, outbox_clock_now());
	outbox_report(&relay);
	return !relay.changing;
}

/* A sidecar records what it has sent before it stops, so that the next one repeats nothing. */
static void
finish_sending(void)
{
	int64 until = outbox_clock_now() + FINISH_US;

	while (outbox_destinations_counts(&relay).in_flight > 0 && outbox_clock_now() < until)
	{
		(void) sleep_until_reply(LOOK_DISTANCE_US);
		outbox_publisher_poll(&relay);
		outbox_store_settle(&relay);
	}
	outbox_store_settle(&relay);
	outbox_loss_record(&relay, true);
	proc_exit(0);
}

/* Does all of the work, and does not return. */
static void
run(Datum main_arg)
{
	WaitEventSet *events;
	bool		woken = true;

	pqsignal(SIGTERM, terminate);
	report_index = OUTBOX_RELAY_ARG_REPORT(main_arg);
	pqsignal(SIGHUP, SignalHandlerForConfigReload);
	relay.settings_changes = pg_atomic_read_u32(&outbox_shared->settings_changes);
	pg_memory_barrier();
	outbox_worker_connect(OUTBOX_RELAY_ARG_DBOID(main_arg), InvalidOid);
	OUTBOX_TEST_POINT("settings-read");
	if (!attach(OUTBOX_RELAY_ARG_PLACE(main_arg)))
		proc_exit(0);
	check_standing();
	wait_for_valid_settings();
	outbox_membership_change(&relay);
	outbox_loss_load(&relay, true);
	outbox_report_start(&relay);
	outbox_publisher_start(&relay);

	events = CreateWaitEventSet(OUTBOX_WAIT_SET_OWNER, 2 + outbox_relay_connections(&relay));
	AddWaitEventToSet(events, WL_LATCH_SET, PGINVALID_SOCKET, MyLatch, NULL);
	AddWaitEventToSet(events, WL_EXIT_ON_PM_DEATH, PGINVALID_SOCKET, NULL, NULL);
	for (int i = 0; i < outbox_relay_connections(&relay); i++)
		AddWaitEventToSet(events, WL_SOCKET_READABLE, broker_fd(relay.destinations[i].broker), NULL, NULL);
	relay.loop_context = AllocSetContextCreate(TopMemoryContext, "outbox relay", ALLOCSET_DEFAULT_SIZES);
	MemoryContextSwitchTo(relay.loop_context);

	for (;;)
	{
		outbox_worker_check(0);
		outbox_membership_check(&relay);
		if (outbox_worker_reload_is_due())
			reload_settings();
		if (must_leave())
			proc_exit(0);
		if (terminated)
			finish_sending();
		relay.changing = relay.changing || outbox_turn_is_over(&relay) || outbox_membership_wants_change(&relay);
		if (relay.changing)
			woken = drain();
		if (!relay.changing)
			work(woken);
		outbox_turn_report(&relay, relay.more_to_read && should_read(false));
		MemoryContextSwitchTo(relay.loop_context);
		MemoryContextReset(relay.loop_context);
		woken = sleep_until_something(events);
	}
}

/* This is a before_shmem_exit callback. A lock timeout has its own reason in outbox.health(). */
static void
report_exit(int code, Datum main_arg)
{
	outbox_exit_error_report(OUTBOX_RELAY_ARG_DBOID(main_arg), code != 0 && !terminated && !outbox_lock_waits_timed_out());
}

void
OutboxRelayMain(Datum main_arg)
{
	before_shmem_exit(report_exit, main_arg);
	PG_TRY();
	{
		run(main_arg);
	}
	PG_CATCH();
	{
		outbox_exit_error_keep();
		PG_RE_THROW();
	}
	PG_END_TRY();
}
