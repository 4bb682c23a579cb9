/*
 * call.h
 *	  A function that has a background worker do its job, and waits for it.
 */
#ifndef OUTBOX_CALL_H
#define OUTBOX_CALL_H

#include "postgres.h"

#include "postmaster/bgworker.h"
#include "storage/dsm.h"

#include "runtime/shmem.h"

/* This lies in dynamic shared memory and begins as zeros. The caller reads it after the worker has ended. */
typedef struct OutboxAnswer
{
	bool done;
	int sqlstate; /* 0: there was no error */
	char message[1024];
	char detail[1024];
	char hint[256];
} OutboxAnswer;

/* For the caller. function is its name in messages, such as "outbox.purge()". */
extern void outbox_call_require(const char *function);
extern BackgroundWorkerHandle *outbox_call_start(BackgroundWorker *worker);
extern void outbox_call_wait(const char *function, BackgroundWorkerHandle *handle, OutboxWorkerKind kind, const OutboxAnswer *answer);
extern void outbox_call_require_done(const char *function, const OutboxAnswer *answer);

/* For the worker. */
extern void *outbox_call_attach(dsm_handle handle);
extern void outbox_call_fail(OutboxAnswer *answer, int sqlstate, const char *message, const char *detail, const char *hint);

#endif /* OUTBOX_CALL_H */
