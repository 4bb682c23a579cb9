/*
 * source.c
 *	  Holds the libpq connection to the source, and reads one page at a time.
 *
 * Each read is one statement that leaves nothing in the session, so a pooler may
 * give it to any backend. Values come in binary format and unconverted, so no
 * setting on either side changes them. Every wait ends at SIGTERM.
 */
#include "bridge/source.h"

#include "fmgr.h"
#include "libpq-fe.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "storage/latch.h"
#include "utils/builtins.h"
#include "utils/wait_event.h"

#include "runtime/clock.h"
#include "runtime/worker.h"

#define CONNECT_US INT64CONST(20000000)
#define MIN_READ_US INT64CONST(20000000)
#define MAX_READ_US INT64CONST(1200000000)

/* The last event of a page may have the largest payload that outbox.max_payload allows. */
#define MAX_RESULT_BYTES (4 * OUTBOX_PAGE_BYTES + 64 * 1024 * 1024)

PG_FUNCTION_INFO_V1(outbox_check_conninfo);

static PGconn *connection = NULL;
static PGresult *rows[1 + OUTBOX_PAGE_ROWS];
static int row_count = 0;

/* A password with an unescaped slash turns into a port and a database, and a whole URL may hide in dbname. */
static bool
may_hold_secret(const PQconninfoOption *option)
{
	if (option->val == NULL)
		return false;
	if (strcmp(option->keyword, "port") == 0)
		return option->val[strspn(option->val, "0123456789, ")] != '\0';
	if (strcmp(option->keyword, "dbname") == 0)
		return strpbrk(option->val, "=@") != NULL;
	return option->dispchar[0] == '*' || strncmp(option->keyword, "scram_", 6) == 0;
}

/* outbox.check_conninfo(). Its errors show neither the string nor the statement. */
Datum
outbox_check_conninfo(PG_FUNCTION_ARGS)
{
	PQconninfoOption *options = PQconninfoParse(text_to_cstring(PG_GETARG_TEXT_PP(0)), NULL);
	bool is_refused = options == NULL;

	for (const PQconninfoOption *option = options; !is_refused && option->keyword != NULL; option++)
		is_refused = may_hold_secret(option);
	PQconninfoFree(options);
	if (is_refused)
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("conninfo must be a valid connection string without a password"),
				 errdetail("It is shown in outbox.bridge_status, and is part of dumps."),
				 errhint("Put the password into the password file or a service file of the server's operating system user."),
				 errhidestmt(true), errhidecontext(true)));
	if (!superuser())
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("must be superuser to choose the source of a bridge"),
				 errdetail("The connection uses the server's own files and identity.")));
	PG_RETURN_VOID();
}

/* Returns false at the deadline. */
static bool
await_socket(int event, int64 deadline)
{
	int ready = 0;

	while ((ready & event) == 0)
	{
		int64 left = deadline - outbox_clock_now();

		outbox_worker_check(0);
		if (left <= 0)
			return false;
		ready = WaitLatchOrSocket(MyLatch, event | WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, PQsocket(connection), left / 1000 + 1,
								  PG_WAIT_EXTENSION);
		ResetLatch(MyLatch);
	}
	return true;
}

static void
ignore_notice(void *arg, const PGresult *notice)
{
}

/* The connection string overrides the keywords before it. */
static const char *
connect_to(const char *conninfo)
{
	const char *keywords[] = {"fallback_application_name", "keepalives_idle", "tcp_user_timeout", "dbname", "client_encoding", NULL};
	const char *values[] = {"outbox bridge", "10", "10000", conninfo, "SQL_ASCII", NULL};
	int64 deadline = outbox_clock_now() + CONNECT_US;
	PostgresPollingStatusType status = PGRES_POLLING_WRITING;

	connection = PQconnectStartParams(keywords, values, true);
	PQsetNoticeReceiver(connection, ignore_notice, NULL);
	while (PQstatus(connection) != CONNECTION_BAD && status != PGRES_POLLING_OK && status != PGRES_POLLING_FAILED)
	{
		if (!await_socket(status == PGRES_POLLING_READING ? WL_SOCKET_READABLE : WL_SOCKET_WRITEABLE, deadline))
			return "the source did not accept the connection in time";
		status = PQconnectPoll(connection);
	}
	return status == PGRES_POLLING_OK && PQsetnonblocking(connection, true) == 0 ? NULL : pchomp(PQerrorMessage(connection));
}

