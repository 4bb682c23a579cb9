/*
 * consumer_verdict.h
 *	  Decides what follows a failed try of a message.
 *
 * Pure logic: no clock, no PostgreSQL, no NATS. Times are microseconds.
 */
#ifndef OUTBOX_CONSUMER_VERDICT_H
#define OUTBOX_CONSUMER_VERDICT_H

#include <stdbool.h>
#include <stdint.h>

typedef enum ConsumerCause
{
	CAUSE_MESSAGE,
	CAUSE_UNKNOWN, /* the message shared its transaction */
	CAUSE_CONFLICT, /* with other transactions, over locks or resources */
	CAUSE_SUBSCRIPTION, /* any message would have failed, as when the handler is missing */
	CAUSE_DEATH /* the process ended */
} ConsumerCause;

typedef enum ConsumerPlace
{
	PLACE_MEMORY,
	PLACE_TABLE, /* it waits in outbox.parked_message */
	PLACE_PARKED
} ConsumerPlace;

typedef struct ConsumerPolicy
{
	int max_attempts;
	bool blocks;
	bool has_room; /* more failed messages may wait in the table */
	int64_t base_delay;
	int64_t max_delay;
} ConsumerPolicy;

typedef struct ConsumerHistory
{
	ConsumerPlace place;
	int attempts; /* that have counted against the message */
	int64_t delay; /* that preceded this try */
	int deaths; /* tries in a row during which the process ended */
	bool holds_all; /* every later message waits for this one */
} ConsumerHistory;

typedef struct ConsumerVerdict
{
	ConsumerPlace place;
	int attempts;
	int64_t delay; /* until the next try, which runs alone */
	bool may_move; /* from memory to the table, if waiting messages stop the fetching */
} ConsumerVerdict;

extern ConsumerVerdict consumer_verdict(ConsumerCause cause, const ConsumerHistory *history, const ConsumerPolicy *policy);

#endif /* OUTBOX_CONSUMER_VERDICT_H */
