/*
 * cli_guess.c
 *	  Asks the source what the arguments leave open: whose events are meant,
 *	  what --topic stands for, and why nothing matches.
 */
#include <stdio.h>
#include <string.h>

#include "history/clickhouse.h"
#include "tools/cli/cli.h"
#include "wire/filter_advice.h"
#include "wire/subject.h"

#define DAY_US INT64_C(86400000000)
#define WARNING "outbox-replay: warning: no event matches"

static OutboxClickhouse table; /* of --from-clickhouse */

/* What the first events of a filter show. */
typedef struct Sample
{
	int			events;
	int64_t		position;		/* these four are of the first event */
	const char *subject_template;
	char		time[64];
	char		subject[OUTBOX_SUBJECT_BUFFER];
	char		advice[OUTBOX_SUBJECT_BUFFER]; /* --topic as it matches one of them; empty if there is none */
} Sample;

static const char *
template_of(const OutboxEnvelope *envelope, const OutboxRow *row)
{
	const OutboxRoute *route = outbox_route_choose(&envelope->routes, row->aggregate_type, row->aggregate_id);

	return route != NULL ? route->subject_template : envelope->subject_template;
}

/* Without an example, the topic may be meant for any template. */
static bool
advise_by_any_template(const OutboxEnvelope *envelope, const char *topic, char advice[OUTBOX_SUBJECT_BUFFER])
{
	bool		found = outbox_filter_advice(envelope->subject_template, topic, "", "", advice);

	for (int i = 0; i < envelope->routes.count && !found; i++)
		found = outbox_filter_advice(envelope->routes.routes[i].subject_template, topic, "", "", advice);
	return found;
}

static void
add_to_sample(Sample *sample, const char *topic, const OutboxEnvelope *envelope, const OutboxRow *row)
{
	char		buffer[OUTBOX_SUBJECT_BUFFER];
	char		advice[OUTBOX_SUBJECT_BUFFER];
	const char *subject = outbox_envelope_subject(envelope, row, buffer);

	if (subject == NULL)
		subject = "";
	if (sample->events++ == 0)
	{
		sample->position = row->position;
		sample->subject_template = template_of(envelope, row);
		outbox_encode_time(row->created_at, sample->time);
		snprintf(sample->subject, sizeof(sample->subject), "%s", subject);
	}
	if (topic != NULL && outbox_filter_advice(template_of(envelope, row), topic, row->aggregate_type, row->aggregate_id, advice) &&
		outbox_pause_matches(advice, subject))
		memcpy(sample->advice, advice, sizeof(advice));
}

/* Reads so many events of another filter, without regard to --behind. Returns false if the source fails first. */
static bool
take_sample(const CliOptions *options, const OutboxEnvelope *envelope, const OutboxReplayFilter *filter, int limit, Sample *sample)
{
	CliOptions	other = *options;
	char		error[OUTBOX_SOURCE_TEXT_SIZE];
	OutboxSourceResult got = OUTBOX_SOURCE_FAILED;
	OutboxReplaySource *source;
	OutboxRow	row;

	memset(sample, 0, sizeof(*sample));
	other.filter = *filter;
	cli_database_forget(cli_database);
	source = cli_open(&other, envelope, 0, error);
	while (source != NULL && !cli_interrupted && sample->events < limit && (got = source->next(source, &row)) == OUTBOX_SOURCE_ROW)
		add_to_sample(sample, options->filter.subject, envelope, &row);
	if (source != NULL)
		source->close(source);
	cli_database_forget(cli_database);
	return got != OUTBOX_SOURCE_FAILED;
}

/* Returns 0, 1, 2 for more databases in the table, or -1. The text is their names, with commas between them. */
static int
list_databases(OutboxClickhouse *server, char text[OUTBOX_SOURCE_TEXT_SIZE])
{
	const char *row = outbox_clickhouse_select(server, "least(uniqExact(database), 2), arrayStringConcat(arraySort(groupUniqArray(database)), ',') FROM %s", server->table);

	if (row == NULL || strlen(row) < 2)
		return -1;
	snprintf(text, OUTBOX_SOURCE_TEXT_SIZE, "%s", row + 2);
	return row[0] - '0';
}

