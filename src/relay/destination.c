/*
 * destination.c
 *	  A relay's destinations: one for outbox.stream, and one for each other
 *	  stream that a route leads to.
 *
 * Each destination has its own schedule, connection and share of the memory. The
 * relay reads the log once for all of them, at the pace of those that keep up.
 * It passes over the rows of a slow destination that is full, and keeps only the
 * first position of those rows. So a dead stream needs no more memory for a
 * million events than for a few thousand. When the destination has room again,
 * outbox_store_catch_up() reads the log from that position.
 *
 * A relay process keeps its destinations for life, and ends when the routes
 * change. A session has only one destination, because its client publishes.
 */
#include "relay/destination.h"

#include "utils/memutils.h"

#include "log/routes.h"
#include "runtime/settings.h"

/* Read ahead of the broker by so many windows, not further: it is only memory. */
#define READ_AHEAD 4

/* A destination is slow if it gets fewer acknowledgements in this time than it holds events. */
#define JUDGE_US INT64CONST(250000)

/* ----------------------------------------------------------------- loading */

static int
add_destination(OutboxRelay *relay, const OutboxRoute *route)
{
	const char *stream = route == NULL ? outbox_stream : route->stream;
	int			index = 0;

	while (index < relay->destination_count && strcmp(relay->destinations[index].stream, stream) != 0)
		index++;
	if (index == relay->destination_count)
	{
		if (index == lengthof(relay->destinations))
			elog(ERROR, "the routes lead to more than %d streams", OUTBOX_MAX_ROUTED_STREAMS);
		relay->destinations[index] = (OutboxDestination) {.route = route};
		strlcpy(relay->destinations[index].stream, stream, OUTBOX_TEXT_SIZE);
		relay->destination_count++;
	}
	return index;
}

static void
load_routes(OutboxRelay *relay)
{
	static MemoryContext context = NULL;

	if (context == NULL)
		context = AllocSetContextCreate(TopMemoryContext, "outbox routes", ALLOCSET_SMALL_SIZES);
	relay->routes.count = 0;
	MemoryContextReset(context);
	relay->routes = outbox_routes_load(context);
	relay->destination_of_route = MemoryContextAllocZero(context, sizeof(int) * (relay->routes.count + 1));
	relay->rerouted = false;
	(void) add_destination(relay, NULL);
	for (int i = 0; i < relay->routes.count && !relay->session; i++)
		relay->destination_of_route[i] = add_destination(relay, &relay->routes.routes[i]);
}

static ScheduleLimits
limits_of_each(const OutboxRelay *relay)
{
	return (ScheduleLimits) {(size_t) outbox_relay_memory * 1024 / 2 / relay->destination_count, OUTBOX_MAX_QUEUE};
}

/* Gives each destination an empty schedule. Inside SPI_connect. */
void
outbox_destinations_load(OutboxRelay *relay)
{
	ScheduleLimits limits;

	if (relay->session)
		relay->destination_count = 0;
	if (relay->destination_count == 0)
		load_routes(relay);
	limits = limits_of_each(relay);
	for (int i = 0; i < relay->destination_count; i++)
	{
		OutboxDestination *destination = &relay->destinations[i];

		destination->in_flight_bytes = 0;
		destination->unread_from = PG_INT64_MAX;
		destination->unread = 0;
		destination->schedule = outbox_schedule_create(&limits);
		if (destination->schedule == NULL)
			outbox_out_of_memory();
	}
	relay->judge_at = PG_INT64_MAX;
}

void
outbox_destinations_unload(OutboxRelay *relay)
{
	for (int i = 0; i < relay->destination_count; i++)
	{
		outbox_schedule_destroy(relay->destinations[i].schedule);
		relay->destinations[i].schedule = NULL;
	}
}

void
outbox_destinations_set_limits(OutboxRelay *relay)
{
	ScheduleLimits limits = limits_of_each(relay);

	for (int i = 0; i < relay->destination_count; i++)
		outbox_schedule_set_limits(relay->destinations[i].schedule, &limits);
}

/* Without a route, that is the default one. */
OutboxDestination *
outbox_destinations_of_route(OutboxRelay *relay, const OutboxRoute *route)
{
	return &relay->destinations[route == NULL ? 0 : relay->destination_of_route[route - relay->routes.routes]];
}

