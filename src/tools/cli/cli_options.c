/*
 * cli_options.c
 *	  The arguments of outbox-replay, and its help.
 */
#include <getopt.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "tools/cli/cli.h"
#include "wire/encode.h"
#include "wire/stream_config.h"
#include "wire/url.h"

static const char help[] =
	"outbox-replay sends published events of an outbox again to NATS JetStream.\n"
	"\n"
	"Usage: outbox-replay SOURCE [FILTER]... [--to-nats URL [--stream NAME]] [OPTION]...\n"
	"\n"
	"Source:\n"
	"  --from-archive DIR         files of outbox.archive_directory\n"
	"  --from-database CONNINFO   connection string of a database with the extension\n"
	"  --from-clickhouse URL      http[s]://[user[:password]@]host[:port]/[database/]table\n"
	"  --database NAME            database to replay, if the archive or the table has several\n"
	"  --routes-from CONNINFO     a database with the routes and settings for an archive's events\n"
	"\n"
	"Filters (an event must match all of them; ranges include both ends):\n"
	"  --topic PATTERN            subject filter with * and >; used as an event type if no subject matches\n"
	"  --event-type TYPE, --aggregate-type TYPE, --aggregate-id ID\n"
	"  --from TIME, --to TIME     time of enqueueing, such as 2024-10-27T08:30:00+02:00; the default zone is UTC,\n"
	"                             and a date alone is its midnight\n"
	"  --from-position N, --to-position N\n"
	"\n"
	"Target:\n"
	"  --to-nats URL              nats:// or tls://, optionally with user:password@ or token@;\n"
	"                             without this option, events are only counted\n"
	"  --stream NAME              stream that must store the events; also --nats-stream;\n"
	"                             without it, each event goes where its route leads\n"
	"  --subject-prefix PREFIX    put PREFIX and a dot before each subject\n"
	"  --create-stream            create the stream if it is missing\n"
	"  --stream-config JSON       configuration of a new stream, as in outbox.stream_config\n"
	"  --creds FILE, --nkey FILE, --login-file FILE\n"
	"  --tls-ca FILE, --tls-cert FILE, --tls-key FILE\n"
	"  --tls-first                begin TLS before the server's greeting (handshake_first)\n"
	"  --js-domain DOMAIN, --js-api-prefix PREFIX\n"
	"                             reach a stream in another domain or account\n"
	"  --inbox-prefix PREFIX      prefix of the reply subjects\n"
	"\n"
	"Options:\n"
	"  --rate N                   send at most N events per second\n"
	"  --dry-run                  only count the events\n"
	"  --batch-id UUID            reuse an earlier replay's id, so that the stream can drop duplicates\n"
	"  --behind N                 continue after position N\n"
	"  --stored TEXT              also check the events up to there; a stopped replay prints this value\n"
	"  --subject-template T       template for events without a subject of their own\n"
	"  --cloudevents-source TEXT  value of the header ce-source\n"
	"  --envelope MODE            binary, structured or bare\n"
	"  --ack-timeout TIME, --connect-timeout TIME   such as 500ms, 5s or 2min\n"
	"  --quiet                    print errors and warnings only\n"
	"  --help, --version\n"
	"\n"
	"Exit codes: 0 success, 1 wrong arguments, 2 the events can't be read, 3 NATS can't be reached,\n"
	"4 an event was refused or removed, 130 interrupted.\n";

typedef enum OptionKind
{
	OPTION_TEXT,
	OPTION_JSON,
	OPTION_TIME,
	OPTION_NUMBER,
	OPTION_DURATION,
	OPTION_BATCH_ID,
	OPTION_FLAG, /* from here on, an option takes no value */
	OPTION_HELP,
	OPTION_VERSION
} OptionKind;

typedef struct Option
{
	const char *name;
	OptionKind kind;
	size_t offset; /* of the member of CliOptions, whose type follows from the kind */
	int64_t min; /* of a number */
	int64_t max;
} Option;

#define MEMBER(name) .offset = offsetof(CliOptions, name)

