/*
 * table_queries.c
 *	  Counts the session's queries that read or write a table.
 *
 * The counts before and after the call of a projection tell whether its result can depend on other rows.
 */
#include "capture/table_queries.h"

#include "executor/executor.h"

static ExecutorStart_hook_type previous_hook = NULL;
static uint64 table_queries = 0;

/* The plan's relationOids would also include the sequence of a nextval(). */
static bool
uses_table(const PlannedStmt *plan)
{
	ListCell *cell;

	foreach(cell, plan->rtable)
	{
		if (lfirst_node(RangeTblEntry, cell)->rtekind == RTE_RELATION)
			return true;
	}
	return false;
}

static void
executor_start(QueryDesc *query, int flags)
{
	if (uses_table(query->plannedstmt))
		table_queries++;
	if (previous_hook)
		previous_hook(query, flags);
	else
		standard_ExecutorStart(query, flags);
}

void
outbox_table_queries_install(void)
{
	previous_hook = ExecutorStart_hook;
	ExecutorStart_hook = executor_start;
}

/* Returns how many such queries have started since the library was loaded. */
uint64
outbox_table_queries(void)
{
	return table_queries;
}
