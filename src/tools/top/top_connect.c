/*
 * top_connect.c
 *	  Connects on a thread, because only libpq's blocking call obeys connect_timeout
 *	  and goes on to the next host. The connection comes back through a pipe.
 */
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

#include "tools/top/top.h"

typedef struct Attempt
{
	const TopOptions *options;
	int pipe[2];
} Attempt;

static void *
connect_and_hand_over(void *argument)
{
	Attempt *attempt = argument;
	const TopOptions *options = attempt->options;
	const char *names[] = {"fallback_application_name", "connect_timeout", "dbname", "host", "port", "user", NULL};
	const char *values[] = {cli_program, getenv("PGCONNECT_TIMEOUT") == NULL ? "10" : NULL,
							options->dbname, options->host, options->port, options->user, NULL};
	void *connection = PQconnectdbParams(names, values, 1);

	if (write(attempt->pipe[1], (const void *) &connection, sizeof(connection)) < 0)
		PQfinish(connection);
	close(attempt->pipe[1]);
	free(attempt);
	return NULL;
}

/* Returns a descriptor that becomes readable when the attempt has ended, or -1. */
int
top_connect_start(const TopOptions *options)
{
	Attempt *attempt = malloc(sizeof(Attempt));
	pthread_t thread;
	int descriptor;

	if (attempt == NULL || pipe(attempt->pipe) != 0)
	{
		free(attempt);
		return -1;
	}
	attempt->options = options;
	descriptor = attempt->pipe[0];
	if (pthread_create(&thread, NULL, connect_and_hand_over, attempt) == 0)
	{
		(void) pthread_detach(thread);
		return descriptor;
	}
	close(attempt->pipe[0]);
	close(attempt->pipe[1]);
	free(attempt);
	return -1;
}

/* Closes the readable descriptor. Returns the connection, which may have failed; NULL if memory has run out. */
PGconn *
top_connect_finish(int descriptor)
{
	void *connection = NULL;
	ssize_t got = read(descriptor, (void *) &connection, sizeof(connection));

	close(descriptor);
	return got == (ssize_t) sizeof(connection) ? connection : NULL;
}