static const Option known[] = {
	{"from-archive", OPTION_TEXT, MEMBER(from_archive)},
	{"from-clickhouse", OPTION_TEXT, MEMBER(from_clickhouse)},
	{"from-database", OPTION_TEXT, MEMBER(from_database)},
	{"database", OPTION_TEXT, MEMBER(database)},
	{"routes-from", OPTION_TEXT, MEMBER(routes_from)},
	{"topic", OPTION_TEXT, MEMBER(filter.subject)},
	{"event-type", OPTION_TEXT, MEMBER(filter.event_type)},
	{"aggregate-type", OPTION_TEXT, MEMBER(filter.aggregate_type)},
	{"aggregate-id", OPTION_TEXT, MEMBER(filter.aggregate_id)},
	{"from", OPTION_TIME, MEMBER(filter.from_time)},
	{"to", OPTION_TIME, MEMBER(filter.to_time)},
	{"from-position", OPTION_NUMBER, MEMBER(filter.from_position), 1, INT64_MAX},
	{"to-position", OPTION_NUMBER, MEMBER(filter.to_position), 1, INT64_MAX},
	{"to-nats", OPTION_TEXT, MEMBER(broker.url)},
	{"stream", OPTION_TEXT, MEMBER(broker.stream)},
	{"nats-stream", OPTION_TEXT, MEMBER(broker.stream)},
	{"subject-prefix", OPTION_TEXT, MEMBER(subject_prefix)},
	{"create-stream", OPTION_FLAG, MEMBER(broker.stream_create)},
	{"stream-config", OPTION_JSON, MEMBER(broker.stream_config)},
	{"creds", OPTION_TEXT, MEMBER(broker.credentials_file)},
	{"nkey", OPTION_TEXT, MEMBER(broker.nkey_seed_file)},
	{"login-file", OPTION_TEXT, MEMBER(broker.login_file)},
	{"tls-ca", OPTION_TEXT, MEMBER(broker.tls_ca_file)},
	{"tls-cert", OPTION_TEXT, MEMBER(broker.tls_cert_file)},
	{"tls-key", OPTION_TEXT, MEMBER(broker.tls_key_file)},
	{"tls-first", OPTION_FLAG, MEMBER(broker.tls_handshake_first)},
	{"js-domain", OPTION_TEXT, MEMBER(broker.jetstream_domain)},
	{"js-api-prefix", OPTION_TEXT, MEMBER(broker.jetstream_api_prefix)},
	{"inbox-prefix", OPTION_TEXT, MEMBER(broker.inbox_prefix)},
	{"rate", OPTION_NUMBER, MEMBER(rate), 1, 10000000},
	{"dry-run", OPTION_FLAG, MEMBER(dry_run)},
	{"batch-id", OPTION_BATCH_ID, MEMBER(batch_id)},
	{"behind", OPTION_NUMBER, MEMBER(behind), 0, INT64_MAX},
	{"stored", OPTION_TEXT, MEMBER(stored)},
	{"subject-template", OPTION_TEXT, MEMBER(subject_template)},
	{"cloudevents-source", OPTION_TEXT, MEMBER(source)},
	{"envelope", OPTION_TEXT, MEMBER(envelope)},
	{"ack-timeout", OPTION_DURATION, MEMBER(broker.ack_timeout_ms)},
	{"connect-timeout", OPTION_DURATION, MEMBER(broker.connect_timeout_ms)},
	{"quiet", OPTION_FLAG, MEMBER(quiet)},
	{.name = "help", .kind = OPTION_HELP},
	{.name = "version", .kind = OPTION_VERSION},
};

#define OPTION_COUNT (sizeof(known) / sizeof(known[0]))

/* getopt_long() returns this plus the option's index. It would accept an ambiguous abbreviation of options with equal values. */
#define FIRST_OPTION 256

static bool
take_option(const Option *option, const char *text, CliOptions *options, int *exit_code)
{
	void *member = (char *) options + option->offset;
	char complaint[OUTBOX_STREAM_COMPLAINT_SIZE];
	int64_t ms = 0;

	switch (option->kind)
	{
		case OPTION_TEXT:
			*(const char **) member = text;
			return text[0] != '\0' || cli_complain("--%s has no value", option->name);
		case OPTION_JSON:
			*(const char **) member = text;
			return outbox_stream_config_check(text, complaint) || cli_complain("--%s is invalid: %s", option->name, complaint);
		case OPTION_FLAG:
			*(bool *) member = true;
			return true;
		case OPTION_TIME:
			return outbox_read_time(text, member, NULL) ||
				cli_complain("--%s must be a time such as 2024-10-27T08:30:00+02:00 or \"2024-10-27 06:30 UTC\", not \"%s\"", option->name, text);
		case OPTION_NUMBER:
			return cli_read_number(option->name, text, option->min, option->max, member);
		case OPTION_DURATION:
			if (!cli_read_duration(option->name, text, &ms))
				return false;
			*(int *) member = (int) ms;
			return true;
		case OPTION_BATCH_ID:
			snprintf(options->batch_id, sizeof(options->batch_id), "%s", text);
			return (strlen(text) == 36 && strspn(text, "0123456789abcdefABCDEF-") == 36) ||
				cli_complain("--%s must be a UUID, not \"%s\"", option->name, text);
		default:
			fputs(option->kind == OPTION_HELP ? help : "outbox-replay " OUTBOX_VERSION "\n", stdout);
			*exit_code = CLI_DONE;
			return false;
	}
}

