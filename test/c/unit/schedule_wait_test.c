/*
 * schedule_wait_test.c
 *	  Aggregates that wait beside those that are due, and the rows that a relay has passed over.
 */
#include "schedule/lanes.h"
#include "schedule_fixture.h"

static void
add_scheduled(Schedule *schedule, int64_t position, int64_t not_before, int priority)
{
	SchedEvent *event = new_event((uint64_t) position, position);

	event->not_before = not_before;
	event->priority = (int16_t) priority;
	outbox_schedule_add(schedule, event, 0);
}

static void
test_scheduled(void)
{
	enum
	{
		N = 40000
	};
	Schedule *schedule = new_schedule(8);
	ScheduleRefill refill;
	int rounds = 1;

	for (int position = 1; position <= N; position++)
		add_scheduled(schedule, position, 100 * SECOND + position, position == N ? 1 : 0);
	add(schedule, 1, N + 1, 0);
	ok(outbox_schedule_has_room(schedule) && counts_of(schedule).scheduled == N + 1, "scheduled events take no room");
	ok(outbox_schedule_oldest(schedule) == INT64_MAX, "and have no age");
	outbox_schedule_tick(schedule, 0, 30 * SECOND);
	ok(outbox_schedule_next_timer(schedule) == 70 * SECOND + 1, "they follow the system's clock");

	add_since(schedule, N + 2, N + 2, 150 * SECOND, 0);
	while (!next_refill(schedule, 200 * SECOND, &refill) && take(schedule) == NULL)
		rounds++;
	ok(rounds > 1 && refill.aggregate == N && refill.is_single, "when all are due, the best one is read first");
	ok(counts_of(schedule).scheduled == 0 && outbox_schedule_oldest(schedule) == 100 * SECOND + 1, "their age counts from then");
	outbox_schedule_destroy(schedule);
}

static void
test_age_among_scheduled(void)
{
	Schedule *schedule = new_schedule(8);
	int found = 0;

	for (int position = 100; position < 200000; position++)
		add_scheduled(schedule, position, 100 * SECOND, 0);
	for (int since = 20; since > 0; since--)
	{
		add_since(schedule, (uint64_t) since, since, since, 0);
		found += take(schedule) != NULL && outbox_schedule_oldest(schedule) == since;
	}
	ok(found == 20, "many scheduled aggregates do not hide the age of an event in flight (%d)", found);
	outbox_schedule_destroy(schedule);
}

static void
test_unread_goes_first(void)
{
	ScheduleLimits limits = {.max_bytes = 1 << 20, .max_queue = 8, .window = 4};
	Schedule *schedule = outbox_schedule_create(&limits);
	SchedEvent *event = new_event(1, 1);
	ScheduleRefill refill;

	for (int position = 1; position <= 8; position++)
		add_since(schedule, (uint64_t) position, position, 10, 0);
	ok(outbox_schedule_next(schedule, 9) == NULL, "no head goes before a better one that is unread");
	limits.max_bytes = counts_of(schedule).bytes;
	outbox_schedule_set_limits(schedule, &limits);
	ok(outbox_schedule_next(schedule, 9) == NULL, "not even if there is no room to read that");
	ok(outbox_schedule_has_room(schedule) && counts_of(schedule).deferred == 1, "one head is forgotten instead");
	ok(outbox_schedule_next(schedule, 10) != NULL, "an equal one holds nothing up");
	ok(next_refill(schedule, 0, &refill) && !outbox_schedule_has_spare_room(schedule), "the forgotten one is read alone");
	event->since = 20;
	outbox_schedule_refill_add(schedule, event);
	outbox_schedule_refill_end(schedule, true, 0, 0, 0);
	ok(take(schedule) == event, "and keeps its rank although it now seems younger");
	outbox_schedule_destroy(schedule);
}

static void
test_retries_take_turns(void)
{
	ScheduleLimits limits = {.max_bytes = 1 << 20, .max_queue = 8, .window = 2};
	Schedule *schedule = outbox_schedule_create(&limits);
	ScheduleRefill refill;
	int read = 0;
	int64_t turns[4];

	for (int position = 1; position <= 10; position++)
		outbox_schedule_wait(schedule, (uint64_t) position, position, 0, 0, position, 1);
	add(schedule, 11, 11, 0);
	add(schedule, 12, 12, 0);
	for (; next_refill(schedule, 100, &refill); read++)
		refill_range(schedule, &refill, refill.from_position, refill.from_position, true, 100);
	ok(read == 2 && outbox_schedule_next_timer(schedule) == INT64_MAX, "retries are read up to one window");
	for (int i = 0; i < 4; i++)
		turns[i] = take_done(schedule, 100);
	ok(turns[0] == 1 && turns[1] == 11 && turns[2] == 2 && turns[3] == 12,
	   "they get every other turn");
	ok(outbox_schedule_next_timer(schedule) == 3, "then the next ones are due");
	outbox_schedule_destroy(schedule);
}

static void
test_pauses(void)
{
	Schedule *schedule = new_schedule(8);
	ScheduleRefill refill;

	for (int position = 1; position <= 3; position++)
		add(schedule, (uint64_t) position, position, 0);
	outbox_schedule_hold(schedule, take(schedule));
	outbox_schedule_pause(schedule, take(schedule), 1);
	outbox_schedule_pause(schedule, take(schedule), 63);
	outbox_schedule_retry_now(schedule);
	ok(!next_refill(schedule, SECOND, &refill) && outbox_schedule_oldest(schedule) == 10, "paused events stay, and grow old");
	outbox_schedule_resume(schedule, UINT64_C(1) << 63);
	ok(counts_of(schedule).waiting == 2 && next_refill(schedule, SECOND, &refill) && refill.aggregate == 3, "one pause ends alone");
	outbox_schedule_refill_end(schedule, true, 0, 0, SECOND);
	outbox_schedule_resume(schedule, UINT64_MAX);
	ok(counts_of(schedule).waiting == 1, "the end of all pauses frees no blocked aggregate");
	outbox_schedule_destroy(schedule);
}

static void
test_lanes(void)
{
	static Lanes lanes;

	outbox_lanes_add(&lanes, -100, 10, 1 * SECOND, 1 << 6, 100);
	outbox_lanes_add(&lanes, -100, 11, 2 * SECOND, 2 << 6, 100);
	outbox_lanes_add(&lanes, 100, 20, 200 * SECOND, 2 << 6, 100);
	ok(outbox_lanes_best(&lanes)->from == 20 && outbox_lanes_first(&lanes).from == 10, "the best lane need not be the first");
	ok(outbox_lanes_may_cross(&lanes, 100, 2 << 6) && outbox_lanes_may_cross(&lanes, 0, 1 << 6), "an aggregate in another lane is known");
	ok(!outbox_lanes_may_cross(&lanes, -100, 1 << 6) && !outbox_lanes_may_cross(&lanes, 0, 3 << 6), "others need no search");
	outbox_lanes_remove(&lanes, outbox_lanes_find(&lanes, -100));
	outbox_lanes_remove(&lanes, outbox_lanes_find(&lanes, 100));
	allocations_left = 0;
	outbox_lanes_add(&lanes, 0, 10, 0, 1 << 6, 100);
	allocations_left = -1;
	ok(outbox_lanes_may_cross(&lanes, 1, 3 << 6), "without memory, every aggregate is searched");
	outbox_lanes_clear(&lanes);
}

int
main(void)
{
	test_scheduled();
	test_age_among_scheduled();
	test_unread_goes_first();
	test_retries_take_turns();
	test_pauses();
	test_lanes();
	return unit_done();
}
