/*
 * cli.h
 *	  What the files of the command outbox-replay share.
 */
#ifndef OUTBOX_CLI_H
#define OUTBOX_CLI_H

#include "publish/broker.h"
#include "history/replay_gap.h"
#include "history/replay_run.h"
#include "tools/cli_common.h"

/* Exit codes; they are in the manual. */
enum
{
	CLI_DONE = 0,
	CLI_USAGE = 1,
	CLI_SOURCE = 2,				/* the events can't be read */
	CLI_TARGET = 3,				/* NATS can't be reached */
	CLI_REFUSED = 4,			/* a message was refused */
	CLI_INTERRUPTED = 130
};

/* The longest --subject-prefix, in bytes. */
#define CLI_MAX_PREFIX 2040

typedef struct CliOptions
{
	/* One of these. */
	const char *from_archive;
	const char *from_clickhouse;
	const char *from_database;

	const char *database;		/* of an archive or a table with several */
	const char *routes_from;	/* the database that has the routes and settings; NULL: they are unknown */
	bool		table_has_streams;	/* the ClickHouse table's column "stream" is read */
	OutboxReplayFilter filter;
	const char *subject_template;	/* NULL: the database's, or the default */
	const char *source;			/* ce-source; NULL: as well */
	const char *envelope;		/* NULL: as well */
	const char *subject_prefix;

	BrokerConfig broker;		/* url NULL: a dry run */
	bool		dry_run;
	bool		quiet;
	int64_t		rate;
	char		batch_id[37];
	int64_t		behind;			/* continue after this position */
	const char *stored;			/* what the streams have acknowledged up to there; NULL: unknown */
} CliOptions;

/* cli_options.c: false: the command has an exit code already. */
extern bool cli_parse(int argc, char **argv, CliOptions *options, int *exit_code);

/* cli_database.c: the settings of a database that matter; NULL: error says why not. */
typedef struct CliDatabase CliDatabase;
extern CliDatabase *cli_database_connect(const char *conninfo, char error[OUTBOX_SOURCE_TEXT_SIZE]);
extern const char *cli_database_value(CliDatabase *database, const char *query);
extern OutboxReplaySource *cli_database_open(CliDatabase *database, const OutboxReplayFilter *filter, const OutboxEnvelope *envelope,
											 int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE]);

/* Reads the routes, whose texts stay for the life of the process. If it returns false, the error says why. */
extern bool cli_database_routes(CliDatabase *database, OutboxRouteList *routes, char error[OUTBOX_SOURCE_TEXT_SIZE]);

/* Returns the ranges that the database has removed, for the life of the process; none if the role may not read them. */
extern OutboxKnownRanges cli_database_ranges(CliDatabase *database);

/* Makes the next source that is opened count the events again, as another filter needs. NULL is allowed. */
extern void cli_database_forget(CliDatabase *database);

/* cli_guess.c: asks a ClickHouse table for its only database, and whether it records streams. Returns an exit code. */
extern int	cli_ask_table(CliOptions *options);

/* Lets --topic stand for event types if it matches those and no subject. */
extern void cli_choose_topic(CliOptions *options, const OutboxEnvelope *envelope);

/* Says on stderr that no event matches, and the likely cause. */
extern void cli_explain_nothing(const CliOptions *options, const OutboxEnvelope *envelope);

/* cli_source.c: how messages are made. The options win, then the database's settings, then those of an archive file. */
extern OutboxEnvelope cli_envelope;
extern bool cli_make_envelope(CliOptions *options);

/* cli_play.c: sends the events; returns the exit code. total: -1: not counted. */
extern int	cli_play(const CliOptions *options, const OutboxEnvelope *envelope, int64_t total);
extern volatile int cli_interrupted;
extern bool cli_go_on(void *arg);
extern CliDatabase *cli_database; /* of --from-database or --routes-from, once it is connected */

/* Opens the source, behind a position; NULL: error says why not. */
extern OutboxReplaySource *cli_open(const CliOptions *options, const OutboxEnvelope *envelope, int64_t behind,
									char error[OUTBOX_SOURCE_TEXT_SIZE]);

/* cli_progress.c: how far it is, on a terminal. */
extern bool cli_has_terminal(void);
extern void cli_show_progress(const char *verb, int64_t done, int64_t total, int64_t since_us, bool last);

#endif							/* OUTBOX_CLI_H */
