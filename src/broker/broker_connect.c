/*
 * broker_connect.c
 *	  The one call that makes a connection, for publishers and consumers alike, and the subjects for its replies.
 *
 * Before 3.11 libnats does the TLS handshake on a blocking socket without a time
 * limit, so a peer that falls silent would keep the thread for ever. Before 3.9 it
 * doesn't send the host's name either, by which a server chooses its certificate.
 * It shows us neither its socket nor its SSL object. But OpenSSL announces each
 * new SSL object, and those that a thread creates during this call are the
 * library's. All others are left alone.
 */
#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>

#include <openssl/ssl.h>

#include "broker/broker_internal.h"

#if NATS_VERSION_NUMBER < 0x030B00

typedef struct Handshake
{
	const char *host;
	int timeout_ms;
	bool timed_out;
} Handshake;

static _Thread_local Handshake *handshake;

/* 0 removes the limit. */
static void
limit_socket(int fd, int timeout_ms)
{
	struct timeval limit = {.tv_sec = timeout_ms / 1000, .tv_usec = (suseconds_t) (timeout_ms % 1000) * 1000};

	(void) setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof(limit));
	(void) setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof(limit));
}

static void
follow_handshake(const SSL *ssl, int where, int result)
{
	struct in_addr address;

	if (handshake == NULL)
		return;
	if (where == SSL_CB_HANDSHAKE_START)
	{
		limit_socket(SSL_get_fd(ssl), handshake->timeout_ms);
		/* TLS allows only names here, and no addresses. */
		if (strchr(handshake->host, ':') == NULL && inet_pton(AF_INET, handshake->host, &address) != 1)
			(void) SSL_set_tlsext_host_name((SSL *) ssl, handshake->host);
	}
	else if (where == SSL_CB_CONNECT_EXIT)
	{
		handshake->timed_out = result <= 0 && BIO_should_retry(SSL_get_rbio(ssl));
		limit_socket(SSL_get_fd(ssl), 0);
		SSL_set_info_callback((SSL *) ssl, NULL);
	}
}

static void
take_new_ssl(void *ssl, void *value, CRYPTO_EX_DATA *data, int index, long number, void *argument)
{
	(void) value;
	(void) data;
	(void) index;
	(void) number;
	(void) argument;
	if (handshake != NULL)
		SSL_set_info_callback(ssl, follow_handshake);
}

static void
watch_new_ssl(void)
{
	(void) SSL_get_ex_new_index(0, NULL, take_new_ssl, NULL, NULL);
}

static natsStatus
connect_in_time(natsConnection **nc, natsOptions *options, const BrokerSettings *settings, const BrokerServer *server)
{
	static pthread_once_t once = PTHREAD_ONCE_INIT;
	Handshake watched = {.host = server->host, .timeout_ms = settings->config.connect_timeout_ms};
	natsStatus status;

	pthread_once(&once, watch_new_ssl);
	handshake = &watched;
	status = natsConnection_Connect(nc, options);
	handshake = NULL;
	return status != NATS_OK && watched.timed_out ? NATS_TIMEOUT : status;
}

#else

static natsStatus
connect_in_time(natsConnection **nc, natsOptions *options, const BrokerSettings *settings, const BrokerServer *server)
{
	(void) settings;
	(void) server;
	return natsConnection_Connect(nc, options);
}

#endif

/* The options are those of broker_options_create() for this server. */
natsStatus
broker_connect(natsConnection **nc, natsOptions *options, const BrokerSettings *settings, const BrokerServer *server)
{
	natsStatus status = connect_in_time(nc, options, settings, server);

	/* Blanks around a login are nearly always an editor's, but a password may have them. */
	if (status == NATS_CONNECTION_AUTH_FAILED && broker_options_keep_blanks(options, settings))
		status = connect_in_time(nc, options, settings, server);
	return status;
}

/* Writes a unique subject for replies. An empty prefix is "_INBOX". */
natsStatus
broker_name_inbox(const char *prefix, const char *suffix, char subject[BROKER_REPLY_SUBJECT_SIZE])
{
	natsInbox  *inbox = NULL;
	natsStatus	status = natsInbox_Create(&inbox);

	if (status == NATS_OK)
		snprintf(subject, BROKER_REPLY_SUBJECT_SIZE, "%s.%s%s", prefix[0] != '\0' ? prefix : "_INBOX", inbox + strlen("_INBOX."), suffix);
	natsInbox_Destroy(inbox);
	return status;
}
