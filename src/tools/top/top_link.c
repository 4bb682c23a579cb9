/*
 * top_link.c
 *	  The connection of outbox-top: connects, asks for snapshots, makes calls,
 *	  and connects again when the server is gone. Nothing here waits: the caller
 *	  polls the socket and calls top_link_work().
 */
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tools/top/top.h"

#define RETRY_US 500000
#define ANSWER_US 30000000
#define TEXT_OID 25

/*
 * Each transaction has its own settings, because a pooler would hand those of
 * the session to the application.
 */
#define SETTINGS \
	"SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL statement_timeout = '10s'; SET LOCAL jit = off;" \
	"SET LOCAL DateStyle = ISO; SET LOCAL IntervalStyle = postgres; SET LOCAL extra_float_digits = 1;"
#define READING "SET TRANSACTION READ ONLY; SET LOCAL lock_timeout = '5s';" SETTINGS

/* A client that is suspended in a call must not keep its locks. */
#define BEGIN_CALL \
	"BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '10s';" TOP_BY_INDEX

static const char begin_reading[] = BEGIN_CALL READING;
static const char begin_writing[] = BEGIN_CALL "SET LOCAL lock_timeout = '1s';" SETTINGS;

static bool
is_calling(const TopLink *link)
{
	return link->state == LINK_BEGIN || link->state == LINK_CALL || link->state == LINK_END;
}

static bool
expects_answer(const TopLink *link)
{
	return link->state == LINK_SETUP || link->state == LINK_BUSY || is_calling(link);
}

/* The message may be link->error itself. */
static void
take_error(TopLink *link, const char *message)
{
	char		clean[TOP_ERROR_SIZE];
	char	   *end;

	top_clean(message, clean, sizeof(clean));
	end = clean + strlen(clean);
	while (end > clean && end[-1] == ' ')
		*--end = '\0';
	snprintf(link->error, sizeof(link->error), "%s", clean);
	link->refused = true;
}

/* Would write over the screen; what matters comes as an error as well. */
static void
ignore_notice(void *arg, const char *message)
{
	(void) arg;
	(void) message;
}

/* The connection ends; another attempt follows. */
static void
go_down(TopLink *link, const char *message)
{
	take_error(link, message);
	if (is_calling(link))
	{
		link->call.is_over = true;
		if (link->call.error[0] == '\0')
			strcpy(link->call.error, link->error);
	}
	PQfinish(link->connection);
	link->connection = NULL;
	top_snapshot_free(link->asked);
	link->asked = NULL;
	link->state = LINK_DOWN;
	link->until_us = cli_now_us() + RETRY_US;
}

static void
start_connecting(TopLink *link)
{
	link->attempt = top_connect_start(link->options);
	if (link->attempt < 0)
	{
		go_down(link, "could not start a thread to connect");
		return;
	}
	link->state = LINK_CONNECTING;
	link->until_us = -1;
}

/* After a statement was handed to libpq, with the result of that. */
static void
await_answer(TopLink *link, int is_sent, LinkState state)
{
	link->state = state;
	link->received = 0;
	link->refused = false;
	link->until_us = cli_now_us() + ANSWER_US;
	if (!is_sent)
		go_down(link, PQerrorMessage(link->connection));
}

/* Sends statements that only read, after those that set up their transaction. */
static void
send_reading(TopLink *link, const char *first, const char *query, LinkState state)
{
	char	   *text;

	if (asprintf(&text, "%s" READING "%s", first, query) < 0)
	{
		go_down(link, "out of memory");
		return;
	}
	await_answer(link, PQsendQuery(link->connection, text), state);
	free(text);
}

/* A database in SQL_ASCII can hold any bytes. It would refuse to send those that are no UTF-8. */
static const char *
encoding_statement(const TopLink *link)
{
	const char *encoding = PQparameterStatus(link->connection, "server_encoding");

	if (encoding != NULL && strcmp(encoding, "SQL_ASCII") == 0)
		return "SET client_encoding = 'SQL_ASCII';";
	return "SET client_encoding = 'UTF8';";
}

static void
finish_connecting(TopLink *link)
{
	link->connection = top_connect_finish(link->attempt);
	if (PQstatus(link->connection) != CONNECTION_OK)
		go_down(link, link->connection == NULL ? "out of memory" : PQerrorMessage(link->connection));
	else
	{
		(void) PQsetnonblocking(link->connection, 1);
		(void) PQsetNoticeProcessor(link->connection, ignore_notice, NULL);
		snprintf(link->where, sizeof(link->where), "%s", PQhost(link->connection) == NULL ? "" : PQhost(link->connection));
		send_reading(link, encoding_statement(link), top_setup_query, LINK_SETUP);
	}
}

