/*
 * replay_room.c
 *	  Keeps a replay from filling the storage of its target's account, which live events need too.
 *
 * A run leaves a reserve free. Others write to the account as well, and a stream may drop
 * as much as it takes, so the run sends only a part of the reserve before it asks again.
 */
#include "history/replay_room.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "wire/sighting.h"

/* The reserve is this fraction of the account's limit. */
#define RESERVE_FRACTION 10

/* An allowance is this fraction of the reserve, so that four jobs together leave most of it. */
#define ALLOWANCE_FRACTION 8

/* While no limit is known, nothing is asked. After so many bytes, the run checks whether its connection has learnt of one. */
#define UNLIMITED_ALLOWANCE 16384

int64_t
outbox_room_needed(const BrokerMessage *message)
{
	return OUTBOX_RECORD_BYTES(false) + OUTBOX_HEADER_FRAME_BYTES + (int64_t) strlen(message->subject) + message->headers_len + message->data_len;
}

/* Sets the allowance by the facts of an account that has a limit. */
static OutboxRoomAnswer
measure(OutboxRoom *room, const OutboxStreamFacts *facts, int64_t needed, char text[BROKER_TEXT_SIZE])
{
	int64_t limit = facts->account_max_bytes;
	int64_t replicas = MAX(facts->replicas, 1);
	int64_t reserve;
	int64_t used;
	int64_t usable;

	if (!room->is_measured)
		*room = (OutboxRoom) {.is_measured = true, .first_used = facts->account_bytes, .first_stream_bytes = facts->bytes};

	/* An account that is always nearly full must still take a small replay. */
	reserve = MIN(limit / RESERVE_FRACTION, MAX(limit - room->first_used, 0) / 2);

	/* The servers of a cluster report their use with a delay, but the stream's leader knows its own growth. */
	used = MAX(facts->account_bytes, room->first_used + (facts->bytes - room->first_stream_bytes) * replicas);
	usable = (limit - reserve - used) / replicas;
	if (usable < needed)
	{
		snprintf(text, BROKER_TEXT_SIZE, "its account uses %lld of %lld bytes, and the last %lld are kept for live events",
				 (long long) used, (long long) limit, (long long) reserve);
		return OUTBOX_ROOM_NONE;
	}
	room->allowance = MIN(usable, reserve / ALLOWANCE_FRACTION / replicas);
	room->allowance = MAX(room->allowance, needed);
	return OUTBOX_ROOM_GRANTED;
}

OutboxRoomAnswer
outbox_room_renew(OutboxRoom *room, Broker *broker, int64_t needed, char text[BROKER_TEXT_SIZE])
{
	OutboxStreamExtent extent;
	BrokerStatus status;
	BrokerLook look;

	broker_get_status(broker, &status);
	if (status.state != BROKER_ONLINE)
		return OUTBOX_ROOM_PENDING;
	if (status.facts.account_max_bytes == 0)
	{
		room->allowance = MAX(UNLIMITED_ALLOWANCE, needed);
		room->look = 0;
		return OUTBOX_ROOM_GRANTED;
	}
	look = status.in_flight > 0 ? BROKER_LOOK_PENDING : broker_look(broker, &room->look, &extent);
	if (look == BROKER_LOOK_PENDING)
		return OUTBOX_ROOM_PENDING;
	room->look = 0;
	if (look != BROKER_LOOK_DONE)
	{
		/* One message is sent, so that a stream which stays silent ends the run as usual. */
		room->allowance = needed;
		return OUTBOX_ROOM_GRANTED;
	}
	return measure(room, &status.facts, needed, text);
}
