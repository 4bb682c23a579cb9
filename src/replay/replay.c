/*
 * replay.c
 *	  The process that sends published events again: one replay, from claim to
 *	  end.
 *
 * A background worker, started by the launcher when somebody has asked for a
 * replay, or when one may have been left behind. It has its own connections to
 * NATS and shares nothing with the relays but what they say of themselves in
 * shared memory: a replay goes slowly while they have much to do. No transaction
 * is open while it waits. The loop itself is in history/replay_run.c.
 */
#include "postgres.h"

#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "postmaster/bgworker.h"
#include "storage/latch.h"
#include "utils/builtins.h"
#include "utils/memutils.h"

#include "log/held.h"
#include "log/log.h"
#include "log/routes.h"
#include "log/text.h"
#include "replay/replay.h"
#include "replay/replay_send.h"
#include "runtime/clock.h"
#include "runtime/compat.h"
#include "runtime/live_traffic.h"
#include "runtime/lock_waits.h"
#include "runtime/pool.h"
#include "runtime/worker.h"

/* How often progress is recorded. */
#define TELL_US INT64CONST(1000000)

/* Messages in flight at most beside live traffic: what an event of it may have to wait for at the server. */
#define LIVE_WINDOW 16

/* How often the log is counted on while there is something to send; and how often at first, before that. */
#define COUNT_US INT64CONST(20000)
#define COUNTED_FIRST 10

typedef struct Replay
{
	OutboxJobWorker *worker;	/* NULL until the job is prepared */
	const OutboxReplayJob *job;
	OutboxReplayOpen open;		/* NULL: the job's own source */
	OutboxEnvelope envelope;
	bool lacks_oldest; /* although it was asked for all events */
	OutboxRun	run;
	int64		total;

	WaitEventSet *events;
	int64		tell_at;
	OutboxLiveWatch live;

	bool		is_counting;
	OutboxReplaySource *counter; /* counts the events of the log; NULL: that is done */
	int64		counted_up_to;	/* the position that the count on a sidecar's source has reached */
	int64		counted;
	int64		count_at;
	int64		left_out;		/* erased events, which the source and its total include */
} Replay;

static Replay replay;

/* ----------------------------------------------------------------- progress */

/* Returns the events that all runs have sent, or have found not due. */
static int64
events_passed(void)
{
	return replay.job->done + replay.job->not_due + replay.run.player.done + replay.run.player.not_due;
}

/* The text lives until the next call. */
static void
get_figures(OutboxReplayFigures *figures)
{
	static char	text[2 * BROKER_TEXT_SIZE + 64];
	const OutboxReplayJob *job = replay.job;
	const OutboxPlayer *player = &replay.run.player;
	BrokerStatus status;

	text[0] = '\0';
	if (player->trouble != OUTBOX_PLAYER_FINE)
		snprintf(text, sizeof(text), "position %lld: %s", (long long) player->trouble_position, player->text);
	else if (outbox_run_find_trouble(&replay.run, BROKER_OFFLINE, &status))
		snprintf(text, sizeof(text), "not connected: %s", status.text);
	else if (outbox_replay_page_trouble() != NULL && replay.run.state == OUTBOX_RUN_RUNNING)
		strlcpy(text, outbox_replay_page_trouble(), sizeof(text));
	*figures = (OutboxReplayFigures) {
		.total = replay.total < 0 || replay.left_out == 0 ? replay.total : Max(replay.total - replay.left_out, events_passed()),
		.done = job->done + player->done,
		.not_due = job->not_due + player->not_due,
		.ahead = outbox_player_ahead(player),
		.repeated = job->repeated + outbox_player_repeated(player, replay.run.ahead),
		.reached = player->reached,
		.time_reached = player->reached_time == 0 ? 0 : player->reached_time - outbox_unix_us(0),
		.stored = player->done > 0 ? outbox_run_stored(&replay.run) : NULL,
		.error = text[0] == '\0' ? NULL : text,
		.note = replay.run.state == OUTBOX_RUN_DONE ? replay.run.note : NULL,
		.passed = outbox_replay_log_passed(),
	};
}

static void
tell(OutboxRun *run)
{
	OutboxReplayFigures figures;
	OutboxReplayWord word;

	get_figures(&figures);
	word = outbox_replay_tell(replay.job, &figures);
	/* outbox.erase() takes the new figures as a sign that none of its events is sent any more. */
	run->has_erased = outbox_replay_load_erasures(replay.job, replay.worker->database);
	run->paused = word == OUTBOX_REPLAY_WAIT;
	run->cancelled = word == OUTBOX_REPLAY_CEASE;
	replay.tell_at = outbox_clock_now() + TELL_US;
}

