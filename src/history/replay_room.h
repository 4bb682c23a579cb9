/*
 * replay_room.h
 *	  Keeps a replay from filling the storage of its target's account, which live events need too.
 */
#ifndef OUTBOX_REPLAY_ROOM_H
#define OUTBOX_REPLAY_ROOM_H

#include "publish/broker.h"

/* One run's room in one stream. It begins as zeros. */
typedef struct OutboxRoom
{
	int64_t allowance; /* bytes that may be sent before the next measurement; the caller subtracts what it sends */
	uint64_t look; /* the ticket of broker_look() */
	bool is_measured;
	int64_t first_used; /* by the account, at the first measurement */
	int64_t first_stream_bytes;
} OutboxRoom;

typedef enum OutboxRoomAnswer
{
	OUTBOX_ROOM_GRANTED,
	OUTBOX_ROOM_PENDING, /* ask again after broker_poll() */
	OUTBOX_ROOM_NONE
} OutboxRoomAnswer;

/* Returns the bytes that one replica needs for the message. */
extern int64_t outbox_room_needed(const BrokerMessage *message);

/* Renews the allowance, to at least the needed bytes. If there is no room, text says so. Signals must be blocked. */
extern OutboxRoomAnswer outbox_room_renew(OutboxRoom *room, Broker *broker, int64_t needed, char text[BROKER_TEXT_SIZE]);

#endif /* OUTBOX_REPLAY_ROOM_H */