/* Waits until PQgetResult() will not. A large backlog can make one read slow, so each timeout doubles the next. */
static const char *
await_result(int64 began)
{
	static int64 patience = MIN_READ_US;
	int unsent;

	while ((unsent = PQflush(connection)) != 0 || PQisBusy(connection))
	{
		if (unsent >= 0 && !await_socket(WL_SOCKET_READABLE | (unsent > 0 ? WL_SOCKET_WRITEABLE : 0), began + patience))
		{
			patience = Min(2 * patience, MAX_READ_US);
			return "the source did not answer in time";
		}
		if (unsent < 0 || !PQconsumeInput(connection))
			return pchomp(PQerrorMessage(connection));
	}
	patience = row_count > 0 && outbox_clock_now() - began < MIN_READ_US / 2 ? MIN_READ_US : patience;
	return NULL;
}

static const char *
describe_error(const PGresult *result)
{
	const char *message = PQresultErrorField(result, PG_DIAG_MESSAGE_PRIMARY);
	const char *hint = PQresultErrorField(result, PG_DIAG_MESSAGE_HINT);

	if (message == NULL)
		return pchomp(PQerrorMessage(connection));
	return psprintf("%.500s%s%.500s", message, hint == NULL ? "" : ". ", hint == NULL ? "" : hint);
}

/* The commit can fail after the last row, so a page counts only when no further result follows. */
static const char *
receive_page(void)
{
	int64 began = outbox_clock_now();
	size_t bytes = 0;
	const char *error;
	PGresult *result;

	while ((error = await_result(began)) == NULL && (result = PQgetResult(connection)) != NULL)
	{
		bytes += PQresultMemorySize(result);
		if (PQresultStatus(result) != PGRES_SINGLE_TUPLE)
			error = PQresultStatus(result) == PGRES_TUPLES_OK ? NULL : describe_error(result);
		else if (PQnfields(result) != SOURCE_COLUMNS || row_count == lengthof(rows) ||
				 (row_count == 0 && PQgetisnull(result, 0, SOURCE_ANSWER)) || bytes > MAX_RESULT_BYTES)
			error = "the source's answer is too large, or has other columns than the kit returns";
		else
		{
			rows[row_count++] = result;
			continue;
		}
		PQclear(result);
		if (error != NULL)
		{
			/* A source that is cut off before its last message logs a lost connection too. */
			(void) await_result(began);
			break;
		}
	}
	return error == NULL && PQtransactionStatus(connection) != PQTRANS_IDLE ? "the source has not committed" : error;
}

const char *
outbox_source_read(const char *conninfo, const char *request)
{
	const char *error = connection == NULL ? connect_to(conninfo) : NULL;

	while (row_count > 0)
		PQclear(rows[--row_count]);
	if (error == NULL && PQsendQueryParams(connection, "SELECT * FROM outbox.source_read($1)", 1, NULL, &request, NULL, NULL, 1) &&
		PQsetSingleRowMode(connection))
		error = receive_page();
	else if (error == NULL)
		error = pchomp(PQerrorMessage(connection));
	if (error != NULL)
	{
		PQfinish(connection);
		connection = NULL;
	}
	return error;
}

int
outbox_source_rows(void)
{
	return row_count;
}

/* Text from a source with an unknown encoding must be valid UTF-8, as that of SQL_ASCII must. */
int
outbox_source_encoding(void)
{
	const char *name = PQparameterStatus(connection, "server_encoding");

	return Max(name == NULL ? PG_SQL_ASCII : pg_char_to_encoding(name), PG_SQL_ASCII);
}

const char *
outbox_source_value(int row, OutboxSourceColumn column)
{
	return PQgetisnull(rows[row], 0, column) ? NULL : PQgetvalue(rows[row], 0, column);
}

int
outbox_source_length(int row, OutboxSourceColumn column)
{
	return PQgetlength(rows[row], 0, column);
}