/* One of the results of the setup, or of a snapshot. */
static void
take_result(TopLink *link, PGresult *result)
{
	ExecStatusType status = PQresultStatus(result);
	char		message[TOP_ERROR_SIZE];

	if (status == PGRES_TUPLES_OK && link->state == LINK_BUSY && link->received < TOP_RESULTS)
	{
		link->asked->results[link->received++] = result;
		return;
	}
	if (status != PGRES_TUPLES_OK && status != PGRES_COMMAND_OK)
		take_error(link, PQresultErrorMessage(result));
	else if (link->state == LINK_SETUP && status == PGRES_TUPLES_OK && !top_server_read(&link->server, result))
	{
		snprintf(message, sizeof(message),
				 "database \"%s\" has no extension outbox, and no kit with queues: "
				 "connect to its sidecar if it has an older kit, or else run CREATE EXTENSION outbox",
				 PQdb(link->connection));
		take_error(link, message);
	}
	PQclear(result);
}

/* All results have come. */
static void
finish_query(TopLink *link)
{
	bool		was_setup = link->state == LINK_SETUP;

	if (PQstatus(link->connection) != CONNECTION_OK || (was_setup && link->refused))
	{
		go_down(link, link->error[0] != '\0' ? link->error : PQerrorMessage(link->connection));
		return;
	}
	link->state = LINK_IDLE;
	if (was_setup)
		link->error[0] = '\0';
	else if (link->refused || link->received < TOP_RESULTS)
		top_snapshot_free(link->asked);
	else
	{
		link->error[0] = '\0';
		link->asked->at = top_double(link->asked, TOP_SUMMARY, 0, SUMMARY_EPOCH);
		top_snapshot_free(link->ready);
		link->ready = link->asked;
	}
	link->asked = NULL;
}

/* Keeps the server's words, without the context, which is of no use on the screen. */
static void
take_refusal(TopCall *call, const PGresult *result)
{
	const char *code = PQresultErrorField(result, PG_DIAG_SQLSTATE);
	const char *detail = PQresultErrorField(result, PG_DIAG_MESSAGE_DETAIL);
	const char *hint = PQresultErrorField(result, PG_DIAG_MESSAGE_HINT);

	if (code != NULL && strcmp(code, "55P03") == 0)
		hint = "Another session holds a lock. Try again.";
	if (code == NULL)
		snprintf(call->error, sizeof(call->error), "%s", PQresultErrorMessage(result));
	else
		snprintf(call->error, sizeof(call->error), "%s. %s%s%s", PQresultErrorField(result, PG_DIAG_MESSAGE_PRIMARY),
				 detail == NULL ? "" : detail, detail == NULL ? "" : " ", hint == NULL ? "" : hint);
	top_clean(call->error, call->error, sizeof(call->error));
}

static void
take_call_result(TopLink *link, PGresult *result)
{
	TopCall    *call = &link->call;
	ExecStatusType status = PQresultStatus(result);

	if (status == PGRES_TUPLES_OK && call->result == NULL)
	{
		call->result = result;
		return;
	}
	if (status != PGRES_COMMAND_OK && call->error[0] == '\0')
		take_refusal(call, result);
	else if (strcmp(PQcmdStatus(result), "COMMIT") == 0)
	{
		call->is_committed = true;
		call->is_in_doubt = false;
	}
	PQclear(result);
}

/* Whether a call has returned a count above 0, "true" or the id of a request. */
bool
top_has_effect(const PGresult *result)
{
	const char *value = PQntuples(result) == 1 ? PQgetvalue(result, 0, 0) : "";

	return value[0] != '\0' && strcmp(value, "0") != 0 && strcmp(value, "false") != 0;
}

/* A step of a call has all its results. What has changed nothing is rolled back, with all that it has prepared. */
static void
continue_call(TopLink *link)
{
	static const Oid types[TOP_PARAMETERS] = {
		TEXT_OID, TEXT_OID, TEXT_OID, TEXT_OID, TEXT_OID, TEXT_OID, TEXT_OID, TEXT_OID, TEXT_OID};
	TopCall    *call = &link->call;
	bool		is_refused = call->error[0] != '\0';

	if (PQstatus(link->connection) != CONNECTION_OK)
		go_down(link, PQerrorMessage(link->connection));
	else if (link->state == LINK_END)
	{
		call->is_over = true;
		link->state = LINK_IDLE;
	}
	else if (link->state == LINK_BEGIN && !is_refused)
	{
		const char *const *values = (const char *const *) call->parameters;

		await_answer(link, PQsendQueryParams(link->connection, call->query, TOP_PARAMETERS, types, values, NULL, NULL, 0),
					 LINK_CALL);
	}
	else
	{
		bool		commits = call->writes && !is_refused && top_has_effect(call->result);

		call->is_in_doubt = commits;
		await_answer(link, PQsendQuery(link->connection, commits ? "COMMIT" : "ROLLBACK"), LINK_END);
	}
}