/* Tokens without blanks; wildcards only if they may be there, and ">" only at the end. */
static bool
is_subject(const char *text, bool wildcards)
{
	for (;;)
	{
		size_t		len = strcspn(text, ".");

		if (len == 0 || memchr(text, ' ', len) != NULL)
			return false;
		if (!wildcards && (memchr(text, '*', len) != NULL || memchr(text, '>', len) != NULL))
			return false;
		if (memchr(text, '>', len) != NULL && (len > 1 || text[len] != '\0'))
			return false;
		if (len > 1 && memchr(text, '*', len) != NULL)
			return false;
		if (text[len] == '\0')
			return true;
		text += len + 1;
	}
}

static bool
is_stream(const char *name)
{
	for (const char *c = name; *c != '\0'; c++)
	{
		if (*c <= ' ' || *c > '~' || strchr(".*>/\\", *c) != NULL)
			return false;
	}
	return name[0] != '\0' && strlen(name) < BROKER_TEXT_SIZE;
}

/* What makes no sense together. */
static bool
check(const CliOptions *options)
{
	const OutboxReplayFilter *filter = &options->filter;
	OutboxEnvelopeMode mode;
	const char *complaint;

	if ((options->from_archive != NULL) + (options->from_clickhouse != NULL) + (options->from_database != NULL) != 1)
		return cli_complain("exactly one of --from-archive, --from-clickhouse and --from-database is needed");
	if (options->from_database != NULL && options->routes_from != NULL)
		return cli_complain("--routes-from is for archives: --from-database uses the routes of its own database");
	if (filter->from_time > filter->to_time)
		return cli_complain("the time range ends before it begins");
	if (filter->from_position > filter->to_position)
		return cli_complain("the range of positions ends before it begins");
	if (filter->aggregate_id != NULL && filter->aggregate_type == NULL)
		return cli_complain("--aggregate-id needs --aggregate-type: ids are unique within a type only");
	if (filter->subject != NULL && !is_subject(filter->subject, true))
		return cli_complain("--topic \"%s\" is not a valid pattern", filter->subject);
	if (options->subject_prefix != NULL && !is_subject(options->subject_prefix, false))
		return cli_complain("--subject-prefix \"%s\" is not the beginning of a subject", options->subject_prefix);
	if (options->subject_prefix != NULL && strlen(options->subject_prefix) > CLI_MAX_PREFIX)
		return cli_complain("--subject-prefix is too long");
	if (options->subject_template != NULL && (complaint = outbox_encode_check_template(options->subject_template)) != NULL)
		return cli_complain("--subject-template %s", complaint);
	if (options->envelope != NULL && !outbox_envelope_mode(options->envelope, &mode))
		return cli_complain("--envelope must be binary, structured or bare");
	if (options->stored != NULL && !outbox_run_recall(NULL, options->stored))
		return cli_complain("--stored must be the value that a stopped replay has printed");
	if (options->broker.url == NULL)
		return true;
	if (options->behind > 0 && options->batch_id[0] != '\0' && options->stored == NULL)
		fprintf(stderr, "outbox-replay: warning: without --stored, only the events after --behind are checked in the stream\n");
	if (!outbox_url_check_list(options->broker.url))
		return cli_complain("--to-nats must be a list of NATS URLs with commas between them, such as nats://nats.example.com:4222");
	if (options->broker.stream == NULL && options->from_database == NULL && options->routes_from == NULL)
		return cli_complain("--to-nats needs --stream, or --routes-from to send each event where its route leads");
	if (options->broker.stream != NULL && !is_stream(options->broker.stream))
		return cli_complain("\"%s\" is not the name of a stream", options->broker.stream);
	return true;
}

static void
make_batch_id(char *text)
{
	uint8_t		uuid[16];

	if (getrandom(uuid, sizeof(uuid), 0) != sizeof(uuid))
		memset(uuid, 0, sizeof(uuid));
	uuid[6] = (uint8_t) (uuid[6] % 16 | 0x40);
	uuid[8] = (uint8_t) (uuid[8] % 64 | 0x80);
	outbox_encode_uuid(uuid, text);
}

bool
cli_parse(int argc, char **argv, CliOptions *options, int *exit_code)
{
	struct option long_options[OPTION_COUNT + 1] = {{0}};
	int option;

	*exit_code = CLI_USAGE;
	for (size_t i = 0; i < OPTION_COUNT; i++)
		long_options[i] = (struct option) {known[i].name, known[i].kind < OPTION_FLAG ? required_argument : no_argument, NULL, FIRST_OPTION + (int) i};
	while ((option = getopt_long(argc, argv, "", long_options, NULL)) != -1)
	{
		if (option < FIRST_OPTION)
			return cli_suggest_help();
		if (!take_option(&known[option - FIRST_OPTION], optarg, options, exit_code))
			return false;
	}
	if (optind < argc)
		return cli_complain("unexpected argument \"%s\"; put a value with spaces in quotes", argv[optind]);
	if (!check(options))
		return false;
	if (options->from_database != NULL)
		options->routes_from = options->from_database;
	if (options->batch_id[0] == '\0')
		make_batch_id(options->batch_id);
	if (options->broker.url == NULL)
		options->dry_run = true;
	return true;
}
