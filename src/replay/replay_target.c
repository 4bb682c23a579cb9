/*
 * replay_target.c
 *	  A replay's connections to NATS, one for each stream.
 */
#include "postgres.h"

#include <signal.h>
#include <sys/prctl.h>
#include <sys/resource.h>

#include "broker/signals.h"
#include "replay/replay_sources.h"
#include "runtime/nats_client.h"
#include "runtime/settings.h"
#include "wire/stream_config.h"

/* Less priority than the server's other processes, in degrees of nice. */
#define NICER_BY 5

/*
 * Whoever serves live traffic gets the CPU first, of this thread and of those
 * that the NATS client starts. Only by some degrees: others may wait for a lock
 * that is held here.
 */
void
outbox_replay_give_way(void)
{
	static bool done = false;
	int			nice;

	if (done)
		return;
	done = true;
	/* A filter like systemd's SystemCallFilter=~@resources kills who changes a priority, and what a filter allows can't be asked. */
	if (prctl(PR_GET_SECCOMP, 0, 0, 0, 0) > 0)
		return;
	errno = 0;
	nice = getpriority(PRIO_PROCESS, 0);
	if (errno == 0)
		(void) setpriority(PRIO_PROCESS, 0, nice + NICER_BY);
}

/* Another stream on our own servers needs our size and placement, but can't have our subjects, and must keep its messages. The result may live in the buffer. */
static const char *
target_config(const OutboxReplayJob *job, const OutboxRoute *route, const char *stream, OutboxBuffer *buffer)
{
	const char *config = route != NULL ? route->stream_config : outbox_stream_config;

	if (job->target_url != NULL)
		return "";
	if (job->target_prefix == NULL && (route != NULL || strcmp(stream, outbox_stream) == 0))
		return config;
	outbox_stream_config_for_sibling(config, buffer);
	return buffer->data;
}

/* Uses the settings' credentials only if the server is the settings' own. The connection ends with the process. */
void
outbox_replay_connect(const OutboxReplayJob *job, const OutboxRunTarget *target, const bool *paused, Broker **broker)
{
	bool		ok;
	sigset_t	saved;
	OutboxBuffer sibling = {0};
	BrokerConfig config = outbox_nats_config("outbox replay");

	outbox_replay_give_way();
	config.stream = target->stream;
	config.stream_subjects = target->subjects;
	config.for_replay = job->target_prefix != NULL;
	config.stream_watch = !outbox_replay_is_verify(job);
	config.paused = paused;
	config.max_in_flight = OUTBOX_PLAYER_WINDOW;
	if (job->target_url != NULL)
	{
		config.url = job->target_url;
		config.credentials_file = config.login_file = config.nkey_seed_file = NULL;
		config.tls_cert_file = config.tls_key_file = NULL;
		config.jetstream_domain = config.jetstream_api_prefix = NULL;
		config.tls_handshake_first = false;
	}
	outbox_nats_close_at_exit(broker);
	outbox_signals_block(&saved);
	*broker = broker_create();
	config.stream_config = target_config(job, target->route, target->stream, &sibling);
	ok = *broker != NULL && !sibling.no_memory && broker_configure(*broker, &config);
	free(sibling.data);
	outbox_signals_restore(&saved);
	outbox_nats_require_started(ok);
}
