/*
 * sched_assert.h
 *	  Assertions for this folder, which is compiled without the server's headers.
 */
#ifndef OUTBOX_SCHED_ASSERT_H
#define OUTBOX_SCHED_ASSERT_H

/*
 * A failed assertion would abort the relay and with it restart the server, so
 * they are compiled in only where the build asks for it: in the unit tests,
 * and with a PostgreSQL that has assertions itself.
 */
#ifdef OUTBOX_ASSERTIONS
#include <assert.h>
#define SchedAssert(condition) assert(condition)
#else
#define SchedAssert(condition) ((void) 0)
#endif

#endif /* OUTBOX_SCHED_ASSERT_H */
