/*
 * main.c
 *	  outbox-replay: sends published events of an outbox again, from an archive
 *	  or a database, to NATS JetStream. It needs no server of ours but the one it
 *	  reads from.
 *
 * Built of the same plain C as the server's own replay: what makes messages
 * (envelope.c), what sends them (replay_player.c, broker*.c), what reads archives.
 */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "history/replay_archive.h"
#include "tools/cli/cli.h"
#include "wire/encode.h"

static void
interrupt(int signal_number)
{
	(void) signal_number;
	cli_interrupted = 1;
}

static void
print_count(const char *name, const OutboxReplayCount *count)
{
	char		first[64] = "";
	char		last[64] = "";

	if (count->events > 0)
	{
		outbox_encode_time(count->first_time, first);
		outbox_encode_time(count->last_time, last);
	}
	printf("%-40s %12lld %14lld %19lld %19lld  %-27s  %s\n", name, (long long) count->events, (long long) count->bytes,
		   (long long) count->first_position, (long long) count->last_position, first, last);
}

/* A user who gives the template knows the route. The event may then go back to its own stream, or into a copy with a prefix. */
static bool
check_route(const CliOptions *options, const OutboxRow *row)
{
	if (row->stream == NULL || options->routes_from != NULL || options->dry_run)
		return true;
	if (options->subject_template != NULL && (options->subject_prefix != NULL || strcmp(row->stream, options->broker.stream) == 0))
		return true;
	return cli_complain("position %lld comes from a database with routes, and went to stream \"%s\". "
						"Give --routes-from, or replay one stream's events with its --stream and --subject-template",
						(long long) row->position, row->stream[0] != '\0' ? row->stream : "(unknown)");
}

/* An archive does not say whether such bytes were a text, nor in which encoding. */
static void
check_text(const OutboxEnvelope *envelope, const OutboxRow *row)
{
	static bool has_warned;

	if (has_warned || envelope->mode != OUTBOX_ENVELOPE_STRUCTURED || row->payload_kind != PAYLOAD_BYTES || row->content_type == NULL ||
		memchr(row->payload, 0, (size_t) row->payload_len) != NULL || outbox_decode_is_utf8(row->payload, (size_t) row->payload_len))
		return;
	has_warned = true;
	fprintf(stderr, "outbox-replay: warning: position %lld may be a text that is not UTF-8. Such events are sent unconverted, as data_base64\n", (long long) row->position);
}

/* Counts what would be sent. */
static int
survey(const CliOptions *options, const OutboxEnvelope *envelope, OutboxReplaySurvey *result)
{
	char		error[OUTBOX_SOURCE_TEXT_SIZE];
	OutboxReplaySource *source = cli_open(options, envelope, options->behind, error);
	OutboxSourceResult got = OUTBOX_SOURCE_FAILED;
	int64_t		since_us = cli_now_us();
	OutboxRow	row;
	bool		misdirected = false;

	if (source == NULL)
	{
		fprintf(stderr, "outbox-replay: %s\n", error);
		return CLI_SOURCE;
	}
	if (source->first_position > 1 && source->first_position > options->filter.from_position && options->behind == 0)
		fprintf(stderr, "outbox-replay: warning: database \"%s\" begins at position %lld in the table. If it had another name before, give --routes-from\n",
				options->database, (long long) source->first_position);
	while (!cli_interrupted && (got = source->next(source, &row)) == OUTBOX_SOURCE_ROW)
	{
		misdirected = !check_route(options, &row);
		if (misdirected)
			break;
		check_text(envelope, &row);
		if (!outbox_replay_survey_add(result, &row))
		{
			fprintf(stderr, "outbox-replay: out of memory\n");
			break;
		}
		if (!options->quiet)
			cli_show_progress("counted", result->all.events, -1, since_us, false);
	}
	if (!options->quiet && result->all.events > 0)
		cli_show_progress("counted", result->all.events, -1, since_us, true);
	if (got == OUTBOX_SOURCE_FAILED)
		fprintf(stderr, "outbox-replay: %s\n", source->error);
	else if (outbox_replay_has_end(&options->filter) && source->last_position > 0 &&
			 options->filter.to_position > source->last_position && options->filter.to_time > source->last_time)
	{
		fprintf(stderr, "outbox-replay: the archive ends before the requested end. Give --to-position %lld, and replay any later events with --from-database\n",
				(long long) source->last_position);
		got = OUTBOX_SOURCE_FAILED;
	}
	source->close(source);
	if (misdirected)
		return CLI_USAGE;
	return cli_interrupted ? CLI_INTERRUPTED : got == OUTBOX_SOURCE_END ? CLI_DONE :
																		  CLI_SOURCE;
}

static int
dry_run(const CliOptions *options, const OutboxEnvelope *envelope)
{
	OutboxReplaySurvey counts = {{0}};
	int			exit_code = survey(options, envelope, &counts);

	if (exit_code == CLI_DONE)
	{
		printf("%-40s %12s %14s %19s %19s  %-27s  %s\n", "event type", "events", "bytes", "first position", "last position", "first", "last");
		for (int i = 0; i < counts.type_count; i++)
			print_count(counts.types[i].event_type, &counts.types[i]);
		print_count("all", &counts.all);
		if (counts.all.events == 0)
			cli_explain_nothing(options, envelope);
	}
	outbox_replay_survey_free(&counts);
	return exit_code;
}

static int
replay(const CliOptions *options, const OutboxEnvelope *envelope)
{
	OutboxReplaySurvey counts = {{0}};
	int64_t		total = -1;

	/* An archive is read to its end first, so that a fork or a gap is found before anything is sent. A bar needs to know its end. */
	if (options->from_database == NULL || (!options->quiet && cli_has_terminal()))
	{
		int			exit_code = survey(options, envelope, &counts);

		total = counts.all.events;
		outbox_replay_survey_free(&counts);
		if (exit_code != CLI_DONE && !options->quiet)
			printf("batch %s: 0 events, nothing was sent\n", options->batch_id);
		if (exit_code != CLI_DONE)
			return exit_code;
	}
	return cli_play(options, envelope, total);
}

int
main(int argc, char **argv)
{
	struct sigaction action = {.sa_handler = interrupt};
	int			exit_code;
	CliOptions	options = {
		.filter = {.from_time = INT64_MIN, .to_time = INT64_MAX, .from_position = 0, .to_position = INT64_MAX},
		.broker = {
			.client_name = "outbox-replay",
			.duplicate_window_ms = 2 * 60 * 1000,
			.ack_timeout_ms = 5000,
			.connect_timeout_ms = 5000,
			.reconnect_base_ms = 100,
			.reconnect_max_ms = 5000,
			.max_in_flight = 1024,
		},
	};

	cli_program = "outbox-replay";
	if (!cli_parse(argc, argv, &options, &exit_code))
		return exit_code;
	sigaction(SIGINT, &action, NULL);
	sigaction(SIGTERM, &action, NULL);
	signal(SIGPIPE, SIG_IGN);
	if (options.from_clickhouse != NULL && (exit_code = cli_ask_table(&options)) != CLI_DONE)
		return exit_code;
	if (!cli_make_envelope(&options))
		return CLI_SOURCE;
	cli_choose_topic(&options, &cli_envelope);
	exit_code = options.dry_run ? dry_run(&options, &cli_envelope) : replay(&options, &cli_envelope);
	/* Threads of the NATS client may be about to end, and must not see OpenSSL's exit handlers run. */
	(void) fflush(NULL);
	_exit(exit_code);
}
