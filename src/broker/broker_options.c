/*
 * broker_options.c
 *	  The library's options for a connection to one server: who we are, and whom
 *	  we trust. Built anew for every connection, so that all files are read again
 *	  and what has been replaced counts at the next attempt.
 *
 * A file's name is as private as its contents; texts name the setting instead.
 */
#include <stdlib.h>
#include <string.h>

#include <openssl/err.h>

#include "broker/broker_internal.h"

/* OpenSSL reads these files. For an encrypted key it would ask at the terminal. */
static bool
check_pem(const char *path, const char *setting, bool secret, char *error)
{
	char *text;
	bool usable;
	size_t len;

	if (path[0] == '\0')
		return true;
	text = broker_file_read(path, setting, secret, error);
	usable = text != NULL;
	if (usable && secret && (broker_file_find(text, "-----BEGIN ENCRYPTED", &len) != NULL || broker_file_find(text, "DEK-Info:", &len) != NULL))
	{
		broker_text(error, "%s is encrypted: remove its passphrase with \"openssl pkey\"", setting);
		usable = false;
	}
	broker_file_free(text);
	return usable;
}

/* Reads the files that the library's callbacks will read again, so that a bad one isn't taken for a server's fault. */
static bool
check_key(const BrokerConfig *config, char *public_key, char *error)
{
	if (config->credentials_file[0] != '\0')
	{
		char *jwt = broker_nkey_read_jwt(config, error);

		if (jwt == NULL)
			return false;
		free(jwt);
	}
	else if (config->nkey_seed_file[0] == '\0')
		return true;
	return broker_nkey_public(config, public_key, error);
}

static bool
check_api(const BrokerSettings *settings, char *error)
{
	const char *domain = settings->config.jetstream_domain;
	const char *prefix = settings->config.jetstream_api_prefix;

	if (domain[0] != '\0' && prefix[0] != '\0')
		broker_text(error, "outbox.jetstream_domain and outbox.jetstream_api_prefix exclude each other");
	else if (strlen(domain) + strlen(prefix) > BROKER_MAX_API_PREFIX || strchr(domain, '.') != NULL || !broker_subject_valid(settings->api))
		broker_text(error, "%s of 1 to %d bytes without wildcards",
					domain[0] != '\0' ? "outbox.jetstream_domain is not a single token" : "outbox.jetstream_api_prefix is not a subject", BROKER_MAX_API_PREFIX);
	else
		return true;
	return false;
}

/* What needs no server to be found out. */
static bool
check_settings(const BrokerConfig *config, char *error)
{
	if (config->credentials_file[0] != '\0' && config->nkey_seed_file[0] != '\0')
		broker_text(error, "outbox.credentials_file and outbox.nkey_seed_file exclude each other");
	else if (config->inbox_prefix[0] != '\0' &&
			 (strlen(config->inbox_prefix) > BROKER_MAX_INBOX_PREFIX || !broker_subject_valid(config->inbox_prefix)))
		broker_text(error, "outbox.inbox_prefix is not a subject of 1 to %d bytes without wildcards", BROKER_MAX_INBOX_PREFIX);
#if NATS_VERSION_NUMBER < 0x030900
	else if (config->tls_handshake_first)
		broker_text(error, "outbox.tls_handshake_first needs libnats 3.9 or newer, but outbox was built with " NATS_VERSION_STRING);
#endif
	else if ((config->tls_cert_file[0] == '\0') != (config->tls_key_file[0] == '\0'))
		broker_text(error, "outbox.tls_cert_file and outbox.tls_key_file must be set together");
	else
		return check_pem(config->tls_ca_file, "outbox.tls_ca_file", false, error) &&
			check_pem(config->tls_cert_file, "outbox.tls_cert_file", false, error) &&
			check_pem(config->tls_key_file, "outbox.tls_key_file", true, error);
	return false;
}

/*
 * What the server finds wrong with our certificate comes after the handshake,
 * while the library waits for a PONG, and the library doesn't tell. OpenSSL has
 * it in this thread's queue, which broker_options_create() has emptied.
 */
