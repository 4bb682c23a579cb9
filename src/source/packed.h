/*
 * packed.h
 *	  The page of outbox.source_next(), which comes as one value.
 */
#ifndef OUTBOX_PACKED_H
#define OUTBOX_PACKED_H

#include "source/source.h"

/* A row as outbox.source_read() would have returned it. A null has no value. */
typedef struct OutboxPackedRow
{
	const char *values[SOURCE_COLUMNS];
	int lengths[SOURCE_COLUMNS];
	int64 number;
	char label[48]; /* an event's first column */
} OutboxPackedRow;

/*
 * Fills "rows", which has room for the answer and OUTBOX_PAGE_ROWS events. Returns their count, or 0 if the value has
 * another format. A zero byte must follow the value, and the rows point into it. The answer is allocated in the current
 * memory context, and also has the keys of the JSON object "standing", which is not empty.
 */
extern int outbox_packed_unpack(const char *value, int length, const char *standing, OutboxPackedRow *rows);

#endif /* OUTBOX_PACKED_H */
