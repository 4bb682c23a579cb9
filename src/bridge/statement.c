/*
 * statement.c
 *	  Runs the statements of the bridge's worker, and keeps their plans.
 */
#include "bridge/statement.h"

#include "catalog/pg_type.h"

#include "log/text.h"

#define MAX_ARGUMENTS 6

bool
outbox_bridge_run(OutboxBridgeStatement *statement, const char *const *arguments)
{
	Oid types[MAX_ARGUMENTS] = {TEXTOID, TEXTOID, TEXTOID, TEXTOID, TEXTOID, TEXTOID};
	Datum values[MAX_ARGUMENTS];
	int count = 0;

	for (; arguments[count] != NULL; count++)
		values[count] = outbox_text_datum(arguments[count]);
	/* No argument changes the best plan, so planning each call would be wasted. */
	if (statement->plan == NULL)
		SPI_keepplan(statement->plan = SPI_prepare_cursor(statement->text, count, types, CURSOR_OPT_GENERIC_PLAN));
	if (SPI_execute_plan(statement->plan, values, NULL, false, 0) < 0)
		elog(ERROR, "could not run \"%s\"", statement->text);
	return SPI_processed > 0;
}
