/*
 * capture_rule.c
 *	  Compiles the definition of a capture against its table.
 *
 * Columns are found by name: the definition follows renames (capture_ddl.c), so a name
 * that the table doesn't have belongs to a column that was dropped.
 */
#include "capture/capture.h"

#include "access/table.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "funcapi.h"
#include "nodes/makefuncs.h"
#include "parser/parse_func.h"
#include "rewrite/rewriteHandler.h"
#include "utils/json.h"
#include "utils/lsyscache.h"
#include "utils/regproc.h"

#include "runtime/compat.h"

static const char *const event_columns[OUTBOX_OP_COUNT] = {
	"insert_event", "update_event", "delete_event", "truncate_event"};

static void
note_drift(OutboxCapture *capture, const char *what, const char *name)
{
	const char *drift = psprintf("%s \"%s\" is missing", what, name);

	if (capture->drift == NULL)
		capture->drift = drift;
	else if (strstr(capture->drift, drift) == NULL)
		capture->drift = psprintf("%s, %s", capture->drift, drift);
}

static const char *
json_text(const char *name)
{
	StringInfoData out;

	initStringInfo(&out);
	escape_json(&out, name);
	return out.data;
}

/* Virtual generated columns (18) have no value in a trigger's row. */
static bool
is_readable(Form_pg_attribute att)
{
	return !att->attisdropped && (att->attgenerated == '\0' || att->attgenerated == ATTRIBUTE_GENERATED_STORED);
}

static void
load_columns(OutboxCapture *capture, TupleDesc desc, Jsonb *definition)
{
	bool		is_limited = outbox_rule_has_texts(definition, "columns");
	List	   *only = outbox_rule_texts(definition, "columns");
	List	   *except = outbox_rule_texts(definition, "except_columns");

	capture->columns = palloc(sizeof(OutboxCaptureColumn) * Max(desc->natts, 1));
	for (int i = 0; i < desc->natts; i++)
	{
		Form_pg_attribute att = TupleDescAttr(desc, i);
		String	   *name = makeString(NameStr(att->attname));
		OutboxCaptureColumn *column = &capture->columns[capture->column_count];

		if (!is_readable(att) || (is_limited && !list_member(only, name)) || list_member(except, name))
			continue;
		outbox_value_prepare(&column->value, desc, i + 1);
		capture->shown = bms_add_member(capture->shown, i + 1);
		column->name = psprintf("%s:", json_text(strVal(name)));
		capture->depends = capture->depends || column->value.depends;
		capture->has_cast = capture->has_cast || column->value.has_cast;
		capture->column_count++;
		capture->column_names = lappend(capture->column_names, name);
	}
}

static void
load_column(OutboxCapture *capture, OutboxValue *value, TupleDesc desc, const char *name)
{
	outbox_value_prepare(value, desc, name == NULL ? 0 : outbox_value_attnum(desc, name));
	capture->depends = capture->depends || value->depends;
	if (value->attnum != 0)
		capture->shown = bms_add_member(capture->shown, value->attnum);
	else if (name != NULL)
		note_drift(capture, "column", name);
}

/* Its type may have been changed since, and the value of another type would be an address in the server's memory. */
static void
load_version(OutboxCapture *capture, TupleDesc desc, const char *name)
{
	OutboxValue *value = &capture->version;

	load_column(capture, value, desc, name);
	if (value->attnum > 0 && value->type != INT2OID && value->type != INT4OID && value->type != INT8OID)
	{
		value->attnum = 0;
		note_drift(capture, "integer column", name);
	}
}

static void
load_headers(OutboxCapture *capture, TupleDesc desc, Jsonb *definition)
{
	List	   *columns = outbox_rule_texts(definition, "header_columns");

	capture->header_names = list_truncate(outbox_rule_texts(definition, "header_names"), list_length(columns));
	capture->headers = palloc(sizeof(OutboxValue) * list_length(capture->header_names));
	for (int i = 0; i < list_length(capture->header_names); i++)
		load_column(capture, &capture->headers[i], desc, strVal(list_nth(columns, i)));
}

static void
load_changed(OutboxCapture *capture, TupleDesc desc, Jsonb *definition)
{
	ListCell   *cell;

	foreach(cell, outbox_rule_texts(definition, "changed_columns"))
	{
		int			attnum = outbox_value_attnum(desc, strVal(lfirst(cell)));

		if (attnum > 0)
			capture->watched = bms_add_member(capture->watched, attnum);
		else
			note_drift(capture, "column", strVal(lfirst(cell)));
	}
	capture->has_changed = capture->watched != NULL;
}

static bool
returns_column(Oid function, const char *name)
{
	TupleDesc	result;

	return get_func_result_type(function, NULL, &result) == TYPEFUNC_COMPOSITE && outbox_value_attnum(result, name) != 0;
}

