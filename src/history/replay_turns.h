/*
 * replay_turns.h
 *	  Refuses a replay of an archive that takeovers of sidecars make incomplete or wrong.
 */
#ifndef OUTBOX_REPLAY_TURNS_H
#define OUTBOX_REPLAY_TURNS_H

#include "history/replay_archive.h"
#include "wire/buffer.h"

/* What an archive holds. */
typedef struct OutboxArchiveTurns
{
	OutboxBuffer *notes; /* the check adds those of the wish */
	int64_t first_position;
	int64_t last_position;
	/* Opens the archive without this check. NULL: error says why not. */
	OutboxReplaySource *(*open)(const OutboxArchiveWish *wish, int64_t behind, char error[OUTBOX_SOURCE_TEXT_SIZE]);
} OutboxArchiveTurns;

/* Appends notes of outbox.takeover_notes(). NULL is allowed. */
extern void outbox_replay_add_notes(OutboxBuffer *notes, const char *text);

/* Returns false, with an error that names the remedy, if the replay must not run. It may read the archive for that. */
extern bool outbox_replay_check_turns(const OutboxArchiveTurns *archive, const OutboxArchiveWish *wish, int64_t behind,
									  char error[OUTBOX_SOURCE_TEXT_SIZE]);

#endif /* OUTBOX_REPLAY_TURNS_H */
