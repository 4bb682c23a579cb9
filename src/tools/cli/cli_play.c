/*
 * cli_play.c
 *	  The command's side of a run: waiting, progress, the report and the exit code.
 */
#include <poll.h>
#include <stdio.h>
#include <string.h>

#include "tools/cli/cli.h"

#define LONGEST_WAIT_US 200000
#define EXIT_GRACE_MS 2500

static const CliOptions *play_options;

static OutboxReplaySource *
open_source(OutboxRun *run, int64_t after)
{
	char		error[OUTBOX_SOURCE_TEXT_SIZE];
	OutboxReplaySource *source = cli_open(play_options, run->envelope, after, error);

	if (source == NULL)
		outbox_run_end(run, OUTBOX_RUN_BAD_SOURCE, "%s", error);
	return source;
}

/* Sleeps until a connection has news, also one that the player doesn't have yet. */
static void
wait_for_brokers(const OutboxRun *run, const Broker *new_broker, int64_t wait_us)
{
	struct pollfd waits[2 + OUTBOX_MAX_ROUTED_STREAMS];
	int			count = 0;

	for (; count < run->player.broker_count; count++)
		waits[count] = (struct pollfd) {.fd = broker_fd(run->player.brokers[count]), .events = POLLIN};
	if (new_broker != NULL)
		waits[count++] = (struct pollfd) {.fd = broker_fd(new_broker), .events = POLLIN};
	wait_us = outbox_run_wait_limit(run, wait_us >= 0 && wait_us < LONGEST_WAIT_US ? wait_us : LONGEST_WAIT_US);
	(void) poll(waits, (nfds_t) count, (int) ((wait_us + 999) / 1000));
}

/* Returns whether a stream's connection is up. One that has been down for two timeouts ends the run. */
static bool
check_connection(OutboxRun *run, Broker *const *broker, BrokerStatus *status)
{
	static int64_t down_since_us[1 + OUTBOX_MAX_ROUTED_STREAMS];
	int64_t    *since_us = &down_since_us[broker - run->player.brokers];

	broker_get_status(*broker, status);
	if (status->state == BROKER_ONLINE)
		*since_us = 0;
	else if (*since_us == 0)
		*since_us = cli_now_us();
	else if (cli_now_us() - *since_us > (int64_t) play_options->broker.connect_timeout_ms * 2000)
		outbox_run_end(run, OUTBOX_RUN_UNREACHABLE, "not connected: %s", status->text[0] == '\0' ? "the connection attempt timed out" : status->text);
	return status->state == BROKER_ONLINE;
}

static void
connect_to(OutboxRun *run, const OutboxRunTarget *target, Broker **broker)
{
	BrokerConfig config = play_options->broker;
	BrokerOutcome none;
	BrokerStatus status = {0};

	if (play_options->subject_prefix == NULL && target->route != NULL && config.stream_config == NULL)
		config.stream_config = target->route->stream_config;
	config.for_replay = play_options->subject_prefix != NULL;
	config.stream_watch = true;
	config.stream = target->stream;
	config.stream_subjects = target->subjects;
	*broker = broker_create();
	if (*broker == NULL || !broker_configure(*broker, &config))
		outbox_run_end(run, OUTBOX_RUN_UNREACHABLE, "out of memory");
	while (run->state == OUTBOX_RUN_RUNNING && !cli_interrupted && !check_connection(run, broker, &status))
	{
		wait_for_brokers(run, *broker, -1);
		outbox_player_poll(&run->player, cli_now_us(), OUTBOX_LIVE_ACTIVE);
		(void) broker_poll(*broker, &none, 1);
	}
	if (status.facts.lacking[0] != '\0')
		fprintf(stderr, "outbox-replay: warning: stream \"%s\" lacks these configured fields: %s\n", target->stream, status.facts.lacking);
}

