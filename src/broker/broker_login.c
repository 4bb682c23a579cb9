/*
 * broker_login.c
 *	  User and password, or a token: what stands before the "@" of a URL, or in a
 *	  file of its own.
 *
 * In a URL they are percent-encoded. They are decoded here, because libnats does
 * so only from 3.10 on; what isn't an escape of two hexadecimal digits stays as
 * it is. In a file nothing is encoded. They are wiped from memory when done
 * with, and never part of a text.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <openssl/crypto.h>

#include "broker/broker_internal.h"
#include "wire/encode.h"

/*
 * Writes what JSON needs escaped as JSON does: the library puts users and
 * passwords into its CONNECT line as they are. NULL: out of memory.
 */
static char *
copy_word(const char *text, size_t len, bool percent_encoded)
{
	char	   *copy = malloc(6 * len + 1);
	char	   *used = copy;

	if (copy == NULL)
		return NULL;
	for (size_t i = 0; i < len; i++)
	{
		int			c = (unsigned char) text[i];

		if (percent_encoded && c == '%' && len - i > 2 && outbox_decode_hex_byte(text + i + 1) >= 0)
		{
			c = outbox_decode_hex_byte(text + i + 1);
			i += 2;
		}
		if (c == '"' || c == '\\')
			*used++ = '\\';
		if (c < 0x20)
			used += sprintf(used, "\\u%04x", (unsigned int) c);
		else
			*used++ = (char) c;
	}
	*used = '\0';
	return copy;
}

bool
broker_login_given(const BrokerLogin *login)
{
	return login->user != NULL || login->token != NULL;
}

/* Takes "user:password" or "token"; nothing from an empty text. False: out of memory. */
bool
broker_login_parse(BrokerLogin *login, const char *text, size_t len, bool percent_encoded)
{
	const char *colon = memchr(text, ':', len);

	if (len == 0)
		return true;
	if (colon == NULL)
		return (login->token = copy_word(text, len, percent_encoded)) != NULL;
	login->user = copy_word(text, (size_t) (colon - text), percent_encoded);
	login->password = copy_word(colon + 1, len - (size_t) (colon + 1 - text), percent_encoded);
	return login->user != NULL && login->password != NULL;
}

/*
 * Takes the first line of outbox.login_file; false, and error says why, if that
 * can't be. With blanks true, the line keeps the blanks around it, and must have some.
 */
bool
broker_login_read(BrokerLogin *login, const char *path, bool blanks, char *error)
{
	char *text = broker_file_read(path, "outbox.login_file", true, error);
	size_t whole;
	size_t begin;
	size_t end;
	bool done = false;

	if (text == NULL)
		return false;
	whole = end = strcspn(text, "\r\n");
	begin = strspn(text, " \t");
	while (end > begin && (text[end - 1] == ' ' || text[end - 1] == '\t'))
		end--;
	if (end == begin)
		broker_text(error, "outbox.login_file does not begin with user:password or a token");
	else if (strncmp(text + begin, "-----BEGIN ", strlen("-----BEGIN ")) == 0)
		broker_text(error, "outbox.login_file has credentials or a key, and not user:password or a token");
	else if (blanks)
		done = end - begin < whole && broker_login_parse(login, text, whole, false);
	else if (!(done = broker_login_parse(login, text + begin, end - begin, false)))
		broker_text(error, "out of memory");
	broker_file_free(text);
	return done;
}

static void
wipe(char **word)
{
	if (*word != NULL)
		OPENSSL_cleanse(*word, strlen(*word));
	free(*word);
	*word = NULL;
}

void
broker_login_wipe(BrokerLogin *login)
{
	wipe(&login->user);
	wipe(&login->password);
	wipe(&login->token);
}
