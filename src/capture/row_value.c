/*
 * row_value.c
 *	  Values of columns as JSON and as text, in a form that no setting of the
 *	  session changes; and the aggregate id that key columns make.
 *
 * The JSON is that of to_json() under the fixed settings. Common types
 * are written directly, in that same form; the others by their own functions
 * while the settings are in force. The caller fixes them for a whole row
 * if one of its values depends on them.
 */
#include "capture/row_value.h"

#include <locale.h>

#include "access/transam.h"
#include "access/xact.h"
#include "catalog/pg_type.h"
#include "common/shortest_dec.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "parser/parse_coerce.h"
#include "utils/builtins.h"
#include "utils/datum.h"
#include "utils/fmgroids.h"
#include "utils/fmgrprotos.h"
#include "utils/guc.h"
#include "utils/json.h"
#include "utils/jsonb.h"
#include "utils/lsyscache.h"
#include "utils/resowner.h"
#include "utils/typcache.h"
#include "utils/uuid.h"

#include "log/catalog.h"
#include "runtime/fixed_settings.h"
#include "wire/encode.h"

/* From utils/pg_locale.h, which needs the headers of ICU. Debian does not install those with the server's. */
extern struct lconv *PGLC_localeconv(void);

/* How a type is written. */
enum
{
	FORM_BOOL,
	FORM_INT2,
	FORM_INT4,
	FORM_INT8,
	FORM_FLOAT4,
	FORM_FLOAT8,
	FORM_NUMERIC,
	FORM_TIME,					/* date, timestamp, timestamptz */
	FORM_UUID,
	FORM_STRING,				/* text and its kin */
	FORM_BYTEA,
	FORM_JSON,
	FORM_JSONB,
	FORM_OUTPUT,				/* a string by the output function, which heeds no setting */
	FORM_OTHER /* by to_json() */
};

/* ---------------------------------------------------------------- settings */

static const char *const fixed_settings[][2] = {OUTBOX_FIXED_SETTINGS};

/*
 * A value of type money is a number of the smallest units of lc_monetary. The
 * locale C takes those for cents. Returns the locale that sessions start with
 * if its currency has other units, and otherwise NULL.
 */