static void
report(const OutboxRun *run, int64_t since_us)
{
	const OutboxPlayer *player = &run->player;
	const CliOptions *options = play_options;
	const char *stored = player->done > 0 ? outbox_run_stored(run) : options->stored;
	int64_t		repeated = outbox_player_repeated(player, run->ahead);

	if (!options->quiet)
		printf("batch %s: %lld events, up to position %lld, in %.1f s%s\n", options->batch_id, (long long) player->done,
			   (long long) player->reached, (double) (cli_now_us() - since_us) / 1e6,
			   run->state == OUTBOX_RUN_DONE ? "" : ", stopped early");
	if (!options->quiet && repeated > 0)
		printf("%lld of them were sent twice\n", (long long) repeated);
	if (!options->quiet && player->not_due > 0)
		printf("%lld events were left out, because they are not due\n", (long long) player->not_due);
	if (run->state == OUTBOX_RUN_DONE && run->note[0] != '\0')
		fprintf(stderr, "outbox-replay: note: %s\n", run->note);
	if (run->state == OUTBOX_RUN_DONE)
		return;
	fprintf(stderr, "outbox-replay: ");
	if (player->trouble != OUTBOX_PLAYER_FINE)
		fprintf(stderr, "position %lld: ", (long long) player->trouble_position);
	fprintf(stderr, "%s\n", run->text);
	if ((player->tail > 0 || options->behind > 0) && strstr(run->text, OUTBOX_START_ANEW) == NULL)
		fprintf(stderr, "outbox-replay: to go on, add --batch-id %s --behind %lld%s%s; up to %d events are then sent again with the same Nats-Msg-Id\n",
				options->batch_id, (long long) player->reached, stored != NULL ? " --stored " : "", stored != NULL ? stored : "",
				outbox_player_ahead(player) + outbox_player_in_flight(player));
}

int
cli_play(const CliOptions *options, const OutboxEnvelope *envelope, int64_t total)
{
	static const OutboxRunOwner owner = {.now = cli_now_us, .open = open_source, .connect = connect_to};
	static const int exit_codes[] = {
		[OUTBOX_RUN_DONE] = CLI_DONE,
		[OUTBOX_RUN_CANCELLED] = CLI_INTERRUPTED,
		[OUTBOX_RUN_BAD_SOURCE] = CLI_SOURCE,
		[OUTBOX_RUN_UNREACHABLE] = CLI_TARGET,
		[OUTBOX_RUN_REFUSED] = CLI_REFUSED,
	};
	static OutboxRun run;
	int64_t		since_us = cli_now_us();

	play_options = options;
	run = (OutboxRun) {.owner = &owner, .envelope = envelope, .target_stream = options->broker.stream, .expected = total};
	outbox_run_begin(&run, options->rate, options->behind);
	if (options->stored != NULL && run.state == OUTBOX_RUN_RUNNING)
		(void) outbox_run_recall(&run, options->stored);
	while (run.state == OUTBOX_RUN_RUNNING)
	{
		int64_t		wait_us;
		BrokerStatus status;

		run.cancelled = cli_interrupted;
		wait_us = outbox_run_step(&run, OUTBOX_LIVE_ACTIVE);
		for (int i = 0; i < run.player.broker_count; i++)
			(void) check_connection(&run, &run.player.brokers[i], &status);
		if (!options->quiet)
			cli_show_progress("replayed", run.player.done, total - run.player.not_due, since_us, run.state != OUTBOX_RUN_RUNNING);
		if (run.state == OUTBOX_RUN_RUNNING)
			wait_for_brokers(&run, NULL, wait_us);
	}
	report(&run, since_us);
	outbox_run_close(&run);
	for (int i = 0; i < run.player.broker_count; i++)
		(void) broker_destroy(run.player.brokers[i], EXIT_GRACE_MS / run.player.broker_count);
	if (run.state == OUTBOX_RUN_DONE && run.player.done == 0 && run.player.not_due == 0)
		cli_explain_nothing(options, envelope);
	return cli_interrupted && run.state == OUTBOX_RUN_BAD_SOURCE ? CLI_INTERRUPTED : exit_codes[run.state];
}