static void
read_answers(TopLink *link)
{
	PGresult   *result;

	(void) PQflush(link->connection);
	if (PQconsumeInput(link->connection) == 0)
	{
		go_down(link, PQerrorMessage(link->connection));
		return;
	}
	while (!PQisBusy(link->connection))
	{
		result = PQgetResult(link->connection);
		if (result == NULL)
		{
			if (is_calling(link))
				continue_call(link);
			else
				finish_query(link);
			return;
		}
		if (is_calling(link))
			take_call_result(link, result);
		else
			take_result(link, result);
	}
}

/* Does what can be done now; called whenever the socket is ready or until_us is over. */
void
top_link_work(TopLink *link)
{
	int64_t		now_us = cli_now_us();
	bool		late = now_us >= link->until_us;

	switch (link->state)
	{
		case LINK_DOWN:
			if (late)
				start_connecting(link);
			break;
		case LINK_CONNECTING:
		{
			struct pollfd ready = top_link_socket(link);

			if (poll(&ready, 1, 0) > 0)
				finish_connecting(link);
			break;
		}
		case LINK_IDLE:
			/* what comes unasked is the connection's end */
			if (PQconsumeInput(link->connection) == 0)
				go_down(link, PQerrorMessage(link->connection));
			break;
		default:
			read_answers(link);
			if (expects_answer(link) && now_us >= link->until_us)
				go_down(link, "the server does not answer");
			break;
	}
}

/* Of an idle link only. The filter is that of TopSnapshot. */
void
top_link_ask(TopLink *link, TopViewId view, const char *filter)
{
	char	   *literal = filter[0] == '\0' ? NULL : PQescapeLiteral(link->connection, filter, strlen(filter));
	char	   *query = top_refresh_query(&link->server, view, literal == NULL ? "NULL" : literal);

	link->asked = calloc(1, sizeof(TopSnapshot));
	if (query == NULL || link->asked == NULL)
		go_down(link, "out of memory");
	else
	{
		link->asked->server = link->server;
		link->asked->view = view;
		snprintf(link->asked->filter, sizeof(link->asked->filter), "%s", filter);
		send_reading(link, "", query, LINK_BUSY);
	}
	PQfreemem(literal);
	free(query);
}

static void
clear_call(TopCall *call)
{
	free(call->query);
	for (int i = 0; i < TOP_PARAMETERS; i++)
		free(call->parameters[i]);
	PQclear(call->result);
	*call = (TopCall) {0};
}

/*
 * Begins a call on an idle link; link->call gets its outcome. The link frees the
 * query, which is NULL if memory has run out, and copies the parameters.
 */
void
top_link_call(TopLink *link, char *query, char *const *parameters, bool writes)
{
	TopCall    *call = &link->call;
	bool		is_complete = query != NULL;

	clear_call(call);
	call->query = query;
	call->writes = writes;
	for (int i = 0; i < TOP_PARAMETERS; i++)
	{
		if (parameters[i] != NULL && (call->parameters[i] = strdup(parameters[i])) == NULL)
			is_complete = false;
	}
	link->state = LINK_BEGIN;
	if (is_complete)
		await_answer(link, PQsendQuery(link->connection, writes ? begin_writing : begin_reading), LINK_BEGIN);
	else
		go_down(link, "out of memory");
}

/* What to poll for. Without a connection the socket is -1, which poll() ignores. */
struct pollfd
top_link_socket(const TopLink *link)
{
	struct pollfd wanted = {.events = POLLIN};

	if (expects_answer(link) && PQflush(link->connection) == 1)
		wanted.events |= POLLOUT;
	wanted.fd = link->state == LINK_CONNECTING ? link->attempt : PQsocket(link->connection);
	return wanted;
}

void
top_link_close(TopLink *link)
{
	PQfinish(link->connection);
	top_snapshot_free(link->asked);
	top_snapshot_free(link->ready);
	clear_call(&link->call);
}

void
top_snapshot_free(TopSnapshot *snapshot)
{
	if (snapshot == NULL)
		return;
	for (int i = 0; i < TOP_RESULTS; i++)
		PQclear(snapshot->results[i]);
	free(snapshot);
}
