/*
 * destination.c
 *	  A relay's destinations: one for outbox.stream, and one for each other
 *	  stream that a route leads to.
 *
 * Each destination has its own schedule, connection and share of the memory. The
 * relay reads the log once for all of them, at the pace of those that keep up
 * (pace.c). It passes over the rows of a slow destination that is full, and keeps
 * only where they begin. So a dead stream needs no more memory for a million
 * events than for a few thousand. When the destination has room again,
 * outbox_store_catch_up() reads the log from there.
 *
 * A relay process keeps its destinations for life, and ends when the routes
 * change. A session has only one destination, because its client publishes.
 */
#include "relay/destination.h"

#include "utils/memutils.h"

#include "log/routes.h"
#include "runtime/settings.h"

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
	return (ScheduleLimits) {(size_t) outbox_relay_memory * 1024 / 2 / relay->destination_count, OUTBOX_MAX_QUEUE, outbox_max_in_flight};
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
		outbox_lanes_clear(&relay->destinations[i].lanes);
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
		sum.unloaded += counts.unloaded;
		sum.scheduled += counts.scheduled;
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

/* Lets the events go on that these pauses have held, see outbox_schedule_resume(). */
void
outbox_destinations_resume(OutboxRelay *relay, uint64 pauses)
{
	for (int i = 0; i < relay->destination_count && pauses != 0; i++)
		outbox_schedule_resume(relay->destinations[i].schedule, pauses);
}

/* The lowest position that was passed over; PG_INT64_MAX if none was. */
int64
outbox_destinations_unread_from(const OutboxRelay *relay)
{
	int64		from = PG_INT64_MAX;

	for (int i = 0; i < relay->destination_count; i++)
	{
		Lane first = outbox_lanes_first(&relay->destinations[i].lanes);

		from = Min(from, first.from);
	}
	return from;
}
