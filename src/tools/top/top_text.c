/*
 * top_text.c
 *	  Text for a terminal: what comes from the server made harmless, cut to a
 *	  width, and numbers for people. Width counts columns, not bytes.
 */
#include <math.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <wchar.h>

#include "tools/top/top.h"

#define BINARY_BYTES 128
#define NAME_WIDTH 16

bool		top_utf8 = false;

/* Characters that would turn, hide or join what is around them. */
static bool
is_invisible(wchar_t c)
{
	return c == 0x061C || (c >= 0x200B && c <= 0x200F) || (c >= 0x2028 && c <= 0x202E) ||
		(c >= 0x2060 && c <= 0x206F) || c == 0xFEFF || (c >= 0xE0000 && c <= 0xE007F);
}

/*
 * The next character of a text: its bytes, and its width, -1 if it isn't to be
 * shown. A byte that is none counts as one.
 */
static int
next_character(const char *text, int *width)
{
	mbstate_t	state = {0};
	wchar_t		c;
	size_t		len;

	if ((unsigned char) *text < 0x80)
	{
		*width = *text >= ' ' && *text != 0x7f ? 1 : -1;
		return 1;
	}
	len = top_utf8 ? mbrtowc(&c, text, strnlen(text, 4), &state) : (size_t) -1;
	if (len == (size_t) -1 || len == (size_t) -2)
	{
		/* a whole character of UTF-8, where it can't be shown */
		*width = -1;
		for (len = 1; ((unsigned char) text[len] & 0xC0) == 0x80; len++)
			;
		return (int) len;
	}
	*width = is_invisible(c) ? -1 : wcwidth(c);
	return (int) len;
}

/* Copies what can be shown; a "?" stands for anything else, a blank for a line's end. out may be in. */
void
top_clean(const char *in, char *out, size_t size)
{
	size_t		used = 0;
	int			width;
	int			len;

	for (; *in != '\0'; in += len)
	{
		len = next_character(in, &width);
		if (used + (size_t) len + 1 > size)
			break;
		if (width >= 0)
		{
			memmove(out + used, in, (size_t) len);
			used += (size_t) len;
		}
		else
			out[used++] = *in == '\n' || *in == '\t' ? ' ' : '?';
	}
	out[used] = '\0';
}

/* How many of these bytes are whole characters of UTF-8 other than NUL. */
static size_t
text_length(const unsigned char *bytes, size_t length)
{
	size_t		used = 0;

	while (used < length && bytes[used] != '\0')
	{
		unsigned char first = bytes[used];
		size_t		end = used + 1 + (first >= 0xC0) + (first >= 0xE0) + (first >= 0xF0);

		if ((first >= 0x80 && first < 0xC2) || first > 0xF4 || end > length)
			break;
		for (size_t i = used + 1; i < end; i++)
		{
			if ((bytes[i] & 0xC0) != 0x80)
				return used;
		}
		used = end;
	}
	return used;
}

/*
 * Describes a payload of total bytes, of which the caller has the start. Text
 * is cleaned, and anything else is shown in hex. What is cut short says so.
 */
void
top_payload(const unsigned char *start, size_t length, double total, char *out, size_t size)
{
	char		shown[TOP_PAYLOAD_BYTES + 1] = "";
	size_t		available = length < TOP_PAYLOAD_BYTES ? length : TOP_PAYLOAD_BYTES;
	size_t		used = text_length(start, available);

	/* The cut may have split the last character. */
	bool		is_text = used == available || ((double) available < total && available - used < 4);

	if (is_text)
	{
		memcpy(shown, start, used);
		top_clean(shown, shown, sizeof(shown));
	}
	else
	{
		for (used = 0; used < available && used < BINARY_BYTES; used++)
			sprintf(shown + 3 * used, "%02x ", start[used]);
	}
	if ((double) used < total)
		snprintf(out, size, "(%scut short: the first %zu of %.0f bytes) %s", is_text ? "" : "binary, ",
				 used, total, shown);
	else
		snprintf(out, size, "%s%s", is_text ? "" : "(binary) ", total == 0 ? "(empty)" : shown);
}

