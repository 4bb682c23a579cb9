/*
 * table_queries.h
 *	  Counts the session's queries that read or write a table.
 */
#ifndef OUTBOX_TABLE_QUERIES_H
#define OUTBOX_TABLE_QUERIES_H

#include "postgres.h"

extern void outbox_table_queries_install(void);
extern uint64 outbox_table_queries(void);

#endif /* OUTBOX_TABLE_QUERIES_H */