static const char *
tls_alert(natsStatus status)
{
	unsigned long code = ERR_peek_last_error();

	return status != NATS_SSL_ERROR && ERR_GET_LIB(code) == ERR_LIB_SSL ? ERR_reason_error_string(code) : NULL;
}

/*
 * Or even that doesn't come: the server has closed the socket before we wrote to
 * it, and OpenSSL knows no reason for what a socket does.
 */
static bool
tls_silence(const char *words)
{
	return strstr(words, "SSL_write") != NULL && strstr(words, "(null)") != NULL;
}

static bool
wants_tls(const BrokerSettings *settings)
{
	const BrokerConfig *config = &settings->config;

	return settings->tls_wanted || config->tls_handshake_first || config->tls_ca_file[0] != '\0' || config->tls_cert_file[0] != '\0';
}

/* The library's words don't show when the two sides disagree on how TLS begins. */
static const char *
tls_mismatch(const BrokerSettings *settings, natsStatus status, const char *words)
{
	if (status == NATS_TIMEOUT && wants_tls(settings) && !settings->config.tls_handshake_first)
		return "; if the server has handshake_first, turn on outbox.tls_handshake_first";
	if (settings->config.tls_handshake_first && strstr(words, "wrong version number") != NULL)
		return "; outbox.tls_handshake_first needs a server with handshake_first";
#if NATS_VERSION_NUMBER < 0x030800
	if (status == NATS_SECURE_CONNECTION_WANTED)
		return "; the server has no TLS, or has allow_non_tls, which needs libnats 3.8 or newer";
#endif
	return "";
}

/*
 * The library's words for a failure of a call by this thread, with names of
 * settings for those of files.
 */
void
broker_options_error(const BrokerSettings *settings, natsStatus status, char *error)
{
	const char *alert = tls_alert(status);
	const BrokerConfig *config = &settings->config;
	const char *const names[][2] = {
		{config->tls_ca_file, "outbox.tls_ca_file"},
		{config->tls_cert_file, "outbox.tls_cert_file"},
		{config->tls_key_file, "outbox.tls_key_file"},
	};
	const char *words = broker_nats_error(status);

	if (alert != NULL)
	{
		broker_text(error, "TLS connection ended: %s", alert);
		return;
	}
	if (tls_silence(words))
	{
		broker_text(error, "TLS connection ended after the handshake, perhaps because the client certificate is missing or not trusted");
		return;
	}
	for (size_t i = 0; i < sizeof(names) / sizeof(names[0]); i++)
	{
		const char *path = names[i][0];
		const char *found = path[0] == '\0' ? NULL : strstr(words, path);

		if (found != NULL)
		{
			broker_text(error, "%.*s%s%s", (int) (found - words), words, names[i][1], found + strlen(path));
			return;
		}
	}
	broker_text(error, "%s%s", words, tls_mismatch(settings, status, words));
}

static natsStatus
set_login(natsOptions *options, const BrokerLogin *login)
{
	if (login->token != NULL)
		return natsOptions_SetToken(options, login->token);
	if (login->user != NULL)
		return natsOptions_SetUserInfo(options, login->user, login->password);
	return NATS_OK;
}

static natsStatus
set_key(natsOptions *options, const BrokerConfig *config, const char *public_key)
{
	if (config->credentials_file[0] != '\0')
		return natsOptions_SetUserCredentialsCallbacks(options, broker_nkey_give_jwt, (void *) config, broker_nkey_sign, (void *) config);
	if (public_key[0] != '\0')
		return natsOptions_SetNKey(options, public_key, broker_nkey_sign, (void *) config);
	return NATS_OK;
}

static natsStatus
set_tls(natsOptions *options, const BrokerSettings *settings, const BrokerServer *server)
{
	const BrokerConfig *config = &settings->config;
	natsStatus	status = NATS_OK;

	if (config->tls_ca_file[0] != '\0')
		status = natsOptions_LoadCATrustedCertificates(options, config->tls_ca_file);
	if (status == NATS_OK && config->tls_cert_file[0] != '\0')
		status = natsOptions_LoadCertificatesChain(options, config->tls_cert_file,
												   config->tls_key_file);
	/* The library would look for an IPv6 address with its brackets in the certificate. */
	if (status == NATS_OK && strchr(server->host, ':') != NULL)
		status = natsOptions_SetExpectedHostname(options, server->host);
	if (status == NATS_OK && wants_tls(settings))
		status = natsOptions_SetSecure(options, true);
#if NATS_VERSION_NUMBER >= 0x030900
	if (status == NATS_OK && config->tls_handshake_first)
		status = natsOptions_TLSHandshakeFirst(options);
#endif
	return status;
}

