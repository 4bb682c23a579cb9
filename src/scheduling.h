/*
 * scheduling.h
 *	  Whether the kernel's scheduler may be asked for favours.
 */
#ifndef OUTBOX_SCHEDULING_H
#define OUTBOX_SCHEDULING_H

#include <stdbool.h>
#include <sys/prctl.h>

/*
 * Not under a filter of system calls: one like systemd's SystemCallFilter=~@resources
 * kills who changes a priority or a policy, and what a filter allows can't be asked.
 */
static inline bool
outbox_scheduling_may_change(void)
{
	return prctl(PR_GET_SECCOMP, 0, 0, 0, 0) <= 0;
}

#endif							/* OUTBOX_SCHEDULING_H */
