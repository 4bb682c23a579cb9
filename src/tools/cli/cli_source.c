/*
 * cli_source.c
 *	  Opens the source of events that the options name, and finds the settings of its messages.
 */
#include <string.h>

#include "history/replay_archive.h"
#include "tools/cli/cli.h"
#include "wire/encode.h"

#define DEFAULT_TEMPLATE "outbox.{aggregate_type}.{aggregate_id}.{event_type}"

volatile int cli_interrupted = 0;
CliDatabase *cli_database = NULL;
OutboxEnvelope cli_envelope;

static const CliOptions *given;
static OutboxKnownRanges known;

bool
cli_go_on(void *arg)
{
	(void) arg;
	return !cli_interrupted;
}

static const char *
first_of(const char *wanted, const char *fallback)
{
	return wanted != NULL && wanted[0] != '\0' ? wanted : fallback;
}

/* An older file has no settings, and neither has a source without files. */
static void
use_settings(const ArchiveManifest *manifest)
{
	static ArchiveManifest kept;
	static bool has_warned;

	kept = *manifest;
	if (kept.subject_template[0] == '\0' || outbox_encode_check_template(kept.subject_template) != NULL)
	{
		snprintf(kept.subject_template, sizeof(kept.subject_template), DEFAULT_TEMPLATE);
		if (!has_warned && given->subject_template == NULL && !given->dry_run)
			fprintf(stderr, "outbox-replay: warning: the archive does not record the settings of its messages, so the defaults are used. "
							"If the database has others, give --routes-from, or --subject-template, --envelope and --cloudevents-source\n");
		has_warned = true;
	}
	if (kept.source[0] == '\0')
		outbox_envelope_source(kept.database, kept.source, sizeof(kept.source));
	cli_envelope.subject_template = first_of(given->subject_template, kept.subject_template);
	cli_envelope.source = first_of(given->source, kept.source);
	(void) outbox_envelope_mode(first_of(given->envelope, first_of(kept.envelope, "binary")), &cli_envelope.mode);
}

/*
 * Returns whether the database has the kit. Its outbox.events has other positions than the messages had, and only the
 * sidecar knows their settings. So even a count would describe another replay than the one that is possible.
 */
static bool
has_kit(CliDatabase *database)
{
	return cli_database_value(database, "SELECT 1 FROM pg_class WHERE relname = 'source_version' AND relnamespace = to_regnamespace('outbox')"
										" AND NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'outbox')") != NULL;
}

/* Connects to the database, and takes from it what the options leave open. */
static bool
ask_database(CliOptions *options)
{
	char		error[OUTBOX_SOURCE_TEXT_SIZE] = "the database of --routes-from does not have the extension";

	cli_database = cli_database_connect(options->routes_from, error);
	if (cli_database != NULL && has_kit(cli_database))
	{
		fprintf(stderr, "outbox-replay: the database has the kit, not the extension. Give the database of its sidecar instead, "
						"as in \"host=DATA_DIRECTORY user=postgres\". See docs/replay.md, \"outbox-replay\"\n");
		return false;
	}
	if (cli_database == NULL || !cli_database_routes(cli_database, &cli_envelope.routes, error) ||
		(options->from_database == NULL && cli_database_value(cli_database, "SELECT 1 FROM pg_extension WHERE extname = 'outbox'") == NULL))
	{
		fprintf(stderr, "outbox-replay: %s\n", error);
		return false;
	}
	cli_envelope.stream = first_of(cli_database_value(cli_database, "SHOW outbox.stream"), cli_envelope.stream);
	options->subject_template = first_of(options->subject_template, cli_database_value(cli_database, "SHOW outbox.subject_template"));
	options->envelope = first_of(options->envelope, cli_database_value(cli_database, "SHOW outbox.envelope"));
	options->source = first_of(options->source, cli_database_value(cli_database, "SHOW outbox.cloudevents_source"));
	/* A sidecar may have it from its source. */
	options->source = first_of(options->source, cli_database_value(cli_database, "SELECT outbox.event_source()"));
	if (options->from_database != NULL)
		options->database = cli_database_value(cli_database, "SELECT current_database()");
	/* A table has no manifests, so only its database knows of missing rows and of earlier names. */
	if (options->from_clickhouse != NULL && strcmp(options->database, first_of(cli_database_value(cli_database, "SELECT current_database()"), "")) == 0)
		known = cli_database_ranges(cli_database);
	return true;
}

bool
cli_make_envelope(CliOptions *options)
{
	ArchiveManifest none = {0};

	given = options;
	cli_envelope = (OutboxEnvelope) {.stream = "OUTBOX", .subject_prefix = options->subject_prefix, .replay_id = options->batch_id};
	if (options->routes_from != NULL && !ask_database(options))
		return false;
	cli_envelope.subject_template = first_of(options->subject_template, DEFAULT_TEMPLATE);
	snprintf(none.database, sizeof(none.database), "%s", first_of(options->database, ""));
	if (options->from_archive == NULL)
		use_settings(&none);
	return true;
}

OutboxReplaySource *
cli_open(const CliOptions *options, const OutboxEnvelope *envelope, int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE])
{
	OutboxArchiveWish wish = {first_of(options->from_archive, options->from_clickhouse), options->database, &options->filter, envelope, cli_go_on,
							  known, use_settings, options->table_has_streams, NULL, NULL};

	if (options->from_database != NULL)
		return cli_database_open(cli_database, &options->filter, envelope, behind, error);
	return options->from_archive != NULL ? outbox_replay_archive_open(&wish, behind, error) : outbox_replay_clickhouse_open(&wish, behind, error);
}
