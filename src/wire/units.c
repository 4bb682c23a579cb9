/*
 * units.c
 *	  Durations and sizes as people write them.
 *
 * PostgreSQL's parsers are not used, because the commands have no server, and
 * must understand a stream's configuration in the same way as the relay.
 */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE /* strcasestr */
#endif

#include "wire/units.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define LETTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"

/* Sums below this fit into 63 bits. */
#define LARGEST 9e18

typedef struct Unit
{
	const char *names; /* each between spaces; two spaces allow a number without a unit */
	double factor;
} Unit;

/* Case matters here, because "M" is a month to the nats command. */
static const Unit durations[] = {
	{" ns ", 1},
	{" us ", 1e3},
	{" ms ", 1e6},
	{" s sec second seconds ", 1e9},
	{" m min minute minutes ", 60e9},
	{" h hour hours ", 3600e9},
	{" d day days ", 86400e9},
	{" w week weeks ", 7 * 86400e9},
	{" y year years ", 365 * 86400e9},
	{NULL, 0},
};

static const Unit sizes[] = {{"  b ", 1}, {" k kb kib ", 0x1p10}, {" m mb mib ", 0x1p20}, {" g gb gib ", 0x1p30}, {" t tb tib ", 0x1p40}, {NULL, 0}};

/* Takes a number with its unit, and the spaces after them. Returns their product, or -1. */
static double
take_amount(const char **text, const Unit *units, bool any_case)
{
	char *end;
	double number = strtod(*text, &end);
	const char *unit = end + strspn(end, " ");
	size_t len = strspn(unit, LETTERS);
	char name[16];

	/* strtod() also takes signs, "inf" and hexadecimal numbers. */
	if (end == *text || end != *text + strspn(*text, "0123456789."))
		return -1;
	snprintf(name, sizeof(name), " %.*s ", (int) len, unit);
	*text = unit + len + strspn(unit + len, " ");
	while (units->names != NULL && (any_case ? strcasestr(units->names, name) : strstr(units->names, name)) == NULL)
		units++;
	return units->names == NULL || number * units->factor >= LARGEST ? -1 : number * units->factor;
}

bool
outbox_read_duration(const char *text, int64_t *ns)
{
	double sum = 0;

	do
	{
		double amount = take_amount(&text, durations, false);

		sum += amount;
		if (amount < 0 || sum >= LARGEST)
			return false;
	} while (*text != '\0');
	*ns = (int64_t) (sum + 0.5);
	return true;
}

bool
outbox_read_size(const char *text, int64_t *bytes)
{
	double amount = take_amount(&text, sizes, true);

	*bytes = (int64_t) amount;
	/* A fraction of a byte would become 0, which means no limit. */
	return *text == '\0' && (amount == 0 || amount >= 1);
}
