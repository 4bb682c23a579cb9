/*
 * make_room.c
 *	  Chooses the relays that give their workers back when workers are short.
 *
 * The relay that has been idle longest goes first. Busy relays go only when the
 * queue has stopped moving, so that one busy database keeps its relay while quiet
 * ones come and go. How a relay leaves, and what brings it back, is in
 * relay/turn.c. All times are by outbox_clock_now().
 */
#include "control/make_room.h"

#include "storage/latch.h"

#include "runtime/compat.h"
#include "runtime/relays.h"

/* A relay must have been idle this long to go for a process that waits. */
#define IDLE_US INT64CONST(100000)

/* Busy relays go when nobody has got a worker for a turn, or when somebody has waited for two. */
#define TURN_US INT64CONST(1000000)

/* A relay that was asked this long ago and is still there may hang, so another one is asked. */
#define ANSWER_US INT64CONST(1000000)

#define LOOK_US INT64CONST(50000)

typedef struct Survey
{
	int			relays;
	int			leaving;
	OutboxPlace *idle;			/* for the longest time; NULL: none is */
	int64		idle_since;
	OutboxPlace *oldest;		/* whose turn began first; NULL: all are starting */
	int64		turn_began;
} Survey;

static void
survey_database(OutboxDatabase *database, int64 now, Survey *survey)
{
	OutboxPlace *last = NULL;
	int			leaving = 0;
	int64		since;

	for (int i = 0; i < OUTBOX_SERVER_RELAYS; i++)
	{
		OutboxPlace *place = &database->relays->places[i];
		int64		asked_at = pg_atomic_read_u64(&place->give_back);
		bool		runs = pg_atomic_read_u32(&place->pid) != 0;

		survey->relays += runs;
		if (asked_at != 0 && now - asked_at < ANSWER_US)
			leaving++;
		else if (runs && asked_at == 0)
			last = place;
	}
	survey->leaving += leaving;
	/* A database's relays go one at a time, because each leaves its aggregates to the others. */
	if (last == NULL || leaving > 0)
		return;
	since = pg_atomic_read_u64(&last->idle_since);
	if (since != 0 && since < survey->idle_since)
	{
		survey->idle = last;
		survey->idle_since = since;
	}
	since = pg_atomic_read_u64(&last->turn_began);
	if (since != 0 && since < survey->turn_began)
	{
		survey->oldest = last;
		survey->turn_began = since;
	}
}

static Survey
survey_all(int64 now)
{
	Survey		survey = {.idle_since = PG_INT64_MAX, .turn_began = PG_INT64_MAX};

	for (int i = 0; i < outbox_shared->database_count; i++)
	{
		if (OidIsValid(outbox_shared->databases[i].dboid))
			survey_database(&outbox_shared->databases[i], now, &survey);
	}
	return survey;
}

/* The next relay to go, or NULL. */
static OutboxPlace *
choose(const Survey *survey, const OutboxDemand *demand, int64 now)
{
	bool		is_stuck;

	if (survey->leaving >= demand->waiting)
		return NULL;
	if (survey->idle_since <= now - IDLE_US)
		return survey->idle;
	is_stuck = Max(demand->since, demand->last_start) <= now - TURN_US || demand->since <= now - 2 * TURN_US;
	/* A cleaner may take long, so the server's only relay doesn't stop publishing for one. */
	if (is_stuck && survey->turn_began <= now - TURN_US / 2 && (demand->for_relay || survey->relays - survey->leaving > 1))
		return survey->oldest;
	return NULL;
}

/* Frees a worker for each process that waits. Returns when to look again. */
int64
outbox_make_room(const OutboxDemand *demand, int64 now)
{
	if (demand->waiting == 0)
		return demand->any_since == PG_INT64_MAX ? PG_INT64_MAX : now + TURN_US;
	for (;;)
	{
		Survey		survey = survey_all(now);
		OutboxPlace *place = choose(&survey, demand, now);

		if (place == NULL)
			return now + (survey.relays > 0 ? LOOK_US : TURN_US);
		pg_atomic_write_u64(&place->give_back, now);
		SetLatch(outbox_proc_latch(pg_atomic_read_u32(&place->procno)));
	}
}
