/*
 * cli_common.c
 *	  What the commands share: complaints about arguments, numbers, the time.
 */
#include "tools/cli_common.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "wire/units.h"

const char *cli_program;

bool
cli_suggest_help(void)
{
	fprintf(stderr, "Try \"%s --help\".\n", cli_program);
	return false;
}

bool
cli_complain(const char *format, ...)
{
	va_list		arguments;

	fprintf(stderr, "%s: ", cli_program);
	va_start(arguments, format);
	vfprintf(stderr, format, arguments);
	va_end(arguments);
	fputc('\n', stderr);
	return cli_suggest_help();
}

bool
cli_read_number(const char *name, const char *text, int64_t min, int64_t max, int64_t *value)
{
	char	   *end;

	errno = 0;
	*value = strtoll(text, &end, 10);
	if (errno != 0 || end == text || *end != '\0' || *value < min || *value > max)
		return cli_complain("--%s must be a number from %lld to %lld, not \"%s\"", name, (long long) min, (long long) max, text);
	return true;
}

bool
cli_read_duration(const char *name, const char *text, int64_t *ms)
{
	char seconds[64];
	bool is_bare = text[strspn(text, "0123456789.")] == '\0' && (size_t) snprintf(seconds, sizeof(seconds), "%ss", text) < sizeof(seconds);
	int64_t ns = 0;
	bool valid = outbox_read_duration(is_bare ? seconds : text, &ns);

	*ms = ns / 1000000;
	if (valid && *ms >= 100 && *ms <= 3600000)
		return true;
	return cli_complain("--%s must be a number of seconds from 0.1 to 3600, not \"%s\". It may have a unit, such as 500ms, 5s, 2min or 1h", name, text);
}

int64_t
cli_now_us(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return (int64_t) now.tv_sec * 1000000 + now.tv_nsec / 1000;
}