/* The figures of a job that this process has not begun to send. */
static void
start_figures(const OutboxReplayJob *job)
{
	replay.job = job;
	replay.total = job->total;
	replay.run.ahead = job->ahead;
	replay.run.player.reached = job->reached;
}

/* The error of a query, a file or another server may quote its data. The views show a monitor only this prefix. */
static const char *
source_error(const OutboxReplayJob *job, int sqlstate, const char *text)
{
	if (outbox_replay_is_log(job) || outbox_replay_is_verify(job))
		return text;
	return psprintf("SQLSTATE %s: %s", unpack_sql_state(sqlstate), text);
}

void
outbox_replay_last_figures(const OutboxJobWorker *worker, const char *error, OutboxReplayFigures *figures)
{
	const OutboxRun *run = &replay.run;
	bool		target_failed = run->state == OUTBOX_RUN_UNREACHABLE || run->state == OUTBOX_RUN_REFUSED;

	if (replay.job == NULL)
		start_figures(&worker->job);
	get_figures(figures);
	if (error != NULL)
		figures->error = error;
	else if (run->state == OUTBOX_RUN_BAD_SOURCE)
		figures->error = source_error(replay.job, ERRCODE_DATA_EXCEPTION, run->text);
	else if (target_failed && run->player.trouble == OUTBOX_PLAYER_FINE)
		figures->error = run->text;
	if (figures->ahead == 0 && figures->done == replay.job->done)
		figures->ahead = run->ahead, figures->repeated = replay.job->repeated;
}

/* -------------------------------------------------- sources and connections */

static int64_t
now_us(void)
{
	return outbox_clock_now();
}

static OutboxReplaySource *
open_source(OutboxRun *run, int64_t after)
{
	OutboxReplaySource *source;
	int64		count;

	if (replay.open != NULL)
		return replay.open(after);
	if (outbox_replay_is_outside(replay.job))
		return outbox_replay_outside_open(replay.job, &replay.envelope, after);
	if (replay.job->takeover_position > 0)
		return outbox_replay_takeover_open(replay.job, replay.worker->database, &replay.envelope, after);
	if (outbox_replay_is_log(replay.job))
		return outbox_replay_log_open(replay.job, replay.worker->database, &replay.envelope, after);
	source = outbox_replay_sql_open(replay.job, after, &count);
	if (replay.total < 0)
		run->expected = replay.total = events_passed() + count;
	return source;
}

static bool
leaves_out(const OutboxRunMessage *message)
{
	bool		is_erased = outbox_replay_is_erased(message->aggregate, message->position, message->created_at);

	replay.left_out += is_erased;
	replay.run.expected -= is_erased;
	return is_erased;
}

static void
connect_to(OutboxRun *run, const OutboxRunTarget *target, Broker **broker)
{
	outbox_replay_connect(replay.job, target, &run->paused, broker);
	AddWaitEventToSet(replay.events, WL_SOCKET_READABLE, broker_fd(*broker), NULL, NULL);
}

/* ------------------------------------------------------------------ counting */

/* Goes on to count for a short time: the events of the log, and then those of other sidecars. */
static void
count_on(int64 now)
{
	if (replay.counter == NULL)
	{
		outbox_replay_page_count(replay.job, &replay.counted_up_to, &replay.counted);
		now = outbox_clock_now();
	}
	else if (!outbox_replay_log_count(replay.counter, &replay.counted))
	{
		replay.counter->close(replay.counter);
		replay.counter = NULL;
	}
	replay.count_at = now + COUNT_US;
	replay.is_counting = replay.counter != NULL || replay.counted_up_to < replay.job->takeover_position;
	if (!replay.is_counting)
		replay.total = replay.counted;
}

/*
 * The total, for those who watch. Files and other servers are read to their end
 * first, so that damage is found before anything is sent. The log is counted
 * beside the sending, but for its beginning, which may be all.
 */
static void
begin_to_count(void)
{
	if (replay.total >= 0)
		return;
	if (outbox_replay_is_outside(replay.job))
		replay.total = outbox_replay_count(replay.job);
	else if (outbox_replay_is_log(replay.job))
	{
		replay.counter = outbox_replay_log_open(replay.job, replay.worker->database, &replay.envelope, 0);
		replay.is_counting = true;
		for (int i = 0; i < COUNTED_FIRST && replay.is_counting; i++)
			count_on(outbox_clock_now());
	}
}

