/*
 * encode_value.c
 *	  Times, positions and ids as they appear in a message.
 */
#include "wire/encode_private.h"

#define MICROSECONDS_PER_SECOND INT64_C(1000000)
#define SECONDS_PER_DAY INT64_C(86400)
#define TIME_BUFFER 40

/* Division that rounds down, with the remainder never negative: times before 1970 count on. */
static int64_t
floor_divide(int64_t value, int64_t divisor, int64_t *remainder)
{
	int64_t		quotient = value / divisor;

	*remainder = value % divisor;
	if (*remainder < 0)
	{
		*remainder += divisor;
		quotient--;
	}
	return quotient;
}

/*
 * Days since 1970-01-01 to a date of the proleptic Gregorian calendar. Years
 * begin in March here, so that the leap day is the last of its year, and
 * repeat every 400 years of 146097 days.
 */
static void
date_from_days(int64_t days, int *year, int *month, int *day)
{
	int64_t		day_of_era;
	int64_t		era = floor_divide(days + 719468, 146097, &day_of_era); /* from 0000-03-01 */
	int64_t		year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36524 - day_of_era / 146096) / 365;
	int64_t		day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
	int			march_month = (int) ((5 * day_of_year + 2) / 153);	/* 0 is March */

	*day = (int) (day_of_year - (153 * march_month + 2) / 5 + 1);
	*month = march_month < 10 ? march_month + 3 : march_month - 9;
	*year = (int) (era * 400 + year_of_era + (*month <= 2 ? 1 : 0));
}

/* Writes a number with so many digits, and the separator; returns the place behind them. */
static char *
put_number(char *out, int number, int digits, char separator)
{
	out[digits] = separator;
	for (int i = digits - 1; i >= 0; i--)
	{
		out[i] = (char) ('0' + number % 10);
		number /= 10;
	}
	return out + digits + 1;
}

/*
 * RFC 3339 knows the years 0000 to 9999; the others get as many digits as they
 * need, and years before 0 a minus sign. No library call: those depend on the
 * time zone, stop at some year, or take a twelfth of the relay's time.
 */
void
outbox_encode_time(int64_t unix_us, char *out)
{
	int64_t		microsecond;
	int64_t		second_of_day;
	int64_t		seconds = floor_divide(unix_us, MICROSECONDS_PER_SECOND, &microsecond);
	int64_t		days = floor_divide(seconds, SECONDS_PER_DAY, &second_of_day);
	int			year;
	int			month;
	int			day;

	date_from_days(days, &year, &month, &day);
	if (year >= 0 && year <= 9999)
		out = put_number(out, year, 4, '-');
	else
		out += snprintf(out, TIME_BUFFER, "%s%04d-", year < 0 ? "-" : "", year < 0 ? -year : year);
	out = put_number(out, month, 2, '-');
	out = put_number(out, day, 2, 'T');
	out = put_number(out, (int) (second_of_day / 3600), 2, ':');
	out = put_number(out, (int) (second_of_day / 60 % 60), 2, ':');
	out = put_number(out, (int) (second_of_day % 60), 2, '.');
	out = put_number(out, (int) microsecond, 6, 'Z');
	*out = '\0';
}

void
outbox_encode_sequence(int64_t position, char *out)
{
	out[19] = '\0';
	for (int i = 18; i >= 0; i--, position /= 10)
		out[i] = (char) ('0' + position % 10);
}

/* 48 bits of milliseconds, then random bits around the version and the variant. */
void
outbox_encode_uuid7(int64_t unix_us, const uint8_t *random10, uint8_t *uuid)
{
	int64_t		rest;
	uint64_t	milliseconds = (uint64_t) floor_divide(unix_us, 1000, &rest);

	for (int i = 0; i < 6; i++)
		uuid[i] = (uint8_t) (milliseconds >> (40 - 8 * i));
	memcpy(uuid + 6, random10, 10);
	uuid[6] = (uint8_t) (0x70 | (uuid[6] & 0x0f));
	uuid[8] = (uint8_t) (0x80 | (uuid[8] & 0x3f));
}

/* An odd number has an inverse modulo any power of two; each step doubles the bits that are right. */
static uint64_t
inverse(uint64_t odd)
{
	uint64_t	result = odd;

	for (int bits = 3; bits < 64; bits *= 2)
		result *= 2 - odd * result;
	return result;
}

void
outbox_encode_event_id(int64_t unix_us, const uint8_t *random4, int64_t position, uint64_t key, uint8_t *uuid)
{
	uint64_t	low = ((uint64_t) position * (2 * key + 1)) % (uint64_t) OUTBOX_ID_POSITIONS;
	uint8_t		rest[10] = {random4[0], random4[1]};

	low |= ((uint64_t) random4[2] << 54) | ((uint64_t) random4[3] << 46);
	for (int i = 0; i < 8; i++)
		rest[2 + i] = (uint8_t) (low >> (56 - 8 * i));
	outbox_encode_uuid7(unix_us, rest, uuid);
}

int64_t
outbox_encode_id_position(const uint8_t *uuid, uint64_t key)
{
	uint64_t	low = 0;

	if (uuid[6] >> 4 != 7)
		return 0;
	for (int i = 8; i < 16; i++)
		low = low << 8 | uuid[i];
	return (int64_t) (low * inverse(2 * key + 1) % (uint64_t) OUTBOX_ID_POSITIONS);
}

void
outbox_encode_uuid(const uint8_t *uuid, char *out)
{
	static const char digits[] = "0123456789abcdef";

	for (int i = 0; i < 16; i++)
	{
		if (i == 4 || i == 6 || i == 8 || i == 10)
			*out++ = '-';
		*out++ = digits[uuid[i] >> 4];
		*out++ = digits[uuid[i] & 0x0f];
	}
	*out = '\0';
}

bool
outbox_decode_uuid(const char *text, uint8_t *uuid)
{
	int			digits = 0;

	for (; *text != '\0'; text++)
	{
		int			value = outbox_decode_hex_digit(*text);

		if (*text == '-' && digits > 0)
			continue;
		if (value < 0 || digits == 32)
			return false;
		uuid[digits / 2] = (uint8_t) (digits % 2 == 0 ? value << 4 : uuid[digits / 2] | value);
		digits++;
	}
	return digits == 32;
}
