/*
 * subject.c
 *	  Whether a pattern stands for a subject. Pure logic.
 */
#include "wire/subject.h"

#include <stddef.h>
#include <string.h>

bool
outbox_pause_matches(const char *pattern, const char *subject)
{
	while (*pattern != '\0' && *subject != '\0')
	{
		size_t		want = strcspn(pattern, ".");
		size_t		have = strcspn(subject, ".");

		if (want == 1 && pattern[0] == '>' && pattern[1] == '\0')
			return have > 0;
		if (!(want == 1 && pattern[0] == '*') && (want != have || memcmp(pattern, subject, want) != 0))
			return false;
		pattern += want;
		subject += have;
		/* Both end here, or both go on behind a dot. */
		if (*pattern == '\0' || *subject == '\0')
			break;
		pattern++;
		subject++;
	}
	return *pattern == '\0' && *subject == '\0';
}
