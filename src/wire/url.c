/*
 * url.c
 *	  What outbox.nats_url and outbox.archive_url may be.
 *
 * Only what tells a list of URLs from a slip of the pen: the scheme, that
 * something follows it, and that nothing in it ends a URL for those who take it
 * apart or hide what is secret in it (broker_settings.c, broker_text.c). The
 * rest is read by the NATS client, whose verdict is in outbox.status(). What goes
 * into a query of ours, the table's name, is letters, digits and underscores. Pure
 * logic; it must know neither PostgreSQL nor NATS.
 */
#include "wire/url.h"

#include <stddef.h>
#include <string.h>

/* Whether a semicolon stands where a comma was meant: before a scheme, or in the host or port. A password may contain one. */
static bool
has_semicolon(const char *address, size_t length)
{
	const char *sign = memrchr(address, '@', length);
	const char *host = sign == NULL ? address : sign + 1;

	return host[strcspn(host, ",/?#;")] == ';' || memmem(address, length, ";nats://", 8) != NULL || memmem(address, length, ";tls://", 7) != NULL;
}

/* Whether length bytes of text are a scheme of ours and something more, without white space. */
static bool
is_server_url(const char *text, size_t length)
{
	size_t		scheme = strcspn(text, ":") + strlen("://");

	if (strncmp(text, "nats://", 7) != 0 && strncmp(text, "tls://", 6) != 0)
		return false;
	for (size_t i = 0; i < length; i++)
	{
		if ((unsigned char) text[i] <= ' ' || text[i] == 0x7f)
			return false;
	}
	return length > scheme && !has_semicolon(text + scheme, length - scheme);
}

bool
outbox_url_check_list(const char *list)
{
	for (;;)
	{
		size_t		length;
		size_t		trimmed;

		list += strspn(list, " ");
		length = trimmed = strcspn(list, ",");
		while (trimmed > 0 && list[trimmed - 1] == ' ')
			trimmed--;
		if (!is_server_url(list, trimmed))
			return false;
		if (list[length] == '\0')
			return true;
		list += length + 1;
	}
}

bool
outbox_url_read_table(const char *path, char table[OUTBOX_TABLE_SIZE])
{
	static const char letters[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_";
	size_t		first = strspn(++path, letters);
	size_t		second = path[first] == '/' ? strspn(path + first + 1, letters) : 0;
	size_t		length = second > 0 ? first + 1 + second : first;

	if (first == 0 || length >= OUTBOX_TABLE_SIZE || (path[length] != '\0' && strcmp(path + length, "/") != 0))
		return false;
	memcpy(table, path, length);
	table[first] = '.';
	table[length] = '\0';
	return true;
}

bool
outbox_url_check_archive(const char *url)
{
	const char *authority = strncmp(url, "http://", 7) == 0 ? url + 7 : strncmp(url, "https://", 8) == 0 ? url + 8 :
																										   NULL;
	const char *slash;
	const char *host = authority;
	char		table[OUTBOX_TABLE_SIZE];

	if (authority == NULL || (slash = strchr(authority, '/')) == NULL)
		return false;
	for (const char *c = authority; c < slash; c++)
	{
		if ((unsigned char) *c <= ' ' || *c == 0x7f || *c == '?' || *c == '#')
			return false;
		if (*c == '@')
		{
			/* a second one */
			if (host != authority)
				return false;
			host = c + 1;
		}
	}
	return host < slash && *host != ':' && outbox_url_read_table(slash, table);
}
