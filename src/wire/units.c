/*
 * units.c
 *	  Durations, sizes and times as people write them.
 *
 * PostgreSQL's parsers are not used, because the commands have no server, and
 * must understand a stream's configuration in the same way as the relay.
 */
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

/* ------------------------------------------------------------------- times */

/* Days from 1970-01-01 to a day of the Gregorian calendar. */
static int64_t
days_of(int year, int month, int day)
{
	int64_t		y = month <= 2 ? year - 1 : year;
	int64_t		era = (y >= 0 ? y : y - 399) / 400;
	int64_t		of_era = y - era * 400;
	int64_t		of_year = (153 * (month + (month > 2 ? -3 : 9)) + 2) / 5 + day - 1;

	return era * 146097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719468;
}

/* Exactly so many digits. */
static bool
take_digits(const char **at, int count, int *value)
{
	*value = 0;
	for (int i = 0; i < count; i++, (*at)++)
	{
		if (**at < '0' || **at > '9')
			return false;
		*value = *value * 10 + **at - '0';
	}
	return true;
}

/* A fraction of a second in nanoseconds; further digits are cut off. */
static int
take_fraction(const char **at)
{
	int			nanos = 0;
	int			scale = 100000000;

	if (**at != '.' && **at != ',')
		return 0;
	for ((*at)++; **at >= '0' && **at <= '9'; (*at)++, scale /= 10)
		nanos += (**at - '0') * scale;
	return nanos;
}

/* "Z", "UTC", "GMT", "+02", "+02:00", "+0200", or nothing, which is UTC. */
static bool
take_zone(const char **at, int *minutes)
{
	int			sign = **at == '-' ? -1 : 1;
	int			hour;
	int			minute = 0;

	*minutes = 0;
	if (strcasecmp(*at, "Z") == 0 || strcasecmp(*at, "UTC") == 0 || strcasecmp(*at, "GMT") == 0)
	{
		*at += strlen(*at);
		return true;
	}
	if (**at != '+' && **at != '-')
		return true;
	(*at)++;
	if (!take_digits(at, 2, &hour))
		return false;
	if (**at == ':')
		(*at)++;
	if (**at != '\0' && !take_digits(at, 2, &minute))
		return false;
	*minutes = sign * (hour * 60 + minute);
	return hour < 24 && minute < 60;
}

bool
outbox_read_time(const char *text, int64_t *unix_us, int *rest_ns)
{
	static const int month_days[] = {31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
	const char *at = text;
	int			year, month, day, hour = 0, minute = 0, second = 0, nanos = 0, zone = 0;

	if (!take_digits(&at, 4, &year) || *at++ != '-' || !take_digits(&at, 2, &month) || *at++ != '-' || !take_digits(&at, 2, &day))
		return false;
	if (*at == 'T' || *at == 't' || *at == ' ')
	{
		at++;
		if (!take_digits(&at, 2, &hour) || *at++ != ':' || !take_digits(&at, 2, &minute))
			return false;
		if (*at == ':')
		{
			at++;
			if (!take_digits(&at, 2, &second))
				return false;
			nanos = take_fraction(&at);
		}
		at += strspn(at, " ");
		if (!take_zone(&at, &zone))
			return false;
	}
	if (*at != '\0' || month < 1 || month > 12 || day < 1 || day > month_days[month - 1] || hour > 23 || minute > 59 || second > 60)
		return false;
	/* A 29th of February that there isn't would be a 1st of March. */
	if (month == 2 && day == 29 && (year % 4 != 0 || (year % 100 == 0 && year % 400 != 0)))
		return false;
	*unix_us = (((days_of(year, month, day) * 24 + hour) * 60 + minute - zone) * 60 + second) * INT64_C(1000000) + nanos / 1000;
	if (rest_ns != NULL)
		*rest_ns = nanos % 1000;
	return true;
}
