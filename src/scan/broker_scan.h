/*
 * broker_scan.h
 *	  Reads the headers of all messages in a stream, deletes some of them, or lists its consumers.
 *
 * A thread does the reading. It writes an OutboxSighting for each message with an
 * id of our form to a socket, so it goes no faster than its owner reads. The rules
 * of broker.h hold: signals are blocked around calls, and none waits for the network.
 */
#ifndef OUTBOX_BROKER_SCAN_H
#define OUTBOX_BROKER_SCAN_H

#include "broker/broker_config.h"
#include "wire/sighting.h"

typedef struct BrokerScan BrokerScan;

/* What a scan does for outbox.erase(). The thread may use it until the process ends. */
typedef struct BrokerErasure
{
	char type[3 * OUTBOX_OWNER_SIZE]; /* these two are encoded as attributes are */
	char id[3 * OUTBOX_OWNER_SIZE];
	int64_t *sequences; /* of the messages that a scan without a name deletes ... */
	int64_t count;
	const char *created; /* ... if the stream is still the one that was created then */
} BrokerErasure;

typedef enum BrokerScanEnd
{
	BROKER_SCAN_FAILED,			/* text says why */
	BROKER_SCAN_DENIED,			/* it has failed for a missing permission */
	BROKER_SCAN_NO_STREAM,
	BROKER_SCAN_UNREAD,			/* only a look was wanted, or reading would consume messages */
	BROKER_SCAN_READ
} BrokerScanEnd;

typedef struct BrokerScanResult
{
	BrokerScanEnd end;
	OutboxStreamFacts facts;	/* these two are from after the reading */
	OutboxStreamExtent extent;
	int64_t largest;			/* what storing the largest message takes, in bytes */
	int64_t first_read;			/* the sequence of the first message that was read */
	OutboxAmount read;
	OutboxAmount replayed;		/* the copies from replays and repairs among those */
	int64_t deleted;			/* of an erasure's messages; if these are not all, text says why */
	char server_time[40];		/* the server's clock ("": unknown) at some moment ... */
	int64_t asked_us;			/* ... between these two of CLOCK_REALTIME */
	int64_t answered_us;
	char text[BROKER_TEXT_SIZE];
} BrokerScanResult;

/*
 * The name is for a temporary consumer; with an empty one, no message is read. The erasure may be NULL.
 * Returns NULL when out of memory, descriptors or threads.
 */
extern BrokerScan *broker_scan_start(const BrokerConfig *config, const char *name, const BrokerErasure *erasure);

/*
 * Starts a scan that writes a record for each durable consumer: an OutboxConsumerBacklog, and then the name, the filters
 * and an error, each with its NUL. The figures count only if the error is empty.
 */
extern BrokerScan *broker_scan_consumers(const BrokerConfig *config);

/* The socket doesn't block. At its end of file, the result is complete. */
extern int broker_scan_fd(const BrokerScan *scan);
extern const BrokerScanResult *broker_scan_result(const BrokerScan *scan);

/*
 * Sets the pace, and says how many messages were read, and how many the stream had when it was last asked.
 * A gentle scan asks for fewer messages at a time, and pauses as long as it has worked.
 */
extern void broker_scan_pace(BrokerScan *scan, bool gentle, int64_t *done, int64_t *total);

/* Ends the scan, and waits at most grace_ms for its thread. The process must leave by _exit(), see broker_destroy(). */
extern void broker_scan_destroy(BrokerScan *scan, int grace_ms);

#endif /* OUTBOX_BROKER_SCAN_H */
