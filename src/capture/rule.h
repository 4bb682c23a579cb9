/*
 * rule.h
 *	  What a trigger of outbox.capture() or outbox.guard() is to do, as read from
 *	  its definition and kept in the backend.
 */
#ifndef OUTBOX_RULE_H
#define OUTBOX_RULE_H

#include "postgres.h"

#include "access/tupconvert.h"
#include "commands/trigger.h"
#include "utils/jsonb.h"

#include "capture/row_value.h"

typedef struct OutboxRule
{
	const char *when;			/* the trigger's tgqual, or NULL */
	bool		valid;
	int64		id;				/* unique only together with root */
	Oid			relid;			/* that the trigger is on: root, or a descendant of it */
	Oid			root;			/* the table that has the definition */
	Oid			owner;			/* root's, with whose rights the user's code runs */
	MemoryContext context;		/* of all this */
	TupleDesc	desc;			/* root's */
	Bitmapset  *columns;		/* those of desc that are not dropped */
	TupleConversionMap *map;	/* from relid's layout to root's, NULL: they are the same */
	OutboxKey	key;
	bool		calls_function;	/* looked up by name: set by the loader */
	void	   *detail;			/* the loader's */
} OutboxRule;

/* Fills in rule->detail, in rule->context. */
typedef void (*OutboxRuleLoad)(OutboxRule *rule, Jsonb *definition);

extern const TriggerData *outbox_rule_fired(FunctionCallInfo fcinfo, const char *kind, bool for_row);
extern bool outbox_rule_is_restored(const TriggerData *trigger);
extern const OutboxRule *outbox_rule_get(const TriggerData *trigger, const char *kind, OutboxRuleLoad load);
extern const char *outbox_rule_text(Jsonb *definition, const char *key);
extern bool outbox_rule_bool(Jsonb *definition, const char *key);
extern bool outbox_rule_has_texts(Jsonb *definition, const char *key);
extern List *outbox_rule_texts(Jsonb *definition, const char *key);

extern List *outbox_rule_lineage(Oid relid);
extern Oid outbox_rule_function(const char *name);
extern const Trigger *outbox_rule_trigger(Relation table, Oid function, int64 id, int arguments, int events);
extern char *outbox_rule_query(const char *query, int count, const char *const *parameters);

extern void outbox_rule_read_row(const OutboxRule *rule, Relation relation, HeapTuple tuple, OutboxRowData *row);

#endif /* OUTBOX_RULE_H */