/* ----------------------------------------------------------- all schedules */

/* Rows that were passed over count as deferred. */
ScheduleCounts
outbox_destinations_counts(const OutboxRelay *relay)
{
	ScheduleCounts sum = {0};

	for (int i = 0; i < relay->destination_count; i++)
	{
		ScheduleCounts counts;

		outbox_schedule_get_counts(relay->destinations[i].schedule, &counts);
		sum.held += counts.held;
		sum.in_flight += counts.in_flight;
		sum.deferred += counts.deferred + relay->destinations[i].unread;
		sum.aggregates += counts.aggregates;
		sum.waiting += counts.waiting;
		sum.bytes += counts.bytes;
	}
	return sum;
}

int64
outbox_destinations_next_timer(const OutboxRelay *relay)
{
	int64		next = PG_INT64_MAX;

	for (int i = 0; i < relay->destination_count; i++)
		next = Min(next, outbox_schedule_next_timer(relay->destinations[i].schedule));
	return next;
}

bool
outbox_destinations_refill_is_due(const OutboxRelay *relay, int64 now)
{
	for (int i = 0; i < relay->destination_count; i++)
	{
		if (outbox_schedule_refill_is_due(relay->destinations[i].schedule, now))
			return true;
	}
	return false;
}

void
outbox_destinations_each(OutboxRelay *relay, void (*action) (Schedule *))
{
	for (int i = 0; i < relay->destination_count; i++)
		action(relay->destinations[i].schedule);
}

/* -------------------------------------------------------- the pace of reading */

static int64
held_by(const OutboxDestination *destination)
{
	ScheduleCounts counts;

	outbox_schedule_get_counts(destination->schedule, &counts);
	return counts.held;
}

static int64
read_ahead(void)
{
	return (int64) READ_AHEAD * outbox_max_in_flight;
}

bool
outbox_destination_is_full(const OutboxDestination *destination)
{
	return !outbox_schedule_has_room(destination->schedule) || held_by(destination) >= read_ahead();
}

/* Whether the destinations that keep up have room for more of the log. */
bool
outbox_destinations_want_more(const OutboxRelay *relay)
{
	int64		held = 0;

	for (int i = 0; i < relay->destination_count; i++)
	{
		const OutboxDestination *destination = &relay->destinations[i];

		if (destination->slow || destination->unread_from != PG_INT64_MAX)
			continue;
		if (!outbox_schedule_has_room(destination->schedule))
			return false;
		held += held_by(destination);
	}
	return held < read_ahead();
}

/*
 * While reading is held up, or a destination is slow, decides at intervals which
 * ones are slow. A wrong decision costs only a second pass over some rows.
 */
void
outbox_destinations_judge(OutboxRelay *relay, int64 now)
{
	bool		watched = relay->judge_at != PG_INT64_MAX;
	bool		any_slow = false;

	if (relay->destination_count == 1 || (watched && now < relay->judge_at))
		return;
	for (int i = 0; i < relay->destination_count; i++)
	{
		OutboxDestination *destination = &relay->destinations[i];

		if (watched)
			destination->slow = destination->acks < held_by(destination) + !outbox_schedule_has_room(destination->schedule);
		destination->acks = 0;
		any_slow |= destination->slow;
	}
	relay->judge_at = any_slow || !outbox_destinations_want_more(relay) ? now + JUDGE_US : PG_INT64_MAX;
}

/* The lowest position that was passed over; PG_INT64_MAX if none was. */
int64
outbox_destinations_unread_from(const OutboxRelay *relay)
{
	int64		from = PG_INT64_MAX;

	for (int i = 0; i < relay->destination_count; i++)
		from = Min(from, relay->destinations[i].unread_from);
	return from;
}

/* The same among the destinations that have enough room to make a pass worth while. */
int64
outbox_destinations_catch_up_from(const OutboxRelay *relay)
{
	int64		from = PG_INT64_MAX;

	for (int i = 0; i < relay->destination_count; i++)
	{
		const OutboxDestination *destination = &relay->destinations[i];

		if (destination->unread_from < from && outbox_schedule_has_room(destination->schedule) && held_by(destination) < read_ahead() / 2)
			from = destination->unread_from;
	}
	return from;
}