/* ------------------------------------------------------------------- the run */

static void
wait_for_something(int64 wait_us)
{
	WaitEvent	event[2];
	int64		now = outbox_clock_now();
	int64		until = replay.tell_at;

	wait_us = outbox_run_wait_limit(&replay.run, wait_us);
	if (wait_us >= 0)
		until = Min(until, now + wait_us);
	/* While live traffic holds it up, it is looked at. */
	if (replay.live.traffic == OUTBOX_LIVE_BUSY)
		until = Min(until, replay.live.look_at);
	if (replay.is_counting)
		until = Min(until, replay.count_at);
	until = (until - now + 999) / 1000;
	(void) WaitEventSetWait(replay.events, Max(until, 0), event, lengthof(event), PG_WAIT_EXTENSION);
	ResetLatch(MyLatch);
}

/* Returns false if another process is to continue. */
static bool
run_to_end(OutboxJobWorker *worker, OutboxRun *run)
{
	while (run->state == OUTBOX_RUN_RUNNING)
	{
		int64		now = outbox_clock_now();
		OutboxLiveTraffic traffic = outbox_live_traffic(&replay.live, worker->database, now);
		uint32		calls = pg_atomic_read_u32(&worker->database->replayers->replay_calls);
		int64		wait_us;

		outbox_worker_check(0);
		if (outbox_job_worker_must_leave(worker))
			return false;
		if (now >= replay.tell_at || calls != worker->replay_calls)
		{
			worker->replay_calls = calls;
			tell(run);
		}
		run->player.max_window = traffic == OUTBOX_LIVE_IDLE ? OUTBOX_PLAYER_WINDOW : LIVE_WINDOW;
		run->player.in_groups = traffic != OUTBOX_LIVE_IDLE;
		wait_us = outbox_run_step(run, traffic);
		/* A source also fails because the process is to end, and then the job must go on. */
		if (run->state == OUTBOX_RUN_BAD_SOURCE)
			outbox_job_worker_check();
		if (run->state != OUTBOX_RUN_RUNNING)
			break;
		if (replay.is_counting && (now >= replay.count_at || (replay.counter != NULL && wait_us != 0 && traffic == OUTBOX_LIVE_IDLE)))
		{
			count_on(now);
			wait_us = 0;
		}
		wait_for_something(wait_us);
	}
	return true;
}

/* What a queue of another database needs to know, if it is rebuilt from this replay. */
static void
load_scope(const OutboxReplayJob *job)
{
	Oid type = TEXTOID;
	Datum id = CStringGetTextDatum(job->id);

	outbox_spi_read("SELECT s::text, s ? 'lacks_oldest' AND NOT j.has_start,"
					" (pg_catalog.extract('epoch', pg_catalog.clock_timestamp() - j.requested_at) * 1000000)::bigint"
					" FROM outbox.replay_job j, outbox.replay_scope(j.batch_id) s WHERE j.batch_id = $1::uuid AND s IS NOT NULL",
					1, &type, &id);
	if (SPI_processed == 0)
		return;
	replay.envelope.replay_scope = MemoryContextStrdup(TopMemoryContext, outbox_text_to_utf8(outbox_spi_text(0, 1)));
	replay.lacks_oldest = DatumGetBool(outbox_spi_value(0, 2));
	replay.run.requested_at = now_us() - DatumGetInt64(outbox_spi_value(0, 3));
}

const OutboxEnvelope *
outbox_replay_prepare(OutboxJobWorker *worker)
{
	replay.worker = worker;
	start_figures(&worker->job);
	(void) outbox_live_traffic(&replay.live, worker->database, outbox_clock_now());
	outbox_replay_begin();
	(void) outbox_held_load_bridge();
	outbox_held_envelope(&replay.envelope);
	replay.envelope.routes = outbox_routes_load(TopMemoryContext);
	load_scope(&worker->job);
	outbox_replay_end();
	replay.envelope.subject_prefix = worker->job.target_prefix;
	replay.envelope.replay_id = worker->job.id;
	return &replay.envelope;
}

