/*
 * jsonb_text.c
 *	  The canonical text of a jsonb value, as jsonb_out() writes it.
 *
 * PostgreSQL's JsonbToCString() makes a JsonbValue of each part and looks at each
 * character of a string by itself, which was an eighth of what outbox.enqueue()
 * costs. Here the stored form is gone through in place, and what needs no escape is
 * copied eight bytes at a time. sql/payload.sql compares the two.
 */
#include "postgres.h"

#include "enqueue/jsonb_text.h"

#include "fmgr.h"
#include "miscadmin.h"
#include "utils/builtins.h"

/* What stands behind a backslash for a character; 0: the character stands for itself; 'u': in hexadecimal digits. */
static const char escapes[256] = {
	['\0'] = 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'b', 't', 'n', 'u', 'f', 'r', 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'u', 'u', ['"'] = '"', ['\\'] = '\\'};

/* Each byte of a word. */
#define ALL_BYTES(byte) (UINT64CONST(0x0101010101010101) * (byte))

/* Whether any of eight bytes is below limit, which is 128 at most. */
static inline bool
has_less(uint64 word, int limit)
{
	return ((word - ALL_BYTES(limit)) & ~word & ALL_BYTES(0x80)) != 0;
}

static inline bool
needs_escape(uint64 word)
{
	return has_less(word, 0x20) || has_less(word ^ ALL_BYTES('"'), 1) || has_less(word ^ ALL_BYTES('\\'), 1);
}

/* The characters up to the first that needs an escape. Returns their number. */
static int
copy_plain(char *to, const char *text, int len)
{
	int			done = 0;

	while (done < len)
	{
		uint64		word;

		if (len - done >= sizeof(word))
		{
			memcpy(&word, text + done, sizeof(word));
			if (!needs_escape(word))
			{
				memcpy(to + done, &word, sizeof(word));
				done += sizeof(word);
				continue;
			}
		}
		if (escapes[(unsigned char) text[done]] != 0)
			break;
		to[done] = text[done];
		done++;
	}
	return done;
}

/* Room for so many bytes and one more, mostly without a call. */
static inline void
make_room(StringInfo out, int len)
{
	if (unlikely(len >= out->maxlen - out->len))
		enlargeStringInfo(out, len);
}

static inline void
append_bytes(StringInfo out, const char *text, int len)
{
	make_room(out, len);
	memcpy(out->data + out->len, text, len);
	out->len += len;
}

static void
append_escape(StringInfo out, char character)
{
	char		escape = escapes[(unsigned char) character];

	if (escape == 'u')
		appendStringInfo(out, "\\u%04x", (unsigned int) (unsigned char) character);
	else
	{
		appendStringInfoCharMacro(out, '\\');
		appendStringInfoCharMacro(out, escape);
	}
}

static void
append_string(StringInfo out, const char *text, int len)
{
	appendStringInfoCharMacro(out, '"');
	for (;;)
	{
		int			plain;

		make_room(out, len);
		plain = copy_plain(out->data + out->len, text, len);
		out->len += plain;
		if (plain == len)
			break;
		append_escape(out, text[plain]);
		text += plain + 1;
		len -= plain + 1;
	}
	appendStringInfoCharMacro(out, '"');
}

static void append_container(StringInfo out, const JsonbContainer *container);

/* The value of an entry; its bytes are those from offset to end. */
static void
append_value(StringInfo out, JEntry entry, const char *base, uint32 offset, uint32 end)
{
	if (JBE_ISSTRING(entry))
		append_string(out, base + offset, end - offset);
	else if (JBE_ISNUMERIC(entry))
		appendStringInfoString(out, DatumGetCString(DirectFunctionCall1(numeric_out, PointerGetDatum(base + INTALIGN(offset)))));
	else if (JBE_ISCONTAINER(entry))
		append_container(out, (const JsonbContainer *) (base + INTALIGN(offset)));
	else if (JBE_ISBOOL_TRUE(entry))
		append_bytes(out, "true", 4);
	else if (JBE_ISBOOL_FALSE(entry))
		append_bytes(out, "false", 5);
	else
		append_bytes(out, "null", 4);
}

/* Elements, or an object's keys with their values. */
static void
append_container(StringInfo out, const JsonbContainer *container)
{
	int			count = JsonContainerSize(container);
	bool		is_object = JsonContainerIsObject(container);
	bool		is_bare = JsonContainerIsScalar(container); /* a scalar is stored as an array of one */
	const JEntry *keys = container->children;
	const JEntry *values = is_object ? keys + count : keys;
	const char *base = (const char *) (values + count);
	uint32		key = 0;
	uint32		value = is_object ? getJsonbOffset(container, count) : 0;

	check_stack_depth();
	if (!is_bare)
		appendStringInfoCharMacro(out, is_object ? '{' : '[');
	for (int i = 0; i < count; i++)
	{
		uint32		end = value;

		if (i > 0)
			append_bytes(out, ", ", 2);
		if (is_object)
		{
			uint32		key_end = key;

			JBE_ADVANCE_OFFSET(key_end, keys[i]);
			append_string(out, base + key, key_end - key);
			append_bytes(out, ": ", 2);
			key = key_end;
		}
		JBE_ADVANCE_OFFSET(end, values[i]);
		append_value(out, values[i], base, value, end);
		value = end;
	}
	if (!is_bare)
		appendStringInfoCharMacro(out, is_object ? '}' : ']');
}

/* Appends the text of a jsonb value, in the server's encoding. */
void
outbox_jsonb_text(StringInfo out, Jsonb *json)
{
	/* The text is rarely longer. */
	enlargeStringInfo(out, VARSIZE(json));
	append_container(out, &json->root);
	out->data[out->len] = '\0';
}
