/*
 * subscriptions.h
 *	  Which subscriptions there are, and the processes that serve them.
 */
#ifndef OUTBOX_SUBSCRIPTIONS_H
#define OUTBOX_SUBSCRIPTIONS_H

#include "postgres.h"

#include "postmaster/bgworker.h"

#include "runtime/consumers.h"
#include "runtime/shmem.h"
#include "runtime/worker.h"

/* What a consumer is started for; travels in bgw_extra. */
typedef struct OutboxConsumerOrder
{
	Oid			dboid;
	Oid			role;
	int			place;			/* in OutboxSubscriptions.subscriptions */
	int			id;
	int			revision;
} OutboxConsumerOrder;

/* The launcher's view of a database's consumers; begins as zeros. */
typedef struct OutboxConsumers
{
	BackgroundWorkerHandle *scout;	/* reads the table of subscriptions; NULL: none is at work */
	int64		scout_not_before;
	bool		scouted;		/* somebody was sent */
	OutboxWorker processes[OUTBOX_SUBSCRIPTIONS];
	OutboxWorker bridge;
	uint32 bridge_changes; /* OutboxSubscriptions.subscription_changes when that worker was started */
} OutboxConsumers;

/*
 * The launcher's: starts what is wanted in a database. shared may be NULL. Returns
 * when to look again, by outbox_clock_now().
 */
extern int64 outbox_subscriptions_run(OutboxConsumers *consumers, Oid dboid, OutboxDatabase *shared, int64 now);
extern bool outbox_subscriptions_has_processes(OutboxConsumers *consumers);

extern PGDLLEXPORT void OutboxScoutMain(Datum main_arg);
extern PGDLLEXPORT void OutboxConsumerMain(Datum main_arg);

#endif							/* OUTBOX_SUBSCRIPTIONS_H */
