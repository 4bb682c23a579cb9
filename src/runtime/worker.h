/*
 * worker.h
 *	  What all background workers of the extension have in common.
 */
#ifndef OUTBOX_WORKER_H
#define OUTBOX_WORKER_H

#include "postgres.h"

#include "postmaster/bgworker.h"

/* A worker that the launcher starts again whenever it is wanted; begins as zeros. Times are by outbox_clock_now(). */
typedef struct OutboxWorker
{
	BackgroundWorkerHandle *handle; /* NULL: none that this launcher has started */
	int64		started;
	int64		not_before;
	int			failures;
} OutboxWorker;

extern void outbox_worker_back_off(OutboxWorker *worker, bool asked, int64 now);
extern void outbox_worker_prepare(BackgroundWorker *worker, const char *function, const char *name);
extern void outbox_worker_connect(Oid dboid, Oid role);
extern bool outbox_worker_reload_is_due(void);
extern void outbox_worker_check(int code);
extern void outbox_worker_pause(long ms, uint32 wait_event);
extern void outbox_worker_skip_exit_handlers(int code);

#endif /* OUTBOX_WORKER_H */
