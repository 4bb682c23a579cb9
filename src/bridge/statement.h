/*
 * statement.h
 *	  The statements that the bridge's worker runs in its own database.
 */
#ifndef OUTBOX_BRIDGE_STATEMENT_H
#define OUTBOX_BRIDGE_STATEMENT_H

#include "postgres.h"

#include "executor/spi.h"

/* It must be static, because it keeps its plan. */
typedef struct OutboxBridgeStatement
{
	const char *text; /* its arguments are of type text */
	SPIPlanPtr plan;
} OutboxBridgeStatement;

/* Returns whether there is a row. The arguments end with NULL. The caller is connected to SPI. */
extern bool outbox_bridge_run(OutboxBridgeStatement *statement, const char *const *arguments);

#endif /* OUTBOX_BRIDGE_STATEMENT_H */
