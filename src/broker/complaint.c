/*
 * complaint.c
 *	  Rate-limits repeated error messages.
 *
 * The same words are said once. Words that change are said again, but at
 * doubling intervals: a peer that fails in two ways by turns would otherwise
 * have a line for each attempt.
 */
#include "broker/complaint.h"

#include <stdio.h>
#include <string.h>

void
outbox_complaint_begin(OutboxComplaint *complaint)
{
	*complaint = (OutboxComplaint) {0};
}

void
outbox_complaint_failed(OutboxComplaint *complaint)
{
	complaint->failures++;
}

bool
outbox_complaint_is_due(OutboxComplaint *complaint, const char *text, int64_t now, int *failures)
{
	bool		same = strncmp(complaint->text, text, sizeof(complaint->text) - 1) == 0;

	if (complaint->pause != 0 && (same || now < complaint->not_before))
		return false;
	complaint->pause = complaint->pause == 0 ? OUTBOX_COMPLAINT_PAUSE : complaint->pause * 2;
	if (complaint->pause > OUTBOX_COMPLAINT_MAX_PAUSE)
		complaint->pause = OUTBOX_COMPLAINT_MAX_PAUSE;
	complaint->not_before = now + complaint->pause;
	snprintf(complaint->text, sizeof(complaint->text), "%s", text);
	*failures = complaint->failures;
	complaint->failures = 0;
	return true;
}