static natsStatus
set_options(natsOptions *options, const BrokerSettings *settings, const BrokerServer *server, const BrokerLogin *login,
			const char *public_key)
{
	const BrokerConfig *config = &settings->config;
	natsStatus	status = natsOptions_SetURL(options, server->url);

	if (status == NATS_OK && config->client_name[0] != '\0')
		status = natsOptions_SetName(options, config->client_name);
	if (status == NATS_OK)
		status = set_login(options, login);
	if (status == NATS_OK)
		status = set_key(options, config, public_key);
	if (status == NATS_OK)
		status = set_tls(options, settings, server);
	if (status == NATS_OK && config->inbox_prefix[0] != '\0')
		status = natsOptions_SetCustomInboxPrefix(options, config->inbox_prefix);
	if (status == NATS_OK)
		status = natsOptions_SetTimeout(options, config->connect_timeout_ms);
	if (status == NATS_OK)
		status = natsOptions_SetAllowReconnect(options, false);
	/* Servers a cluster gossips may not be reachable from here. */
	if (status == NATS_OK)
		status = natsOptions_SetIgnoreDiscoveredServers(options, true);
	return status;
}

/* NULL, and error says why, when the settings or their files can't be used. */
natsOptions *
broker_options_create(const BrokerSettings *settings, const BrokerServer *server, char *error)
{
	const BrokerConfig *config = &settings->config;
	natsOptions *options = NULL;
	const BrokerLogin *login = &server->login;
	BrokerLogin	from_file = {0};
	char		public_key[BROKER_NKEY_SIZE] = "";
	natsStatus	status;

	ERR_clear_error();
	if (!check_settings(config, error) || !check_api(settings, error) || !check_key(config, public_key, error))
		return NULL;
	if (!broker_login_given(login) && settings->first_login != NULL)
		login = settings->first_login;
	else if (!broker_login_given(login) && config->login_file[0] != '\0')
	{
		if (!broker_login_read(&from_file, config->login_file, false, error))
			return NULL;
		login = &from_file;
	}
	status = natsOptions_Create(&options);
	if (status == NATS_OK)
		status = set_options(options, settings, server, login, public_key);
	broker_login_wipe(&from_file);
	if (status == NATS_OK)
		return options;
	broker_options_error(settings, status, error);
	natsOptions_Destroy(options);
	return NULL;
}

/* Gives the options the line of the login file with the blanks around it. False: it has none, or isn't used. */
bool
broker_options_keep_blanks(natsOptions *options, const BrokerSettings *settings)
{
	BrokerLogin login = {0};
	char ignored[BROKER_TEXT_SIZE];
	bool changed = settings->first_login == NULL && settings->config.login_file[0] != '\0' &&
		broker_login_read(&login, settings->config.login_file, true, ignored) && set_login(options, &login) == NATS_OK;

	broker_login_wipe(&login);
	return changed;
}

/* Creates the library's JetStream context, for the domain or the API prefix of the settings. */
natsStatus
broker_jetstream(jsCtx **js, natsConnection *nc, const BrokerSettings *settings)
{
	jsOptions options;

	jsOptions_Init(&options);
	options.Prefix = settings->api;
	return natsConnection_JetStream(js, nc, &options);
}

/* Adds to an error which says that JetStream, or a stream, is not where the settings look for it. */
void
broker_add_api_advice(const BrokerSettings *settings, char *error)
{
	if (strcmp(settings->api, "$JS.API") == 0)
		broker_text(error, "%s; if it is in another domain or account, set outbox.jetstream_domain or outbox.jetstream_api_prefix", error);
	else
		broker_text(error, "%s; asked at %s, by outbox.jetstream_%s", error, settings->api, settings->config.jetstream_domain[0] != '\0' ? "domain" : "api_prefix");
}