/* The expressions of the table's virtual generated columns, which a trigger's row lacks. */
static List *
load_virtuals(const OutboxRule *rule)
{
	Relation root = table_open(rule->root, AccessShareLock);
	List *virtuals = NIL;

	for (int i = 0; i < rule->desc->natts; i++)
	{
		Form_pg_attribute att = TupleDescAttr(rule->desc, i);
		Var *column = makeVar(1, att->attnum, att->atttypid, att->atttypmod, att->attcollation, 0);

		if (!att->attisdropped && !is_readable(att))
			virtuals = lappend(virtuals, makeTargetEntry((Expr *) outbox_expand_virtual_columns((Node *) column, root, 1), att->attnum, NULL, false));
	}
	table_close(root, NoLock);
	return virtuals;
}

/* The function takes (text, row, row). */
static void
load_projection(OutboxRule *rule, OutboxCapture *capture, Jsonb *definition)
{
	Oid			row_type = get_rel_type_id(rule->root);
	Oid			arguments[3] = {TEXTOID, row_type, row_type};
	OutboxSavedRole writer;
	char		volatility = 0;

	capture->projection = outbox_rule_text(definition, "projection");
	if (capture->projection == NULL)
		return;
	rule->calls_function = true;
	capture->virtuals = load_virtuals(rule);
	outbox_role_switch(rule->owner, &writer);
	capture->function = LookupFuncName(outbox_qualified_names(capture->projection), 3, arguments, true);
	outbox_role_restore(&writer);
	if (!OidIsValid(capture->function))
		note_drift(capture, "function", capture->projection);
	else
		volatility = func_volatile(capture->function);
	capture->locks_later = volatility == PROVOLATILE_STABLE;
	if (volatility != PROVOLATILE_VOLATILE)
		return;
	capture->locks_later = returns_column(capture->function, "aggregate_id") || returns_column(capture->function, "aggregate_type");
	/* If each row has its own aggregate id and the projection replaces it, that id names no aggregate at all. */
	capture->locks_first = !(capture->identity.unique && bms_num_members(capture->identity.columns) == rule->key.count &&
							 returns_column(capture->function, "aggregate_id"));
}

/* An OutboxRuleLoad. */
static void
load(OutboxRule *rule, Jsonb *definition)
{
	OutboxCapture *capture = palloc0(sizeof(OutboxCapture));
	Relation	table = table_open(rule->relid, NoLock);
	const Trigger *update = outbox_rule_trigger(table, outbox_rule_function("capture_row"), rule->id, 1, TRIGGER_TYPE_UPDATE);
	bool		is_unconditional = update != NULL && update->tgqual == NULL;
	bool		has_all;

	outbox_capture_identify(rule, table, &capture->identity);
	table_close(table, NoLock);
	rule->detail = capture;
	capture->money_locale = outbox_settings_money_locale();
	capture->confined = outbox_condition_is_confined(rule->when);
	capture->aggregate_type = outbox_rule_text(definition, "aggregate_type");
	for (int i = 0; i <= OUTBOX_OP_TRUNCATE; i++)
		capture->event_types[i] = outbox_rule_text(definition, event_columns[i]);
	has_all = capture->event_types[OUTBOX_OP_INSERT] && capture->event_types[OUTBOX_OP_UPDATE] && capture->event_types[OUTBOX_OP_DELETE];
	capture->table_json = psprintf("{\"schema\": %s, \"table\": %s}", json_text(get_namespace_name(get_rel_namespace(rule->relid))), json_text(get_rel_name(rule->relid)));
	capture->old_values = outbox_rule_bool(definition, "old_values");
	capture->split_key_changes = has_all && outbox_rule_bool(definition, "split_key_changes");
	capture->warn_on_drift = outbox_rule_bool(definition, "warn_on_drift");
	capture->dataschema = outbox_rule_text(definition, "dataschema");
	if (rule->key.missing != NULL)
		note_drift(capture, "key column", rule->key.missing);
	load_columns(capture, rule->desc, definition);
	load_changed(capture, rule->desc, definition);
	load_column(capture, &capture->subject, rule->desc, outbox_rule_text(definition, "subject_column"));
	load_version(capture, rule->desc, outbox_rule_text(definition, "version_column"));
	load_headers(capture, rule->desc, definition);
	load_projection(rule, capture, definition);
	capture->is_whole = has_all && is_unconditional && capture->projection == NULL;
	/* An update counts if its event differs. That of a projection, or one without columns, may depend on any column. */
	if (!capture->has_changed && !outbox_rule_bool(definition, "unchanged_updates"))
		capture->watched = capture->projection != NULL || capture->column_count == 0 ? rule->columns : bms_union(capture->shown, rule->key.columns);
}

/* The rule of the trigger that is firing, see outbox_rule_get(). */
const OutboxRule *
outbox_capture_rule(const TriggerData *trigger)
{
	return outbox_rule_get(trigger, "capture", load);
}