/* Of text that is clean but for marks. */
int
top_width(const char *text)
{
	int			total = 0;
	int			width;

	while (*text != '\0')
	{
		int			len = next_character(text, &width);

		if (width > 0)
			total += width;
		text += len;
	}
	return total;
}

/* As much of it as fits, with its marks; cut text ends with a mark of its own. out may be in. */
void
top_clip(const char *in, char *out, size_t size, int width)
{
	bool		cut = top_width(in) > width;
	int			room = cut ? width - 1 : width;
	size_t		used = 0;
	int			one;

	while (*in != '\0' && used + 8 < size)
	{
		int			len = next_character(in, &one);

		if (one > room)
			break;
		if (one > 0)
			room -= one;
		memmove(out + used, in, (size_t) len);
		used += (size_t) len;
		in += len;
	}
	if (cut && width > 0)
		used += (size_t) sprintf(out + used, "%s", top_utf8 ? "\xE2\x80\xA6" : "~");
	out[used] = '\0';
}

/* Names an aggregate in clean text. A message of another publisher may have none. */
TopText
top_aggregate(const char *type, const char *id)
{
	TopText		out = {"-"};
	size_t		used;

	if (type == NULL || id == NULL)
		return out;
	top_clean(type, out.text, sizeof(out.text) / 2);
	used = strlen(out.text);
	out.text[used++] = ' ';
	top_clean(id, out.text + used, sizeof(out.text) - used);
	return out;
}

/* 0 to 99,999 in full; at most seven characters. What is no number is larger than all that. */
TopText
top_number(double value)
{
	TopText		out;
	static const char units[] = "kMGTPE";
	int			unit = 0;

	if (value < 1000)
		snprintf(out.text, sizeof(out.text), "%.0f", value);
	else if (value < 99999.5)
		snprintf(out.text, sizeof(out.text), "%d,%03d", (int) (value + 0.5) / 1000, (int) (value + 0.5) % 1000);
	else
	{
		for (value /= 1000; value >= 999.5 && units[unit + 1] != '\0'; unit++)
			value /= 1000;
		snprintf(out.text, sizeof(out.text), "%.*f%c", (value < 9.995) + (value < 99.95), value, units[unit]);
	}
	return out;
}

TopText
top_rate(double value)
{
	TopText		out = top_number(value);

	if (value > 0 && value < 9.95)
		snprintf(out.text, sizeof(out.text), "%.1f", value);
	return out;
}

TopText
top_bytes(double value)
{
	TopText		out;
	static const char *const units[] = {"B", "kB", "MB", "GB", "TB", "PB", NULL};
	int			unit = 0;

	while (value >= 999.5 && units[unit + 1] != NULL)
	{
		value /= 1024;
		unit++;
	}
	snprintf(out.text, sizeof(out.text), unit > 0 && value < 9.95 ? "%.1f%s" : "%.0f%s", value, units[unit]);
	return out;
}

/* Two units at most; six characters. */
TopText
top_age(double seconds)
{
	TopText		out;
	long		s = lround(seconds);

	if (seconds < 0.0000995)
		snprintf(out.text, sizeof(out.text), "%.0fus", seconds < 0 ? 0 : seconds * 1e6);
	else if (seconds < 0.00995)
		snprintf(out.text, sizeof(out.text), "%.1fms", seconds * 1e3);
	else if (seconds < 0.9995)
		snprintf(out.text, sizeof(out.text), "%.0fms", seconds * 1e3);
	else if (seconds < 9.95)
		snprintf(out.text, sizeof(out.text), "%.1fs", seconds);
	else if (s < 60)
		snprintf(out.text, sizeof(out.text), "%lds", s);
	else if (s < 3600)
		snprintf(out.text, sizeof(out.text), "%ldm%02lds", s / 60, s % 60);
	else if (s < 86400)
		snprintf(out.text, sizeof(out.text), "%ldh%02ldm", s / 3600, s / 60 % 60);
	else if (s < 100L * 86400)
		snprintf(out.text, sizeof(out.text), "%ldd%02ldh", s / 86400, s / 3600 % 24);
	else
		snprintf(out.text, sizeof(out.text), "%ldd", s / 86400);
	return out;
}

