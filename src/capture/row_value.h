/*
 * row_value.h
 *	  Values of columns as JSON and as text, in a form that no setting of the
 *	  session changes; and the aggregate id that key columns make.
 */
#ifndef OUTBOX_ROW_VALUE_H
#define OUTBOX_ROW_VALUE_H

#include "postgres.h"

#include "access/htup.h"
#include "access/tupdesc.h"
#include "fmgr.h"
#include "lib/stringinfo.h"
#include "nodes/bitmapset.h"
#include "nodes/pg_list.h"

typedef struct OutboxValue
{
	int			attnum;			/* 0: there is no such column */
	Oid			type;			/* without domains */
	char		form;			/* private */
	bool		depends;		/* on settings: write it after outbox_settings_fix() */
	bool		has_cast;		/* its JSON comes from a cast that may refuse it */
	FmgrInfo	output;
	FmgrInfo	to_json;
} OutboxValue;

/* The columns that make an aggregate id. */
typedef struct OutboxKey
{
	int			count;
	List	   *names;
	OutboxValue *values;
	Bitmapset  *columns;		/* their numbers */
	bool		depends;
	const char *missing;		/* name of a column that isn't there, NULL: all are */
} OutboxKey;

/* A row in the layout of the table that is captured or guarded. */
typedef struct OutboxRowData
{
	HeapTuple	tuple;
	Datum	   *values;
	bool	   *nulls;			/* in the allocation of values */
	bool		is_key_only;	/* it is too large for its event, which has only its key */

	/* Only outbox_capture_read() sets these. */
	Oid			relid;
	ItemPointerData address;
	CommandId	command;
	bool		has_moved;		/* to another partition */
} OutboxRowData;

extern int outbox_value_attnum(TupleDesc desc, const char *name);
extern void outbox_value_prepare(OutboxValue *value, TupleDesc desc, int attnum);
extern bool outbox_value_try(void (*work)(void *), void *arg);
extern void outbox_value_json(StringInfo out, const OutboxValue *value, Datum datum, bool catches, bool *odd);
extern char *outbox_value_text(const OutboxValue *value, Datum datum);
extern bool outbox_value_same(TupleDesc desc, const Bitmapset *columns, const OutboxRowData *one, const OutboxRowData *other);

extern void outbox_key_prepare(OutboxKey *key, TupleDesc desc, List *names);
extern char *outbox_key_text(const OutboxKey *key, const OutboxRowData *row);

extern const char *outbox_settings_money_locale(void);
extern int outbox_settings_fix(const char *money_locale);

#endif /* OUTBOX_ROW_VALUE_H */
