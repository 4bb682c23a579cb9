/*
 * broker_file.c
 *	  Reads the files that settings name: logins, credentials, seeds, certificates
 *	  and keys. What an editor adds to them means nothing: a byte order mark,
 *	  carriage returns, and blanks around a line.
 *
 * A file's name is as private as its contents, so errors name the setting.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include <openssl/crypto.h>

#include "broker/broker_internal.h"

/* Only the beginning of a longer file is read. */
#define MAX_FILE 65536

#define UTF8_MARK "\xEF\xBB\xBF"

static bool
complain_of_errno(const char *setting, char *error)
{
	/* glibc and musl both have %m, but their strerror_r() differ. */
	broker_text(error, "could not read %s: %m", setting);
	return false;
}

/* A secret must be closed to others, as PostgreSQL demands of its own key file. */
static bool
check_mode(int fd, const char *setting, bool secret, char *error)
{
	struct stat status;

	if (fstat(fd, &status) != 0)
		return complain_of_errno(setting, error);
	if (!S_ISREG(status.st_mode))
		broker_text(error, "%s is not a file", setting);
	else if (secret && (status.st_mode & (status.st_uid == 0 ? S_IWGRP | S_IXGRP | S_IRWXO : S_IRWXG | S_IRWXO)) != 0)
		broker_text(error, "%s is accessible to group or others: its mode must be 0600, or 0640 if root owns it", setting);
	else
		return true;
	return false;
}

/* This does without stdio, whose buffer would keep a secret. The text is all zeros at first. */
static bool
read_text(int fd, char *text, const char *setting, char *error)
{
	size_t len = 0;
	ssize_t got = 0;

	while (len < MAX_FILE && (got = read(fd, text + len, MAX_FILE - len)) > 0)
		len += (size_t) got;
	if (got < 0)
		return complain_of_errno(setting, error);
	if (len >= 2 && (memcmp(text, "\xFF\xFE", 2) == 0 || memcmp(text, "\xFE\xFF", 2) == 0 || memchr(text, '\0', 2) != NULL))
	{
		broker_text(error, "%s is UTF-16 or binary: save it as UTF-8", setting);
		return false;
	}
	if (strncmp(text, UTF8_MARK, strlen(UTF8_MARK)) == 0)
		memmove(text, text + strlen(UTF8_MARK), len + 1 - strlen(UTF8_MARK));
	return true;
}

/* Returns the file's text, for broker_file_free(), or NULL and the reason in error. */
char *
broker_file_read(const char *path, const char *setting, bool secret, char *error)
{
	char *text = calloc(1, MAX_FILE + 1);
	int fd = text != NULL ? open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC) : -1;
	bool done = fd >= 0 ? check_mode(fd, setting, secret, error) && read_text(fd, text, setting, error) : complain_of_errno(setting, error);

	if (fd >= 0)
		close(fd);
	if (done)
		return text;
	broker_file_free(text);
	return NULL;
}

void
broker_file_free(char *text)
{
	if (text != NULL)
		OPENSSL_cleanse(text, MAX_FILE + 1);
	free(text);
}

/* Returns the first word of the next line that begins so, and its length; or NULL. */
const char *
broker_file_find(const char *text, const char *beginning, size_t *len)
{
	for (; *text != '\0'; text += strcspn(text, "\r\n"))
	{
		text += strspn(text, " \t\r\n");
		if (strncmp(text, beginning, strlen(beginning)) == 0)
		{
			*len = strcspn(text, " \t\r\n");
			return text;
		}
	}
	return NULL;
}
