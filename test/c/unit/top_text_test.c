/*
 * top_text_test.c
 *	  src/tools/top/top_text.c: numbers and payloads as the live screen shows them.
 */
#include <math.h>
#include <string.h>

#include "tools/top/top.h"
#include "unit.h"

static void
check_number(double value, const char *expected)
{
	TopText		shown = top_number(value);

	ok(strcmp(shown.text, expected) == 0, "%g is shown as \"%s\", not \"%s\"", value, expected, shown.text);
}

static void
check_payload(const char *start, size_t length, double total, const char *expected)
{
	char		shown[TOP_PAYLOAD_BYTES + 128];

	top_payload((const unsigned char *) start, length, total, shown, sizeof(shown));
	ok(strcmp(shown, expected) == 0, "a payload is shown as \"%s\", not \"%s\"", expected, shown);
}

int
main(void)
{
	check_number(0, "0");
	check_number(999.4, "999");
	check_number(99999.4, "99,999");
	check_number(99999.5, "100k");
	check_number(999400, "999k");
	check_number(999500, "1.00M");
	check_number(12345678, "12.3M");
	check_number(9e18, "9.00E");
	check_number(INFINITY, "infE");
	check_number(NAN, "nank");
	check_payload("", 0, 0, "(empty)");
	check_payload("a\033[2J\n", 6, 6, "a?[2J ");
	check_payload("a\0b", 3, 3, "(binary) 61 00 62 ");
	check_payload("a\303", 2, 2, "(binary) 61 c3 ");
	check_payload("a\303", 2, 3, "(cut short: the first 1 of 3 bytes) a");
	check_payload("\377abcd", 5, 9, "(binary, cut short: the first 5 of 9 bytes) ff 61 62 63 64 ");
	return unit_done();
}