/* A bar for each value; nothing is a blank, the highest, which is top, is full. */
void
top_spark(const double *values, int count, double top, char *out, size_t size)
{
	static const char *const blocks[] = {" ", "\xE2\x96\x81", "\xE2\x96\x82", "\xE2\x96\x83", "\xE2\x96\x84", "\xE2\x96\x85", "\xE2\x96\x86", "\xE2\x96\x87", "\xE2\x96\x88"};
	static const char *const plain[] = {" ", ".", ".", ":", "-", "=", "+", "*", "#"};
	size_t		used = 0;

	for (int i = 0; i < count && used + 4 < size; i++)
	{
		int			level = values[i] <= 0 ? 0 : (int) ceil(values[i] * 8 / top);

		used += (size_t) sprintf(out + used, "%s", (top_utf8 ? blocks : plain)[level]);
	}
	out[used] = '\0';
}

/* Cut to the width; nothing if there is no room for another line. */
void
top_frame_add(TopFrame *frame, const char *format, ...)
{
	char		text[2 * TOP_LINE];
	va_list		arguments;

	if (frame->height > 0 && frame->count >= frame->height)
		return;
	if (frame->count == frame->room)
	{
		int			room = frame->room == 0 ? 64 : frame->room * 2;
		void	   *lines = realloc(frame->lines, (size_t) room * TOP_LINE);

		if (lines == NULL)
			return;
		frame->lines = lines;
		frame->room = room;
	}
	va_start(arguments, format);
	vsnprintf(text, sizeof(text), format, arguments);
	va_end(arguments);
	top_clip(text, frame->lines[frame->count], TOP_LINE, frame->width);
	frame->count++;
}

/* Copies as much of a clean text as fits, up to a blank where that can be. Returns the number of its bytes. */
static size_t
first_line(const char *text, char *part, size_t size, int width)
{
	top_clip(text, part, size, width);
	if (top_width(text) > width)
	{
		char	   *blank;

		/* without the mark for what is cut */
		part[strlen(part) - (top_utf8 ? 3 : 1)] = '\0';
		blank = strrchr(part, ' ');
		if (blank != NULL && blank > part)
			blank[1] = '\0';
	}
	return strlen(part);
}

/* Adds "name  value", with the value cleaned and wrapped. The next *skip lines are left out. */
void
top_frame_wrap(TopFrame *frame, const char *name, const char *value, int *skip)
{
	char	   *clean = strdup(value);
	const char *text = clean;
	size_t		used;

	if (clean == NULL)
		return;
	top_clean(clean, clean, strlen(clean) + 1);
	do
	{
		char		part[TOP_LINE];

		used = first_line(text, part, sizeof(part), frame->width - NAME_WIDTH);
		if ((*skip)-- <= 0)
			top_frame_add(frame, TOP_DIM "%-15.15s" TOP_PLAIN " %s", text == clean ? name : "", part);
		text += used;
	} while (used > 0 && *text != '\0');
	free(clean);
}

/* Adds a clean text over the whole width, wrapped. */
void
top_frame_paragraph(TopFrame *frame, const char *look, const char *text)
{
	char		part[TOP_LINE];
	size_t		used;

	while ((used = first_line(text, part, sizeof(part), frame->width)) > 0)
	{
		top_frame_add(frame, "%s%s", look, part);
		text += used;
	}
}
