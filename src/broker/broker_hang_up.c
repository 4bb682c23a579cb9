/*
 * broker_hang_up.c
 *	  Closes a connection on which libnats' own requests were used.
 *
 * Before 3.6.1, closing frees the subscription for the answers without waiting for the
 * reading thread, which may be delivering a late answer to it. That aborts the process,
 * and so restarts the server. A close by the reading thread itself is safe, and that thread
 * closes when its socket ends. The library shows us the socket's address, but not the socket.
 *
 * The library's check for stale connections closes from a timer, so it must be turned off.
 */
#include <fcntl.h>
#include <netdb.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "broker/broker_internal.h"

#if NATS_VERSION_NUMBER < 0x030601

/* The library's own close waits as long for what is still to be sent. */
#define FLUSH_MS 500

/* The reader needs no time at all, unless it is not scheduled. */
#define READER_MS 30000

typedef struct Endpoints
{
	char *local_address;
	int local_port;
	int server_port;
} Endpoints;

static bool
is_endpoint(const struct sockaddr_storage *endpoint, socklen_t size, const char *address, int port)
{
	char host[NI_MAXHOST];
	char service[NI_MAXSERV];

	if (getnameinfo((const struct sockaddr *) endpoint, size, host, sizeof(host), service, sizeof(service), NI_NUMERICHOST | NI_NUMERICSERV) != 0)
		return false;
	/* The library leaves out the zone of an IPv6 address. */
	host[strcspn(host, "%")] = '\0';
	return strtol(service, NULL, 10) == port && (address == NULL || strcmp(host, address) == 0);
}

static bool
joins(int fd, const Endpoints *endpoints)
{
	struct sockaddr_storage local;
	struct sockaddr_storage peer;
	socklen_t local_size = sizeof(local);
	socklen_t peer_size = sizeof(peer);

	return getsockname(fd, (struct sockaddr *) &local, &local_size) == 0 && getpeername(fd, (struct sockaddr *) &peer, &peer_size) == 0 &&
		is_endpoint(&local, local_size, endpoints->local_address, endpoints->local_port) && is_endpoint(&peer, peer_size, NULL, endpoints->server_port);
}

/* The reader may close the socket at any time, and its number may be used again. So a copy is checked and shut down. */
static bool
shut_down_if_it_joins(int fd, const Endpoints *endpoints)
{
	int copy = joins(fd, endpoints) ? fcntl(fd, F_DUPFD_CLOEXEC, 0) : -1;
	bool found = copy >= 0 && joins(copy, endpoints);

	if (found)
		(void) shutdown(copy, SHUT_RDWR);
	if (copy >= 0)
		close(copy);
	return found;
}

/* A socket that is not found has been reset by the peer, and then the reader closes as well. */
static void
let_reader_close(natsConnection *nc)
{
	Endpoints endpoints = {0};
	char url[2 * BROKER_TEXT_SIZE];
	long limit = sysconf(_SC_OPEN_MAX);

	if (natsConnection_Buffered(nc) > 0)
		(void) natsConnection_FlushTimeout(nc, FLUSH_MS);
	if (natsConnection_GetConnectedUrl(nc, url, sizeof(url)) == NATS_OK && strrchr(url, ':') != NULL &&
		natsConnection_GetLocalIPAndPort(nc, &endpoints.local_address, &endpoints.local_port) == NATS_OK)
	{
		endpoints.server_port = (int) strtol(strrchr(url, ':') + 1, NULL, 10);
		for (int fd = 0; fd < limit && !natsConnection_IsClosed(nc); fd++)
			if (shut_down_if_it_joins(fd, &endpoints))
				break;
		free(endpoints.local_address);
	}
	for (int waited_ms = 0; waited_ms < READER_MS && !natsConnection_IsClosed(nc); waited_ms++)
		usleep(1000);
}

#endif

/* Takes the place of natsConnection_Destroy(). The connection may be NULL. */
void
broker_hang_up(natsConnection *nc)
{
#if NATS_VERSION_NUMBER < 0x030601
	if (nc != NULL)
		let_reader_close(nc);
#endif
	natsConnection_Destroy(nc);
}
