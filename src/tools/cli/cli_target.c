/*
 * cli_target.c
 *	  Connects to the streams of a replay, and checks that their routes are known.
 *
 * The routes come from a database. An archive only shows that its database had
 * routes, which is enough to refuse a replay that would ignore them.
 */
#include <stdio.h>
#include <string.h>

#include "history/replay_clickhouse.h"
#include "tools/cli/cli.h"

Broker *
cli_target_connect(const CliOptions *options, const OutboxRunTarget *target)
{
	BrokerConfig config = options->broker;
	Broker	   *broker = broker_create();

	if (options->subject_prefix == NULL && target->route != NULL && config.stream_config == NULL)
		config.stream_config = target->route->stream_config;
	config.stream = target->stream;
	config.stream_subjects = target->subjects;
	if (broker == NULL || broker_configure(broker, &config))
		return broker;
	(void) broker_destroy(broker, 0);
	return NULL;
}

int
cli_target_check_source(CliOptions *options)
{
	OutboxClickhouseWish wish = {.url = options->from_clickhouse, .filter = &options->filter, .go_on = cli_go_on};
	char		error[OUTBOX_SOURCE_TEXT_SIZE];

	if (options->from_clickhouse == NULL || options->routes_from != NULL || options->dry_run)
		return CLI_DONE;
	if (!outbox_replay_clickhouse_has_streams(&wish, &options->table_has_streams, error))
	{
		fprintf(stderr, "outbox-replay: %s\n", error);
		return cli_interrupted ? CLI_INTERRUPTED : CLI_SOURCE;
	}
	if (!options->table_has_streams)
		fprintf(stderr, "outbox-replay: warning: the table does not record streams, so all events go to \"%s\". If the database has routes, give --routes-from\n",
				options->broker.stream);
	return CLI_DONE;
}

/* A user who gives the template knows the route. The event may then go back to its own stream, or into a copy with a prefix. */
bool
cli_target_check_event(const CliOptions *options, const OutboxRow *row)
{
	if (row->stream == NULL || options->routes_from != NULL || options->dry_run)
		return true;
	if (options->subject_template != NULL && (options->subject_prefix != NULL || strcmp(row->stream, options->broker.stream) == 0))
		return true;
	return cli_complain("position %lld comes from a database with routes, and went to stream \"%s\". "
						"Give --routes-from, or replay one stream's events with its --stream and --subject-template",
						(long long) row->position, row->stream[0] != '\0' ? row->stream : "(unknown)");
}
