/*
 * broker_settings.c
 *	  The immutable copy of the configuration, and what its list of URLs says:
 *	  one server each, with credentials apart from the address.
 *
 * Credentials never stay in an address that the library, a status or a log may
 * show. A URL without credentials takes those of the first URL that has some.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/broker_internal.h"

/* The strings of a BrokerConfig. Each is copied, compared and freed. */
static const size_t strings[] = {
	offsetof(BrokerConfig, url),
	offsetof(BrokerConfig, login_file),
	offsetof(BrokerConfig, credentials_file),
	offsetof(BrokerConfig, nkey_seed_file),
	offsetof(BrokerConfig, tls_ca_file),
	offsetof(BrokerConfig, tls_cert_file),
	offsetof(BrokerConfig, tls_key_file),
	offsetof(BrokerConfig, jetstream_domain),
	offsetof(BrokerConfig, jetstream_api_prefix),
	offsetof(BrokerConfig, client_name),
	offsetof(BrokerConfig, inbox_prefix),
	offsetof(BrokerConfig, stream),
	offsetof(BrokerConfig, stream_subjects),
	offsetof(BrokerConfig, schedule_subjects),
	offsetof(BrokerConfig, stream_config),
};

#define STRING_COUNT (sizeof(strings) / sizeof(strings[0]))

/* Returns "" for NULL. */
static const char *
string_at(const BrokerConfig *config, size_t offset)
{
	const char *string = *(const char *const *) ((const char *) config + offset);

	return string == NULL ? "" : string;
}

static char **
copy_at(BrokerSettings *settings, size_t offset)
{
	return (char **) ((char *) &settings->config + offset);
}

/* Takes the host out of "host:port" or "[address]:port". One that doesn't fit is too long for DNS as well. */
static void
read_host(BrokerServer *server, const char *address, size_t len)
{
	bool bracket = len > 0 && address[0] == '[';

	snprintf(server->host, sizeof(server->host), "%.*s", (int) len - bracket, address + bracket);
	server->host[strcspn(server->host, bracket ? "]" : ":")] = '\0';
}

/* Takes one URL apart; without a scheme it is nats://. */
static bool
read_url(BrokerServer *server, const char *url, size_t len)
{
	const char *separator = memmem(url, len, "://", 3);
	const char *scheme = separator != NULL ? url : "nats";
	size_t		scheme_len = separator != NULL ? (size_t) (separator - url) : strlen("nats");
	const char *host = separator != NULL ? separator + 3 : url;
	size_t		rest = len - (size_t) (host - url);
	const char *sign = memrchr(host, '@', rest);

	if (sign != NULL)
	{
		if (!broker_login_parse(&server->login, host, (size_t) (sign - host), true))
			return false;
		rest -= (size_t) (sign + 1 - host);
		host = sign + 1;
	}
	/* A path or a query means nothing to NATS, but the library would take it for a part of the host or the port. */
	if (strcspn(host, "/?#") < rest)
		rest = strcspn(host, "/?#");
	read_host(server, host, rest);
	return asprintf(&server->url, "%.*s://%.*s", (int) scheme_len, scheme, (int) rest, host) >= 0 ||
		(server->url = NULL) != NULL;
}

/* Entries are separated by commas or blanks. */
static bool
read_servers(BrokerSettings *settings)
{
	const char *url = settings->config.url;
	size_t		len;

	while (settings->server_count < BROKER_MAX_SERVERS)
	{
		BrokerServer *server = &settings->servers[settings->server_count];

		url += strspn(url, ", \t");
		len = strcspn(url, ", \t");
		if (len == 0)
			break;
		settings->server_count++;
		if (!read_url(server, url, len))
			return false;
		if (settings->first_login == NULL && broker_login_given(&server->login))
			settings->first_login = &server->login;
		if (strncmp(url, "tls://", 6) == 0)
			settings->tls_wanted = true;
		url += len;
	}
	return true;
}

/* A prefix may end with a dot, as other clients allow. */
static bool
name_api(BrokerSettings *settings)
{
	const char *domain = settings->config.jetstream_domain;
	const char *prefix = settings->config.jetstream_api_prefix;
	size_t len = strlen(prefix);

	if (len > 0)
		settings->api = strndup(prefix, prefix[len - 1] == '.' ? len - 1 : len);
	else if (asprintf(&settings->api, "$JS.%s%sAPI", domain, domain[0] != '\0' ? "." : "") < 0)
		settings->api = NULL;
	return settings->api != NULL;
}

BrokerSettings *
broker_settings_create(const BrokerConfig *config)
{
	BrokerSettings *settings = calloc(1, sizeof(BrokerSettings));
	bool		ok = true;

	if (settings == NULL)
		return NULL;
	atomic_init(&settings->holders, 1);
	settings->config = *config;
	for (size_t i = 0; i < STRING_COUNT; i++)
		ok &= (*copy_at(settings, strings[i]) = strdup(string_at(config, strings[i]))) != NULL;
	if (!ok || !name_api(settings) || !read_servers(settings))
	{
		broker_settings_release(settings);
		return NULL;
	}
	return settings;
}

BrokerSettings *
broker_settings_hold(BrokerSettings *settings)
{
	atomic_fetch_add(&settings->holders, 1);
	return settings;
}

void
broker_settings_release(BrokerSettings *settings)
{
	if (settings == NULL || atomic_fetch_sub(&settings->holders, 1) > 1)
		return;
	for (size_t i = 0; i < STRING_COUNT; i++)
		free(*copy_at(settings, strings[i]));
	free(settings->api);
	for (int i = 0; i < settings->server_count; i++)
	{
		free(settings->servers[i].url);
		broker_login_wipe(&settings->servers[i].login);
	}
	free(settings);
}

bool
broker_settings_equal(const BrokerSettings *settings, const BrokerConfig *config)
{
	const BrokerConfig *mine = &settings->config;

	for (size_t i = 0; i < STRING_COUNT; i++)
	{
		if (strcmp(string_at(mine, strings[i]), string_at(config, strings[i])) != 0)
			return false;
	}
	return mine->tls_handshake_first == config->tls_handshake_first &&
		mine->stream_watch == config->stream_watch &&
		mine->reads_duplicates == config->reads_duplicates &&
		mine->stream_create == config->stream_create &&
		mine->duplicate_window_ms == config->duplicate_window_ms &&
		mine->ack_timeout_ms == config->ack_timeout_ms &&
		mine->max_pause_ms == config->max_pause_ms &&
		mine->connect_timeout_ms == config->connect_timeout_ms &&
		mine->reconnect_base_ms == config->reconnect_base_ms &&
		mine->reconnect_max_ms == config->reconnect_max_ms &&
		mine->max_in_flight == config->max_in_flight;
}