const char *
outbox_settings_money_locale(void)
{
	int			level = NewGUCNestLevel();
	int			digits;

	(void) set_config_option("lc_monetary", NULL, PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	digits = (unsigned char) PGLC_localeconv()->frac_digits;
	AtEOXact_GUC(true, level);
	return digits == 2 || digits > 10 ? NULL : pstrdup(GetConfigOptionResetString("lc_monetary"));
}

/*
 * Puts the settings in force that a value may depend on; returns the level for
 * AtEOXact_GUC(), or 0. An error in between restores them as well. money_locale may be NULL.
 */
int
outbox_settings_fix(const char *money_locale)
{
	int			level = 0;

	for (int i = 0; i < lengthof(fixed_settings); i++)
	{
		const char *name = fixed_settings[i][0];
		const char *value = money_locale != NULL && strcmp(name, "lc_monetary") == 0 ? money_locale : fixed_settings[i][1];

		if (strcmp(GetConfigOption(name, false, false), value) == 0)
			continue;
		if (level == 0)
			level = NewGUCNestLevel();
		(void) set_config_option(name, value, PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	}
	return level;
}

/* ----------------------------------------------------------------- columns */

/* The number of a column that exists and isn't a system column, else 0. */
int
outbox_value_attnum(TupleDesc desc, const char *name)
{
	for (int i = 0; i < desc->natts; i++)
	{
		if (!TupleDescAttr(desc, i)->attisdropped && strcmp(NameStr(TupleDescAttr(desc, i)->attname), name) == 0)
			return i + 1;
	}
	return 0;
}

/* Whether to_json() calls a cast for the type or for one of its parts. */
static bool
has_cast_to_json(Oid type)
{
	Oid			function;

	check_stack_depth();
	if (type < FirstNormalObjectId)
		return false;
	type = getBaseType(type);
	if (type_is_array(type))
		return has_cast_to_json(get_element_type(type));
	if (type_is_rowtype(type))
	{
		TupleDesc	fields = lookup_rowtype_tupdesc_copy(type, -1);

		for (int i = 0; i < fields->natts; i++)
		{
			if (has_cast_to_json(TupleDescAttr(fields, i)->atttypid))
				return true;
		}
	}
	return find_coercion_pathway(JSONOID, type, COERCION_EXPLICIT, &function) == COERCION_PATH_FUNC;
}

static char
form_of_type(Oid type)
{
	switch (type)
	{
		case BOOLOID:
			return FORM_BOOL;
		case INT2OID:
			return FORM_INT2;
		case INT4OID:
			return FORM_INT4;
		case INT8OID:
			return FORM_INT8;
		case FLOAT4OID:
			return FORM_FLOAT4;
		case FLOAT8OID:
			return FORM_FLOAT8;
		case NUMERICOID:
			return FORM_NUMERIC;
		case DATEOID:
		case TIMESTAMPOID:
		case TIMESTAMPTZOID:
			return FORM_TIME;
		case UUIDOID:
			return FORM_UUID;
		case TEXTOID:
		case VARCHAROID:
		case BPCHAROID:
			return FORM_STRING;
		case BYTEAOID:
			return FORM_BYTEA;
		case JSONOID:
			return FORM_JSON;
		case JSONBOID:
			return FORM_JSONB;
		case NAMEOID:
		case CHAROID:
		case OIDOID:
		case INETOID:
		case CIDROID:
		case MACADDROID:
		case MACADDR8OID:
		case TIMEOID:
		case TIMETZOID:
		case BITOID:
		case VARBITOID:
		case TSVECTOROID:
			return FORM_OUTPUT;
		default:
			return get_typtype(type) == TYPTYPE_ENUM && !has_cast_to_json(type) ? FORM_OUTPUT : FORM_OTHER;
	}
}

/* Looks up how the column is written; memory is the current context's. attnum 0: no column. */
void
outbox_value_prepare(OutboxValue *value, TupleDesc desc, int attnum)
{
	Oid			output;
	bool		is_varlena;
	Node	   *argument;

	memset(value, 0, sizeof(*value));
	value->attnum = attnum;
	if (attnum == 0)
		return;
	value->type = getBaseType(TupleDescAttr(desc, attnum - 1)->atttypid);
	value->form = form_of_type(value->type);
	value->depends = value->form == FORM_OTHER;
	if (value->form != FORM_OUTPUT && value->form != FORM_OTHER && value->form != FORM_NUMERIC)
		return;
	getTypeOutputInfo(value->type, &output, &is_varlena);
	fmgr_info_cxt(output, &value->output, CurrentMemoryContext);
	if (value->form != FORM_OTHER)
		return;
	value->has_cast = has_cast_to_json(value->type);
	/* to_json() asks the expression for its argument's type. */
	fmgr_info_cxt(F_TO_JSON, &value->to_json, CurrentMemoryContext);
	argument = (Node *) makeNullConst(value->type, -1, InvalidOid);
	fmgr_info_set_expr((Node *) makeFuncExpr(F_TO_JSON, JSONOID, list_make1(argument), InvalidOid, InvalidOid,
											 COERCE_EXPLICIT_CALL),
					   &value->to_json);
}

/* ------------------------------------------------------------------ values */

/* "NaN" and the infinities are strings in JSON. */
static bool
is_json_number(const char *text)
{
	return (text[0] >= '0' && text[0] <= '9') || (text[0] == '-' && text[1] >= '0' && text[1] <= '9');
}

static char *
bytea_text(Datum datum)
{
	bytea	   *bytes = DatumGetByteaPP(datum);
	Size		length = VARSIZE_ANY_EXHDR(bytes);
	char	   *text = palloc_extended(length * 2 + 3, MCXT_ALLOC_HUGE);

	text[0] = '\\';
	text[1] = 'x';
	text[2 + hex_encode(VARDATA_ANY(bytes), length, text + 2)] = '\0';
	return text;
}

/* A value as text: strings as they are, all else as in JSON, without quotes. */
char *
outbox_value_text(const OutboxValue *value, Datum datum)
{
	static const int utc = 0;
	char	   *string;

	switch (value->form)
	{
		case FORM_BOOL:
			return pstrdup(DatumGetBool(datum) ? "true" : "false");
		case FORM_INT2:
			string = palloc(MAXINT8LEN + 1);
			pg_itoa(DatumGetInt16(datum), string);
			return string;
		case FORM_INT4:
			string = palloc(MAXINT8LEN + 1);
			pg_ltoa(DatumGetInt32(datum), string);
			return string;
		case FORM_INT8:
			string = palloc(MAXINT8LEN + 1);
			pg_lltoa(DatumGetInt64(datum), string);
			return string;
		case FORM_FLOAT4:
			return float_to_shortest_decimal(DatumGetFloat4(datum));
		case FORM_FLOAT8:
			return double_to_shortest_decimal(DatumGetFloat8(datum));
		case FORM_TIME:
			return JsonEncodeDateTime(NULL, datum, value->type, value->type == TIMESTAMPTZOID ? &utc : NULL);
		case FORM_UUID:
			string = palloc(2 * UUID_LEN + 5);
			outbox_encode_uuid(DatumGetUUIDP(datum)->data, string);
			return string;
		case FORM_STRING:
		case FORM_JSON:
			return TextDatumGetCString(datum);
		case FORM_BYTEA:
			return bytea_text(datum);
		case FORM_JSONB:
		{
			Jsonb	   *json = DatumGetJsonbP(datum);

			return JsonbToCString(NULL, &json->root, VARSIZE(json));
		}
		default:
			return OutputFunctionCall((FmgrInfo *) &value->output, datum);
	}
}

/* Runs work in a subtransaction, and returns false after an error. Errors that may pass are raised. */
bool
outbox_value_try(void (*work)(void *), void *arg)
{
	MemoryContext caller = CurrentMemoryContext;
	ResourceOwner owner = CurrentResourceOwner;
	ErrorData  *error;
	int			category;

#ifdef USE_ASSERT_CHECKING
	/* PostgreSQL wrongly asserts that a subtransaction is not rolled back into a COMMIT, where deferred triggers run. */
	BeginInternalSubTransaction(NULL);
	MemoryContextSwitchTo(caller);
#endif
	error = outbox_try(work, arg);
#ifdef USE_ASSERT_CHECKING
	ReleaseCurrentSubTransaction();
#endif
	MemoryContextSwitchTo(caller);
	CurrentResourceOwner = owner;
	if (error == NULL)
		return true;
	category = ERRCODE_TO_CATEGORY(error->sqlerrcode);
	if (category == ERRCODE_OPERATOR_INTERVENTION || category == ERRCODE_INSUFFICIENT_RESOURCES ||
		category == ERRCODE_TRANSACTION_ROLLBACK || error->sqlerrcode == ERRCODE_LOCK_NOT_AVAILABLE)
		ReThrowError(error);
	return false;
}

typedef struct Call
{
	FmgrInfo   *function;
	Datum		argument;
	void	   *result;
} Call;

static void
make_call(void *arg)
{
	Call	   *call = arg;

	call->result = DatumGetPointer(FunctionCall1(call->function, call->argument));
}

/*
 * Whether jsonb can't hold this JSON. Its input function decides. It is asked only about large numbers, and about
 * escapes that may be U+0000, half a surrogate pair, or a character that the database's encoding lacks.
 */
static bool
is_odd_json(const char *json)
{
	int			digits = 0;
	bool		in_string = false;
	FmgrInfo	input;
	const char *c;

	for (c = json; *c != '\0'; c++)
	{
		if (*c == '"')
			in_string = !in_string;
		else if (!in_string)
		{
			digits = *c >= '0' && *c <= '9' ? digits + 1 : 0;
			if (digits > 1000 || ((*c == 'e' || *c == 'E') && strspn(c + 1, "+-0123456789") > 4))
				break;
		}
		else if (*c == '\\' && c[1] != '\0' && *++c == 'u' &&
				 (GetDatabaseEncoding() != PG_UTF8 || strncmp(c + 1, "0000", 4) == 0 || c[1] == 'd' || c[1] == 'D'))
			break;
	}
	if (*c == '\0')
		return false;
	fmgr_info(F_JSONB_IN, &input);
	return !outbox_value_try(make_call, &(Call) {&input, CStringGetDatum(json)});
}

/*
 * Appends a value that isn't NULL as JSON. Sets *odd when it holds what a json
 * value can and a jsonb value can't.
 * With catches, a value that its cast refuses is written as text.
 */
void
outbox_value_json(StringInfo out, const OutboxValue *value, Datum datum, bool catches, bool *odd)
{
	Call		to_json = {(FmgrInfo *) &value->to_json, datum};
	char		form = value->form;
	char	   *string;

	if (form == FORM_OTHER && !(catches && value->has_cast))
		make_call(&to_json);
	else if (form == FORM_OTHER && !outbox_value_try(make_call, &to_json))
		form = FORM_OUTPUT;
	string = form == FORM_OTHER ? text_to_cstring(to_json.result) : outbox_value_text(value, datum);

	switch (form)
	{
		case FORM_OTHER:
		case FORM_JSON:
			*odd = *odd || is_odd_json(string);
			/* FALLTHROUGH */
		case FORM_BOOL:
		case FORM_INT2:
		case FORM_INT4:
		case FORM_INT8:
		case FORM_JSONB:
			appendStringInfoString(out, string);
			break;
		case FORM_FLOAT4:
		case FORM_FLOAT8:
		case FORM_NUMERIC:
			if (is_json_number(string))
			{
				appendStringInfoString(out, string);
				break;
			}
			/* FALLTHROUGH */
		case FORM_TIME:
		case FORM_UUID:
			appendStringInfoChar(out, '"');
			appendStringInfoString(out, string);
			appendStringInfoChar(out, '"');
			break;
		default:
			escape_json(out, string);
			break;
	}
	pfree(string);
}

/*
 * Whether a column is the same in both rows, byte for byte: 1.0 and 1.00 are
 * different numerics. A value that stayed in its TOAST table isn't fetched.
 */
static bool
is_same(TupleDesc desc, int attnum, const OutboxRowData *one, const OutboxRowData *other)
{
	Form_pg_attribute att = TupleDescAttr(desc, attnum - 1);
	Datum		left = one->values[attnum - 1];
	Datum		right = other->values[attnum - 1];

	if (one->nulls[attnum - 1] || other->nulls[attnum - 1])
		return one->nulls[attnum - 1] && other->nulls[attnum - 1];
	if (att->attbyval)
		return left == right;
	if (att->attlen == -1 &&
		VARSIZE_ANY(DatumGetPointer(left)) == VARSIZE_ANY(DatumGetPointer(right)) &&
		memcmp(DatumGetPointer(left), DatumGetPointer(right), VARSIZE_ANY(DatumGetPointer(left))) == 0)
		return true;
	return datum_image_eq(left, right, att->attbyval, att->attlen);
}

bool
outbox_value_same(TupleDesc desc, const Bitmapset *columns, const OutboxRowData *one, const OutboxRowData *other)
{
	for (int column = -1; (column = bms_next_member(columns, column)) >= 0;)
	{
		if (!is_same(desc, column, one, other))
			return false;
	}
	return true;
}

/* -------------------------------------------------------------------- keys */

/* The names are String nodes, and memory is the current context's. A name that isn't a column's is kept as missing. */
void
outbox_key_prepare(OutboxKey *key, TupleDesc desc, List *names)
{
	*key = (OutboxKey) {.count = list_length(names), .names = names, .values = palloc(sizeof(OutboxValue) * list_length(names))};
	for (int i = 0; i < key->count; i++)
	{
		outbox_value_prepare(&key->values[i], desc, outbox_value_attnum(desc, strVal(list_nth(names, i))));
		key->depends = key->depends || key->values[i].depends;
		if (key->values[i].attnum == 0)
			key->missing = strVal(list_nth(names, i));
		else
			key->columns = bms_add_member(key->columns, key->values[i].attnum);
	}
}

static void
append_escaped(StringInfo out, const char *text)
{
	for (; *text != '\0'; text++)
	{
		if (*text == '%')
			appendStringInfoString(out, "%25");
		else if (*text == ':')
			appendStringInfoString(out, "%3A");
		else
			appendStringInfoChar(out, *text);
	}
}

/*
 * The aggregate id of a row. A single column is taken as it is. Several are
 * joined by ":", with ":" and "%" in them escaped. What has no text of its own
 * is %null, %empty (single columns only) or, of a column that was dropped,
 * %missing: an id never gets shorter than its key.
 */
char *
outbox_key_text(const OutboxKey *key, const OutboxRowData *row)
{
	StringInfoData out;
	int			level = key->depends ? outbox_settings_fix(NULL) : 0;

	initStringInfo(&out);
	for (int i = 0; i < key->count; i++)
	{
		const OutboxValue *value = &key->values[i];
		char	   *text = NULL;

		if (value->attnum > 0 && !row->nulls[value->attnum - 1])
			text = outbox_value_text(value, row->values[value->attnum - 1]);
		if (i > 0)
			appendStringInfoChar(&out, ':');
		if (value->attnum == 0)
			appendStringInfoString(&out, "%missing");
		else if (text == NULL)
			appendStringInfoString(&out, "%null");
		else if (key->count > 1)
			append_escaped(&out, text);
		else
			appendStringInfoString(&out, text[0] == '\0' ? "%empty" : text);
	}
	if (level > 0)
		AtEOXact_GUC(true, level);
	return out.data;
}
