/*
 * invalid_settings.h
 *	  Whether an invalid outbox.* setting forbids some work.
 */
#ifndef OUTBOX_INVALID_SETTINGS_H
#define OUTBOX_INVALID_SETTINGS_H

#include "postgres.h"

#include "runtime/shmem.h"

/* The kinds of work that depend on settings, as bits. */
typedef enum OutboxWork
{
	OUTBOX_WORK_REMOVE = 1, /* archiving and removal of events, and sweeps of the inbox */
	OUTBOX_WORK_PUBLISH = 2, /* relays of the server, and replays */
	OUTBOX_WORK_CLAIM = 4, /* relays outside the server */
	OUTBOX_WORK_CONSUME = 8
} OutboxWork;

/* A preloaded library calls the first before it defines any setting, and the second after it has defined all. */
extern void outbox_config_collect_start(void);
extern void outbox_config_check_start(void);

/* This part of shared memory, for shmem_setup.c. */
extern Size outbox_config_shmem_size(void);
extern void outbox_config_shmem_init(void *memory);

/* The launcher calls this when it starts, and after each reload. */
extern void outbox_config_note_load(bool reloaded);

/*
 * Returns true, and names the setting in reason (OUTBOX_TEXT_SIZE bytes, or NULL),
 * if the work must wait. The caller must be connected to a database. It reads a
 * catalog, so it is not for hot paths.
 */
extern bool outbox_config_forbids(OutboxWork work, char *reason);

/* The same for the launcher, which has no database. It knows only the lines of the files, and only once they were checked. */
extern bool outbox_config_forbade(OutboxWork work);

/* Raises an error if the work must wait. */
extern void outbox_config_require(OutboxWork work);

#endif /* OUTBOX_INVALID_SETTINGS_H */