int
cli_ask_table(CliOptions *options)
{
	static char	names[OUTBOX_SOURCE_TEXT_SIZE];
	bool		needs_streams = options->routes_from == NULL && !options->dry_run;
	int			count = 0;

	if (!outbox_clickhouse_open(&table, options->from_clickhouse, cli_go_on) ||
		(options->database == NULL && (count = list_databases(&table, names)) < 0) ||
		(needs_streams && !outbox_clickhouse_has_column(&table, "stream", &options->table_has_streams)))
	{
		fprintf(stderr, "outbox-replay: could not read from ClickHouse: %s\n", table.error);
		return cli_interrupted ? CLI_INTERRUPTED : CLI_SOURCE;
	}
	if (count > 1)
	{
		(void) cli_complain("--from-clickhouse needs --database, since the table has events of several: %s", names);
		return CLI_USAGE;
	}
	if (options->database == NULL)
		options->database = names;
	if (needs_streams && !options->table_has_streams)
		fprintf(stderr, "outbox-replay: warning: the table does not record streams, so all events go to \"%s\". If the database has routes, give --routes-from\n",
				options->broker.stream);
	return CLI_DONE;
}

/* Subjects come first, so that a command that has sent events under version 1.0.0 sends the same ones. */
void
cli_choose_topic(CliOptions *options, const OutboxEnvelope *envelope)
{
	OutboxReplayFilter by_type = options->filter;
	Sample		sample;

	if (by_type.subject == NULL || !take_sample(options, envelope, &options->filter, 1, &sample) || sample.events > 0)
		return;
	by_type.subject_is_type = true;
	if (take_sample(options, envelope, &by_type, 1, &sample) && sample.events == 0)
		return;
	options->filter = by_type;
	if (!options->quiet)
		fprintf(stderr, "outbox-replay: no subject matches \"%s\", so it is used as an event type\n", by_type.subject);
}

/* Each of these three prints the warning and returns true if its options are the cause. */
static bool
blame_times(const CliOptions *options, const OutboxEnvelope *envelope)
{
	OutboxReplayFilter filter = options->filter;
	Sample		sample;

	if (filter.from_time == filter.to_time && filter.to_time % DAY_US == 0)
	{
		fprintf(stderr, WARNING ": --from and --to are the same instant. A date alone is its midnight; for a whole day, give the next day as --to\n");
		return true;
	}
	if (filter.from_time == INT64_MIN && filter.to_time == INT64_MAX)
		return false;
	filter.from_time = INT64_MIN;
	filter.to_time = INT64_MAX;
	(void) take_sample(options, envelope, &filter, 1, &sample);
	filter.subject_is_type = true;
	if (sample.events == 0 && filter.subject != NULL)
		(void) take_sample(options, envelope, &filter, 1, &sample);
	if (sample.events > 0)
		fprintf(stderr, WARNING " between --from and --to; without them, the first is from %s. A time without an offset is UTC, and a date alone is its midnight\n",
				sample.time);
	return sample.events > 0;
}

static bool
blame_topic(const CliOptions *options, const OutboxEnvelope *envelope)
{
	OutboxReplayFilter filter = options->filter;
	const char *topic = filter.subject;
	Sample		sample;

	if (topic == NULL)
		return false;
	filter.subject = NULL;
	(void) take_sample(options, envelope, &filter, OUTBOX_ADVICE_EXAMPLES, &sample);
	if (sample.advice[0] != '\0' || advise_by_any_template(envelope, topic, sample.advice))
	{
		fprintf(stderr, WARNING " --topic \"%s\". Values in subjects are percent-encoded: use --topic \"%s\"\n", topic, sample.advice);
		return true;
	}
	if (sample.events > 0)
		fprintf(stderr, WARNING " --topic \"%s\", by subject or by type. By the template \"%s\", subjects look like \"%s\"\n", topic,
				sample.subject_template, sample.subject);
	return sample.events > 0;
}

static bool
blame_filters(const CliOptions *options, const OutboxEnvelope *envelope)
{
	OutboxReplayFilter all = {.from_time = INT64_MIN, .to_time = INT64_MAX, .to_position = INT64_MAX};
	Sample		sample;

	if (take_sample(options, envelope, &all, 1, &sample) && sample.events == 0)
		return false;
	fprintf(stderr, WARNING " all of the filters. Types and ids are compared exactly; a dry run without filters lists types, positions and times\n");
	return true;
}

void
cli_explain_nothing(const CliOptions *options, const OutboxEnvelope *envelope)
{
	char		databases[OUTBOX_SOURCE_TEXT_SIZE];
	Sample		sample;

	if (options->behind > 0 && take_sample(options, envelope, &options->filter, 1, &sample) && sample.events > 0)
		fprintf(stderr, WARNING " after --behind %lld; the first that matches is at position %lld\n", (long long) options->behind,
				(long long) sample.position);
	else if (blame_times(options, envelope) || blame_topic(options, envelope) || blame_filters(options, envelope))
		return;
	else if (options->from_clickhouse != NULL && list_databases(&table, databases) > 0)
		fprintf(stderr, WARNING ": the table has no published events of database \"%s\". Its databases are: %s\n", options->database, databases);
	else
		fprintf(stderr, WARNING ": the source has no published events\n");
}
