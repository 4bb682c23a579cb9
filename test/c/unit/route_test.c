/*
 * route_test.c
 *	  src/wire/route.c: the hash that users rely on, and the choice of a route.
 */
#include <limits.h>
#include <stdint.h>

#include "unit.h"
#include "wire/route.h"

/* Two large coprime moduli together determine all 32 bits. */
static void
check_hash(const char *id, uint32_t hash)
{
	static const int counts[] = {1, 2, 3, 4, 7, 64, INT_MAX - 1, INT_MAX};
	int			wrong = 0;

	for (size_t i = 0; i < sizeof(counts) / sizeof(counts[0]); i++)
		wrong += outbox_route_partition(id, counts[i]) != (int) (hash % (uint32_t) counts[i]);
	ok(wrong == 0, "the partitions of \"%s\" follow from the hash %08x", id, hash);
}

static void
check_choice(void)
{
	OutboxRoute	routes[] = {
		{.aggregate_type = "Zone", .partitions = 1},
		{.aggregate_type = "order", .partitions = 3},
		{.aggregate_type = "order", .partitions = 3},
		{.aggregate_type = "order", .partitions = 3},
		{.aggregate_type = "orders", .partitions = 1},
		{.aggregate_type = "\xc3\xa9v", .partitions = 2},
		{.aggregate_type = "\xc3\xa9v", .partitions = 2},
	};
	OutboxRouteList list = {.routes = routes, .count = 7};
	OutboxRouteList none = {0};

	ok(outbox_route_choose(&none, "order", "a") == NULL, "without routes, no type has one");
	ok(outbox_route_choose(&list, "Zone", "a") == &routes[0], "the first route is found");
	ok(outbox_route_choose(&list, "orders", "a") == &routes[4], "a route after partitions is found");
	ok(outbox_route_choose(&list, "order", "c") == &routes[1 + 0xe60c2c52 % 3], "a partition is chosen by the id");
	ok(outbox_route_choose(&list, "order", "a") == &routes[1 + 0xe40c292c % 3], "another id has another partition");
	ok(outbox_route_choose(&list, "\xc3\xa9v", "b") == &routes[6], "the last partition is found, with bytes compared as unsigned");
	ok(outbox_route_choose(&list, "A", "a") == NULL, "a type before all routes has none");
	ok(outbox_route_choose(&list, "orde", "a") == NULL, "nor has the beginning of a routed type");
	ok(outbox_route_choose(&list, "zone", "a") == NULL, "nor has another case");
	ok(outbox_route_choose(&list, "\xf0\x9f\x98\x80", "a") == NULL, "nor has a type after all routes");
}

int
main(void)
{
	/* These are published values of FNV-1a, from the test suite of its reference implementation. */
	check_hash("", 0x811c9dc5);
	check_hash("a", 0xe40c292c);
	check_hash("b", 0xe70c2de5);
	check_hash("c", 0xe60c2c52);
	check_hash("foo", 0xa9f37ed7);
	check_hash("foobar", 0xbf9cf968);
	/* This one was computed with Python. It shows that a byte above 127 is not sign-extended. */
	check_hash("\xc3\xa9", 0x1e9de8c1);
	check_choice();
	return unit_done();
}
