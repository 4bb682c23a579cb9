/*
 * flight_test.c
 *	  Whose the server's answers "no responders" are: src/publish/broker_flight.c against a
 *	  made-up server, which gives these at once and in order, and all others
 *	  whenever it likes.
 */
#include <stdio.h>
#include <stdlib.h>

#include "publish/broker_publish_internal.h"

/* The sanitizers make a run many times slower, and look for other faults than a rare order. */
#ifdef SANITIZED
#define RUNS 50
#else
#define RUNS 2000
#endif
#define MESSAGES 300

typedef struct Message
{
	bool		unheard;		/* nobody listens to its subject */
	uint32_t	slot;
	int			answer_at;		/* time of the server's answer */
	int			outcomes;
} Message;

static unsigned int seed;

static int
below(int limit)
{
	seed = seed * 1103515245 + 12345;
	return (int) (seed >> 16) % limit;
}

/* Takes what is known of messages without an answer; false: it isn't true. */
static bool
take_ended(BrokerFlight *flight)
{
	BrokerOutcome outcome;

	broker_flight_find_unheard(flight);
	while (broker_flight_any_ended(flight))
	{
		broker_flight_report_ended(flight, &outcome);
		((Message *) outcome.cookie)->outcomes++;
		if (outcome.kind != BROKER_NO_RESPONDERS || !((Message *) outcome.cookie)->unheard)
			return false;
	}
	return true;
}

/* All answers of this moment, as the server gives them. */
static void
take_answers(BrokerFlight *flight, Message *messages, int sent, int now)
{
	BrokerOutcome outcome;

	for (Message *message = messages; message < messages + sent; message++)
	{
		if (message->answer_at != now)
			continue;
		if (message->unheard)
			broker_flight_note_unheard(flight);
		else
		{
			broker_flight_report(flight, message->slot, &outcome, BROKER_ACKED);
			message->outcomes++;
		}
	}
}

/* share: of 100 messages so many go to subjects that nobody listens to. */
static bool
run(int share, int longest_answer)
{
	static Message messages[MESSAGES];
	BrokerFlight flight = {0};
	int			sent = 0;
	int			last_answer = 0;
	bool		right = broker_flight_create(&flight);

	for (int now = 0; right && (sent < MESSAGES || now <= last_answer); now++)
	{
		take_answers(&flight, messages, sent, now);
		right = take_ended(&flight);
		for (int n = below(4); n > 0 && sent < MESSAGES; n--, sent++)
		{
			Message    *message = &messages[sent];

			*message = (Message) {.unheard = below(100) < share, .slot = (uint32_t) broker_flight_take(&flight)};
			message->answer_at = now + 2 + (message->unheard ? 0 : below(longest_answer));
			last_answer = message->answer_at > last_answer ? message->answer_at : last_answer;
			broker_flight_begin(&flight, (int) message->slot, 1, message, now, "subject");
		}
	}
	for (int i = 0; right && i < MESSAGES; i++)
		right = messages[i].outcomes == 1;
	right = right && flight.unheard_count == 0 && flight.count == 0;
	broker_flight_free(&flight);
	return right;
}

int
main(void)
{
	static const int shares[] = {1, 10, 50, 99, 100};
	int			failed = 0;

	for (int i = 0; i < 5; i++)
	{
		int			wrong = 0;

		for (seed = 1; seed <= RUNS; seed++)
		{
			unsigned int started = seed;

			wrong += !run(shares[i], 1 + (int) started % 40);
			seed = started;
		}
		printf("%sok %d - %d %% unheard: each message has its own outcome, %d of %d runs wrong\n", wrong > 0 ? "not " : "", i + 1, shares[i],
			   wrong, RUNS);
		failed += wrong > 0;
	}
	printf("1..5\n");
	return failed > 0;
}
