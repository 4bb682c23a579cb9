/*
 * broker_scan_internal.h
 *	  What the files broker_scan*.c share.
 */
#ifndef OUTBOX_BROKER_SCAN_INTERNAL_H
#define OUTBOX_BROKER_SCAN_INTERNAL_H

#include "broker/broker_internal.h"
#include "scan/broker_scan.h"

/* The owner and the thread each hold it. All that isn't atomic or constant is the thread's. */
struct BrokerScan
{
	atomic_int holders;
	atomic_bool stop;
	atomic_bool gentle;
	atomic_bool ended; /* the result is the owner's from now on */
	_Atomic int64_t messages; /* that were read */
	_Atomic int64_t total;
	BrokerPost *post;
	BrokerSettings *settings;
	int sockets[2]; /* the owner's end, and the thread's */
	char name[64];
	const BrokerErasure *erasure;
	bool lists_consumers;

	BrokerSide side;
	_Atomic int64_t unused_limit_us;
	BrokerInbox *inbox; /* NULL while there is no consumer; each one has its own */
	char consumer[BROKER_TEXT_SIZE + 96]; /* with its stream, as the API's subjects have it */
	int consumers; /* that were created so far */
	int max_batch;
	bool holes_fit; /* as the last look has found */
	bool next_is_large;
	bool reads_bodies; /* an erasure has met a structured message */
	bool caught_up; /* the current consumer has said that no message is pending */
	uint64_t delivered; /* by the current consumer */
	int64_t sequence; /* of the last message that was read */
	BrokerScanResult result;
};

typedef enum BrokerPull
{
	BROKER_PULL_SOME,
	BROKER_PULL_NONE, /* the consumer has no more messages, or is slow */
	BROKER_PULL_BROKEN, /* another consumer may do better; the result's text says why */
	BROKER_PULL_FAILED /* the result says why */
} BrokerPull;

/* broker_scan_pull.c */
extern BrokerPull broker_scan_pull(BrokerScan *scan, int64_t up_to);
extern void broker_scan_drop_consumer(BrokerScan *scan);
extern bool broker_scan_send(BrokerScan *scan, const void *data, size_t size);

/* broker_scan_consumers.c */
extern void broker_scan_list_consumers(BrokerScan *scan);

#endif /* OUTBOX_BROKER_SCAN_INTERNAL_H */
