/*
 * broker_attempt.c
 *	  One try at getting online, on a thread of its own because the library's
 *	  connect blocks. At each server in turn, until one lets us in: first an
 *	  ordinary, short-lived connection that checks the stream and creates it if it
 *	  is missing, then the link that will carry the messages.
 *
 * Trouble with the stream is noted and no reason to stay offline: the user may
 * not be allowed to look at streams, only to publish.
 *
 * The library's own reconnect stays off: it gives up for good when the same
 * authentication error comes twice, it would resend bytes we have already
 * reported as lost, and it would keep files and addresses as they once were. Nor
 * does it get more than one server at a time, for each may have credentials of
 * its own and a reason of its own to refuse us.
 */
#include <stdlib.h>
#include <string.h>

#include "publish/broker_publish_internal.h"

/* False: the server can't be reached or doesn't let us in, and error says why. */
static bool
visit_stream(BrokerAttempt *attempt, const BrokerServer *server)
{
	BrokerSide	side = {.settings = attempt->settings, .server = server, .limit_us = &attempt->limit_us};
	BrokerStream *stream = &attempt->stream;
	bool		may_create = attempt->settings->config.stream_create && !attempt->errand.paused;

	if (!broker_side_open(&side))
	{
		memcpy(attempt->error, side.error, BROKER_TEXT_SIZE);
		return false;
	}
	if (attempt->errand.suspect_line != 0)
		stream->too_long_line = broker_side_measure_line(&side, attempt->errand.suspect_line, stream->too_long_line);
	attempt->sight = broker_stream_look(&side, attempt->errand.glance, may_create, stream, attempt->stream_text);
	attempt->named_is_replaced = attempt->sight == BROKER_SIGHT_SEEN && broker_stream_has_replaced(&side, &attempt->errand.named, stream);
	broker_side_close(&side);
	return true;
}

static bool
open_link(BrokerAttempt *attempt, const BrokerServer *server)
{
	natsOptions *options = broker_options_create(attempt->settings, server, attempt->error);

	if (options == NULL)
		return false;
	attempt->link = broker_link_open(attempt->post, attempt->settings, server, options, attempt->error);
	natsOptions_Destroy(options);
	return attempt->link != NULL;
}

static void
set_limit(BrokerAttempt *attempt)
{
	atomic_store(&attempt->limit_us, broker_now_us() + BROKER_VISIT_US(&attempt->settings->config));
}

static bool
try_server(void *argument, int index, char *error)
{
	BrokerAttempt *attempt = argument;
	const BrokerServer *server = &attempt->settings->servers[index];

	atomic_store(&attempt->server_index, index);
	set_limit(attempt);
	attempt->error[0] = '\0';
	attempt->stream_text[0] = '\0';
	attempt->stream = attempt->errand.known;
	if (visit_stream(attempt, server) && (!attempt->connect || open_link(attempt, server)))
	{
		if (attempt->link != NULL)
			attempt->link->server_index = index;
		return true;
	}
	memcpy(error, attempt->error, BROKER_TEXT_SIZE);
	return false;
}

static void *
attempt_main(void *argument)
{
	BrokerAttempt *attempt = argument;
	BrokerPost *post = broker_post_hold(attempt->post);
	bool		abandoned;

	(void) broker_servers_try(attempt->settings, attempt->first_server, try_server, attempt, attempt->error);

	pthread_mutex_lock(&post->lock);
	abandoned = attempt->abandoned;
	attempt->done = true;
	pthread_mutex_unlock(&post->lock);
	if (abandoned)
		broker_attempt_free(attempt);
	else
		broker_wake(post->wake_fd);
	broker_post_release(post);
	return NULL;
}

/*
 * Begins with that server of the list, modulo their number. NULL: out of memory
 * or threads. The caller polls its field "done".
 */
BrokerAttempt *
broker_attempt_start(BrokerPost *post, BrokerSettings *settings, bool connect,
					 unsigned int first_server, const BrokerErrand *errand)
{
	BrokerAttempt *attempt = calloc(1, sizeof(BrokerAttempt));
	pthread_t	thread;

	if (attempt == NULL)
		return NULL;
	attempt->post = broker_post_hold(post);
	attempt->settings = broker_settings_hold(settings);
	attempt->connect = connect;
	attempt->errand = *errand;
	attempt->first_server = first_server;
	set_limit(attempt);
	if (!broker_thread_start(&thread, attempt_main, attempt))
	{
		broker_attempt_free(attempt);
		return NULL;
	}
	return attempt;
}

/* The main thread no longer wants the result; whoever comes last cleans up. */
void
broker_attempt_abandon(BrokerAttempt *attempt)
{
	BrokerPost *post = attempt->post;
	bool		done;

	pthread_mutex_lock(&post->lock);
	done = attempt->done;
	attempt->abandoned = true;
	pthread_mutex_unlock(&post->lock);
	if (done)
		broker_attempt_free(attempt);
}

void
broker_attempt_free(BrokerAttempt *attempt)
{
	if (attempt->link != NULL)
		broker_link_drop(attempt->link);
	broker_settings_release(attempt->settings);
	broker_post_release(attempt->post);
	free(attempt);
}
