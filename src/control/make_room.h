/*
 * make_room.h
 *	  Asks relays to give their workers back.
 */
#ifndef OUTBOX_MAKE_ROOM_H
#define OUTBOX_MAKE_ROOM_H

#include "postgres.h"

#include "runtime/pool.h"

extern int64 outbox_make_room(const OutboxDemand *demand, int64 now);

#endif							/* OUTBOX_MAKE_ROOM_H */