const char *
outbox_replay_send(OutboxReplayOpen open, int64 count)
{
	static const OutboxRunOwner owner = {now_us, open_source, connect_to, tell};
	const OutboxReplayJob *job = replay.job;
	OutboxRun  *run = &replay.run;

	replay.open = open;
	if (open != NULL)
		replay.total = count;
	begin_to_count();
	replay.events = CreateWaitEventSet(OUTBOX_WAIT_SET_OWNER, 2 + lengthof(run->player.brokers));
	AddWaitEventToSet(replay.events, WL_LATCH_SET, PGINVALID_SOCKET, MyLatch, NULL);
	AddWaitEventToSet(replay.events, WL_EXIT_ON_PM_DEATH, PGINVALID_SOCKET, NULL, NULL);
	run->owner = &owner;
	run->envelope = &replay.envelope;
	run->target_stream = job->target_stream;
	run->leaves_out = leaves_out;
	run->done_before = job->done;
	run->not_due_before = job->not_due;
	/* The log itself raises an error for events that retention removes meanwhile. */
	run->expected = outbox_replay_is_log(job) ? -1 : replay.total;
	/* A pause must be known before the first connection, which may create the stream. */
	tell(run);
	/* On a sidecar, each new target is held for a moment. A connection from that time would not create it. */
	while (run->paused && pg_atomic_read_u32(&replay.worker->database->is_sidecar) != 0)
	{
		if (outbox_job_worker_must_leave(replay.worker))
			return NULL;
		outbox_worker_pause(TELL_US / 4000, PG_WAIT_EXTENSION);
		tell(run);
	}
	outbox_run_begin(run, job->rate, job->reached);
	if (job->reached > 0 && job->stored != NULL)
		(void) outbox_run_recall(run, job->stored);
	if (!run_to_end(replay.worker, run))
		return NULL;
	if (run->state != OUTBOX_RUN_DONE)
		return run->state == OUTBOX_RUN_CANCELLED ? "cancelled" : "stopped";
	if (replay.lacks_oldest)
		outbox_run_add_note(run, "it lacks the oldest events, which this database has removed");
	/* A sidecar's source leaves out what was erased after the count, and does not say so. */
	if (replay.total < 0 || job->takeover_position > 0)
		replay.total = events_passed();
	return "done";
}

/* -------------------------------------------------------------- the process */

static void
finish(OutboxJobWorker *worker, const char *state, const char *error)
{
	OutboxReplayFigures figures;

	outbox_replay_last_figures(worker, error, &figures);
	outbox_job_worker_finish(worker, &figures, state);
}

/* Returns false if the job was cancelled meanwhile, or if another process is to continue. */
static bool
wait_for_plan(OutboxJobWorker *worker)
{
	OutboxReplayWord word;

	while ((word = outbox_replay_plan(&worker->job)) == OUTBOX_REPLAY_WAIT && !outbox_job_worker_must_leave(worker))
		outbox_worker_pause(TELL_US / 1000, PG_WAIT_EXTENSION);
	return word == OUTBOX_REPLAY_GO_ON;
}

/* One replay, if there is one. */
static void
replay_one(OutboxJobWorker *worker)
{
	const char *state;
	bool		more = false;

	if (!outbox_replay_claim(&worker->job, &more))
		return;
	worker->claimed = true;
	if (more)
		outbox_shmem_wake_replayers(worker->database);
	/* Nobody waits for the result of a verify that another process has left behind. */
	if (outbox_replay_is_verify(&worker->job))
	{
		finish(worker, "stopped", "its process has ended");
		return;
	}
	ereport(LOG,
			(errmsg("outbox replay %s begins after position %lld", worker->job.id, (long long) worker->job.reached)));
	if (!wait_for_plan(worker))
		return;
	(void) outbox_replay_prepare(worker);
	state = outbox_replay_send(NULL, 0);
	if (state != NULL)
		finish(worker, state, NULL);
}

static void
stop(OutboxJobWorker *worker, const ErrorData *error)
{
	/* After a lock timeout, another worker continues when the lock is available. */
	if (worker->claimed && !worker->finished && !outbox_lock_waits_timed_out())
		finish(worker, "stopped", source_error(&worker->job, error->sqlerrcode, error->message));
}

void
OutboxReplayMain(Datum main_arg)
{
	static const OutboxJobKind kind = {.work = replay_one, .stop = stop};

	outbox_job_worker_connect(DatumGetObjectId(main_arg));
	outbox_job_worker_run(&kind);
}

bool
outbox_replay_start(Oid dboid)
{
	BackgroundWorker worker;

	outbox_worker_prepare(&worker, "OutboxReplayMain", "outbox replay");
	worker.bgw_main_arg = ObjectIdGetDatum(dboid);
	return outbox_pool_start(OUTBOX_WORKER_REPLAY, dboid, &worker, NULL);
}
