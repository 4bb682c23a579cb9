/*
 * capture.h
 *	  A rule of outbox.capture(), compiled.
 */
#ifndef OUTBOX_CAPTURE_H
#define OUTBOX_CAPTURE_H

#include "postgres.h"

#include "catalog/pg_trigger.h"
#include "executor/spi.h"

#include "capture/rule.h"
#include "enqueue/event.h"
#include "log/catalog.h"

typedef enum OutboxOperation
{
	OUTBOX_OP_INSERT,
	OUTBOX_OP_UPDATE,
	OUTBOX_OP_DELETE,
	OUTBOX_OP_TRUNCATE,
	OUTBOX_OP_SNAPSHOT,			/* a row that outbox.backfill() has read; the capture has no event type for it */
	OUTBOX_OP_COUNT
} OutboxOperation;

static const int outbox_trigger_events[OUTBOX_OP_COUNT] = {TRIGGER_TYPE_INSERT, TRIGGER_TYPE_UPDATE, TRIGGER_TYPE_DELETE};

/* A column of the payload. */
typedef struct OutboxCaptureColumn
{
	OutboxValue	value;
	const char *name;			/* as JSON, with the colon */
} OutboxCaptureColumn;

/* What tells the rows of a table or a partition apart. */
typedef struct OutboxIdentity
{
	Bitmapset  *columns;		/* of the aggregate id and of a unique index; NULL if rows can't be looked up */
	bool		unique;			/* there is such an index */
	bool		deferrable;
	Oid			top;			/* the table within which rows can move */

	/*
	 * Columns that only the application may keep unique, or NULL: the aggregate id if there is no such index, or the
	 * columns without those that PostgreSQL wants in the index because they choose the partition.
	 */
	Bitmapset  *unenforced;
} OutboxIdentity;

/* A version of a row, for one capture. */
typedef struct OutboxPlace
{
	int64		id;
	Oid			relid;
	ItemPointerData address;
} OutboxPlace;

typedef enum OutboxFound
{
	OUTBOX_FOUND_UNKNOWN,
	OUTBOX_FOUND_NONE,
	OUTBOX_FOUND_GONE,			/* with its partition, so no delete has been reported */
	OUTBOX_FOUND_SAME,
	OUTBOX_FOUND_OTHER /* a row of the same aggregate that may have replaced it */
} OutboxFound;

typedef struct OutboxCapture
{
	const char *aggregate_type;
	const char *event_types[OUTBOX_OP_COUNT]; /* NULL: no event of that operation */
	const char *table_json;		/* of a truncate event */
	bool		is_whole;		/* it is a whole copy by itself */
	OutboxIdentity identity;

	OutboxCaptureColumn *columns; /* that the payload has */
	int			column_count;
	List	   *column_names;
	bool		depends;		/* one of the values depends on settings */
	bool		has_cast;		/* one of them has a cast to json */
	Bitmapset  *shown;			/* the columns that an event carries, also outside its payload */
	Bitmapset  *watched;		/* an update counts only if one of these differs; NULL: every update counts */
	bool		has_changed;
	bool		old_values;
	bool		split_key_changes;
	bool		warn_on_drift;

	const char *money_locale;	/* NULL: money is written as in the locale C */
	bool		confined;		/* the trigger's WHEN is left to the trigger function */

	const char *projection;		/* qualified and quoted; NULL: none */
	Oid			function;		/* it, InvalidOid: gone */
	bool		is_examined;	/* is_closed is known */
	bool		is_closed;		/* no temporary object can reach it */
	bool		locks_first;	/* it runs under the lock of the row's aggregate */
	bool		locks_later;	/* its result can name aggregates that are not locked yet */
	SPIPlanPtr	plan;			/* made when it is first called */
	List	   *virtuals;		/* TargetEntry for each virtual column that it gets */

	OutboxValue	subject;
	OutboxValue	version;
	List	   *header_names;
	OutboxValue *headers;
	const char *dataschema;
	const char *drift;			/* what the table lacks of what was asked for; NULL: nothing */
} OutboxCapture;

/* Events of one row. */
typedef struct OutboxCaptured
{
	int			count;
	int			removals;		/* so many of the first events say that the old row is gone */
	OutboxNewEvent *events;
	bool		used_tables;	/* the projection has queried a table */
} OutboxCaptured;

/* capture_rule.c */
extern const OutboxRule *outbox_capture_rule(const TriggerData *trigger);

/* capture_event.c */
extern void outbox_capture_event(const OutboxRule *rule, OutboxOperation operation,
								 const OutboxRowData *old, const OutboxRowData *new, OutboxCaptured *out);
extern void outbox_capture_tell_drift(const OutboxRule *rule, const OutboxCapture *capture);
extern CommandId outbox_capture_next_command(void);
extern OutboxCaptured outbox_capture_events(const OutboxRule *rule, OutboxOperation operation, const OutboxRowData *old, const OutboxRowData *new);

/* capture_order.c */
extern void outbox_capture_read(const OutboxRule *rule, Relation table, HeapTuple tuple, bool removed, OutboxRowData *row);
extern void outbox_capture_change(const OutboxRule *rule, OutboxOperation operation,
								  const OutboxRowData *old, const OutboxRowData *new);

/* capture_copy.c */
extern bool outbox_capture_covers(const OutboxRule *rule, Oid relid);
extern List *outbox_capture_copy(const OutboxRule *rule, Oid relid, OutboxOperation operation);

/* capture_identity.c */
extern int	outbox_capture_column(const OutboxRule *rule, Relation table, int attnum);
extern List *outbox_capture_indexes(Relation table);
extern Bitmapset *outbox_capture_columns_in(const OutboxRule *rule, Relation table, List *expressions);
extern void outbox_capture_identify(const OutboxRule *rule, Relation table, OutboxIdentity *identity);

/* capture_find.c */
extern CommandId outbox_capture_command(HeapTupleHeader version, bool removed);
extern void outbox_capture_link(const OutboxRule *rule, const OutboxRowData *old, const OutboxRowData *new);
extern OutboxFound outbox_capture_find(const OutboxRule *rule, const OutboxRowData *row, bool removed, bool by_key, OutboxRowData *present);

/* capture_owner.c */
extern void outbox_capture_become_owner(const OutboxRule *rule, const char *search_path, OutboxSavedRole *writer);
extern void outbox_capture_refuse_shadows(const OutboxRule *rule, Oid schema);
extern const char *outbox_capture_search_path(const OutboxRule *rule);

/* capture_policy.c */
extern void outbox_capture_check_policies(void (*run)(void *), void *arg);

/* capture_condition.c */
extern bool outbox_condition_is_confined(const char *when);
extern void outbox_condition_confine(Oid table, const char *name);
extern bool outbox_condition_holds(const OutboxRule *rule, OutboxOperation operation, bool heed_disabled,
								   const OutboxRowData *old, const OutboxRowData *new);
extern int outbox_capture_trigger_depth(void);

/* capture_project.c */
extern void outbox_capture_project(const OutboxRule *rule, OutboxOperation operation, const OutboxRowData *old,
								   const OutboxRowData *new, const OutboxNewEvent *model, OutboxCaptured *out);
extern void outbox_capture_reserve(OutboxCaptured *out, uint64 more);

/* capture_move.c */
extern bool outbox_capture_is_move(const OutboxRule *rule, const TriggerData *trigger);
extern void outbox_capture_follow_move(const TriggerData *trigger);
extern void outbox_capture_flush_moves(void);
extern void outbox_capture_forget_moves(SubTransactionId first);

/* guard.c */
extern void outbox_guard_start(void);

#endif /* OUTBOX_CAPTURE_H */
