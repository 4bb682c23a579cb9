/*
 * text.h
 *	  Texts whose encoding nobody has checked: settings, names and what shared memory holds.
 */
#ifndef OUTBOX_TEXT_H
#define OUTBOX_TEXT_H

#include "postgres.h"

/* Converts from the database's encoding, which needs a transaction. A text that is invalid in it is taken to be UTF-8 already. */
extern const char *outbox_text_to_utf8(const char *text);

/* Returns the text, or a copy that is valid in the database's encoding. Text that is not UTF-8 gets question marks. */
extern const char *outbox_text_from_utf8(const char *text);

/* Returns a value of type text. Bytes that are invalid in the database's encoding become question marks. */
extern Datum outbox_text_datum(const char *text);

/* Returns a copy in which each byte that is not ASCII is a question mark. It needs no transaction. */
extern char *outbox_text_to_ascii(const char *text);

/* Converts from a server encoding other than UTF-8, or returns NULL. Needs a transaction. */
extern const char *outbox_text_try_utf8(const char *text, int length);

#endif /* OUTBOX_TEXT_H */
