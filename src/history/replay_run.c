/*
 * replay_run.c
 *	  The loop of a replay: reads events, builds their messages, gives them to
 *	  the player, and decides when to try again and when to end.
 *
 * Signals are blocked around the calls that reach libnats, and never while a
 * function of the owner runs.
 */
#include "history/replay_run.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/time.h>

#include "broker/signals.h"
#include "history/replay_audit.h"

#define BATCH_BYTES (1024 * 1024)

/* When it isn't known whether a message is stored: pauses between tries, doubled, and how many in a row. */
#define RETRY_BASE_US INT64_C(200000)
#define MAX_TRIES 10

void
outbox_run_end(OutboxRun *run, OutboxRunState state, const char *format, ...)
{
	va_list arguments;

	if (run->state != OUTBOX_RUN_RUNNING)
		return;
	run->state = state;
	va_start(arguments, format);
	vsnprintf(run->text, sizeof(run->text), format, arguments);
	va_end(arguments);
}

/* -------------------------------------------------------------- connections */

const OutboxRoute *
outbox_run_route_to(const OutboxEnvelope *envelope, const char *stream)
{
	for (int i = 0; i < envelope->routes.count && strcmp(stream, envelope->stream) != 0; i++)
	{
		if (strcmp(envelope->routes.routes[i].stream, stream) == 0)
			return &envelope->routes.routes[i];
	}
	return NULL;
}

/* What a created stream listens to. It leaves room for other targets under its prefix, unless it takes the events of several routes. */
static bool
name_subjects(const OutboxRun *run, const OutboxRoute *route, char subjects[OUTBOX_RUN_SUBJECTS_SIZE])
{
	const OutboxEnvelope *envelope = run->envelope;
	const char *template = route != NULL ? route->subject_template : envelope->subject_template;
	int prefix = 0;

	if (envelope->subject_prefix != NULL)
	{
		prefix = snprintf(subjects, OUTBOX_RUN_SUBJECTS_SIZE, "%s.", envelope->subject_prefix);
		if (run->target_stream != NULL && envelope->routes.count > 0)
			template = "{aggregate_type}";
	}
	return prefix < OUTBOX_RUN_SUBJECTS_SIZE && outbox_encode_stream_subjects(template, subjects + prefix, (size_t) (OUTBOX_RUN_SUBJECTS_SIZE - prefix)) >= 0;
}

/* A stream is connected to when its first event comes, so that no other one can stop the replay. Returns its index, or -1 if the run has ended. */
static int
target_of(OutboxRun *run, const char *stream)
{
	OutboxPlayer *player = &run->player;
	char		subjects[OUTBOX_RUN_SUBJECTS_SIZE] = "";
	OutboxRunTarget target = {stream, NULL, subjects};
	int at = player->broker_count;

	for (int i = 0; i < player->broker_count; i++)
	{
		if (strcmp(run->streams[i], stream) == 0)
			return i;
	}
	target.route = outbox_run_route_to(run->envelope, stream);
	if (at > OUTBOX_MAX_ROUTED_STREAMS)
		outbox_run_end(run, OUTBOX_RUN_UNREACHABLE, "the routes lead to too many streams");
	else if (!name_subjects(run, target.route, subjects))
		outbox_run_end(run, OUTBOX_RUN_UNREACHABLE, "the prefix or a subject template is too long");
	else
	{
		snprintf(run->streams[at], sizeof(run->streams[at]), "%s", stream);
		run->owner->connect(run, &target, &player->brokers[at]);
		player->broker_count += player->brokers[at] != NULL;
	}
	return run->state == OUTBOX_RUN_RUNNING ? at : -1;
}

/* Any other trouble of a stream may pass, or shows in the answers to messages. */
bool
outbox_run_find_trouble(const OutboxRun *run, BrokerState state, BrokerStatus *status)
{
	sigset_t saved;
	bool found = false;

	outbox_signals_block(&saved);
	for (int i = 0; i < run->player.broker_count && !found; i++)
	{
		broker_get_status(run->player.brokers[i], status);
		found = status->state == state && status->text[0] != '\0' && (state != BROKER_ONLINE || status->facts.no_ack);
	}
	outbox_signals_restore(&saved);
	return found;
}

int64_t
outbox_run_wait_limit(const OutboxRun *run, int64_t wait_us)
{
	sigset_t saved;

	outbox_signals_block(&saved);
	for (int i = 0; i < run->player.broker_count; i++)
	{
		int64_t limit_us = broker_poll_within(run->player.brokers[i]) * INT64_C(1000);

		if (limit_us >= 0 && (wait_us < 0 || limit_us < wait_us))
			wait_us = limit_us;
	}
	outbox_signals_restore(&saved);
	return wait_us;
}

/* ------------------------------------------------------------------ reading */

void
outbox_run_close(OutboxRun *run)
{
	while (run->batch_at < run->batch_count)
		free(run->batch[run->batch_at++].block);
	if (run->source != NULL)
		run->source->close(run->source);
	run->source = NULL;
}

/* Reading continues after the position that is reached. */
static void
open_source(OutboxRun *run)
{
	outbox_run_close(run);
	run->source_ended = false;
	run->source = run->owner->open(run, run->player.reached);
	run->player.lenient = run->source != NULL && run->source->refused != NULL ? run->source : NULL;
	if (run->source != NULL && run->note[0] == '\0')
		snprintf(run->note, sizeof(run->note), "%s", run->source->note);
}

/* Whether the event was given to NATS for a time that has not come. A replayed copy has no schedule, and would be handled at once. */
static bool
is_not_due(const OutboxRow *row)
{
	struct timeval now;

	if (row->not_before == 0 || row->headers == NULL || strstr(row->headers, "\"" OUTBOX_SCHEDULE_HEADER "\"") == NULL)
		return false;
	gettimeofday(&now, NULL);
	return row->not_before > now.tv_sec * INT64_C(1000000) + now.tv_usec;
}

/* Adds an event's message to the batch, and returns its size. */
static size_t
add_message(OutboxRun *run, OutboxRow *row)
{
	OutboxRunMessage *next = &run->batch[run->batch_count];
	OutboxEnvelope envelope = *run->envelope;
	const char *error;
	char text[OUTBOX_SOURCE_TEXT_SIZE];
	size_t size = 0;

	envelope.stream = run->target_stream != NULL ? run->target_stream : outbox_run_routed_stream(run->envelope, row);
	next->target = target_of(run, envelope.stream);
	if (next->target < 0)
		return 0;
	if (envelope.replay_scope != NULL)
		envelope.replay_age_ms = (run->owner->now() - run->requested_at) / 1000;
	envelope.first_published = run->source->first_published;
	next->position = row->position;
	next->created_at = row->created_at;
	next->aggregate = outbox_source_aggregate(row);
	next->not_due = run->player.lenient == NULL && is_not_due(row);
	next->block = outbox_envelope_make(&envelope, row, 0, &next->message, &size, &error);
	if (next->block != NULL)
	{
		run->batch_count++;
		return size;
	}
	snprintf(text, sizeof(text), "could not build the message of position %lld: %s", (long long) row->position, error);
	if (run->source->refused != NULL)
		run->source->refused(run->source, row->position, text);
	else
		outbox_run_end(run, OUTBOX_RUN_BAD_SOURCE, "%s", text);
	return 0;
}

static void
read_batch(OutboxRun *run)
{
	OutboxSourceResult got = OUTBOX_SOURCE_ROW;
	size_t bytes = 0;
	OutboxRow row;

	run->batch_at = run->batch_count = 0;
	while (got == OUTBOX_SOURCE_ROW && run->state == OUTBOX_RUN_RUNNING && run->batch_count < OUTBOX_RUN_BATCH && bytes < BATCH_BYTES)
	{
		got = run->source->next(run->source, &row);
		if (got == OUTBOX_SOURCE_ROW)
			bytes += add_message(run, &row);
	}
	if (got == OUTBOX_SOURCE_FAILED)
		outbox_run_end(run, OUTBOX_RUN_BAD_SOURCE, "%s", run->source->error);
	run->source_ended = got == OUTBOX_SOURCE_END;
	if (run->source->rest != NULL)
		run->source->rest(run->source);
}

/* ------------------------------------------------------------------ sending */

static bool
all_is_sent(const OutboxRun *run)
{
	return run->source_ended && run->batch_at == run->batch_count;
}

/* Returns false while the room is measured, and ends the run if there is none. A repair restores live events, so it may use all. */
static bool
has_room(OutboxRun *run, int at, int64_t needed)
{
	OutboxRoom *room = &run->checks[at].room;
	OutboxRoomAnswer answer;
	char text[BROKER_TEXT_SIZE];

	if (needed <= room->allowance || run->player.lenient != NULL)
		return true;
	answer = outbox_room_renew(room, run->player.brokers[at], needed, text);
	if (answer == OUTBOX_ROOM_NONE && outbox_player_in_flight(&run->player) == 0)
		outbox_run_end(run, OUTBOX_RUN_REFUSED, "stream \"%s\" has no more room: %s; raise the account's limit, or remove messages", run->streams[at], text);
	return answer == OUTBOX_ROOM_GRANTED;
}

/* Returns false if the message must wait. */
static bool
send_message(OutboxRun *run, const OutboxRunMessage *next, int64_t *wait_us)
{
	OutboxPlayer *player = &run->player;
	Broker	   *broker = player->brokers[next->target];
	int64_t		needed = outbox_room_needed(&next->message);

	if (next->not_due)
		return outbox_player_leave_out(player, next->position, next->created_at);
	if (run->wider[0] != '\0' && broker_is_stray(broker, next->message.subject) && !broker_widen(broker, run->wider, &run->widening))
		return false;
	if (!outbox_player_may_send(player, next->aggregate, run->owner->now(), wait_us) || !has_room(run, next->target, needed) ||
		!outbox_player_send_to(player, broker, &next->message, next->position, next->created_at, next->aggregate))
		return false;
	run->checks[next->target].room.allowance -= needed;
	return true;
}

/* Returns what outbox_run_step() does. */
static int64_t
send_batch(OutboxRun *run)
{
	OutboxPlayer *player = &run->player;
	bool is_answered = outbox_player_in_flight(player) == 0 && player->trouble == OUTBOX_PLAYER_FINE;
	int64_t wait_us = -1;
	sigset_t saved;

	/* The source of a repair chooses a batch by the room in the streams, which may be gone after a pause. */
	if (player->lenient != NULL && run->paused && is_answered && run->batch_at < run->batch_count)
		open_source(run);
	if (run->paused || run->cancelled || all_is_sent(run) || (player->lenient != NULL && run->batch_at == run->batch_count && !is_answered))
		return -1;
	if (run->batch_at == run->batch_count)
		read_batch(run);
	outbox_signals_block(&saved);
	while (run->state == OUTBOX_RUN_RUNNING && run->batch_at < run->batch_count)
	{
		OutboxRunMessage *next = &run->batch[run->batch_at];

		if (run->leaves_out != NULL && run->leaves_out(next))
		{
			if (player->lenient != NULL)
				player->lenient->refused(player->lenient, next->position, "the event was erased meanwhile");
		}
		else if (!send_message(run, next, &wait_us))
			break;
		free(next->block);
		run->batch_at++;
	}
	for (int i = 0; i < player->broker_count; i++)
		broker_flush(player->brokers[i]);
	outbox_signals_restore(&saved);
	return run->batch_at == run->batch_count ? 0 : wait_us;
}

/* What may or may not be stored is sent again, after a pause. */
static void
retry(OutboxRun *run, int64_t now_us)
{
	OutboxPlayer *player = &run->player;

	run->tries = player->done > run->tried_at_done ? 1 : run->tries + 1;
	run->tried_at_done = player->done;
	if (run->tries > MAX_TRIES)
	{
		outbox_run_end(run, OUTBOX_RUN_UNREACHABLE, "%s", player->text);
		return;
	}
	if (run->owner->before_retry != NULL)
		run->owner->before_retry(run);
	run->ahead += outbox_player_ahead(player);
	outbox_player_rewind(player);
	run->retry_at = now_us + (RETRY_BASE_US << (run->tries - 1));
	open_source(run);
}

/* ------------------------------------------------------------------ judging */

/*
 * Records by when each stream had stored its first event, which tells it from a later stream of its name.
 * Returns false while an answer is outstanding. Signals must be blocked.
 */
static bool
record_first_times(OutboxRun *run)
{
	bool is_complete = true;

	for (int i = 0; i < run->player.broker_count && run->player.lenient == NULL; i++)
	{
		OutboxStored *stored = &run->player.stored[i];
		OutboxRunChecks *checks = &run->checks[i];
		OutboxStreamExtent extent;
		BrokerLook look;

		if (stored->events == 0 || stored->first_by_ns != 0 || checks->has_first_look)
			continue;
		look = broker_look(run->player.brokers[i], &checks->first_look, &extent);
		if (look == BROKER_LOOK_DONE && extent.last_sequence >= stored->first_sequence)
			stored->first_by_ns = outbox_target_stored_by(&extent);
		checks->has_first_look = look != BROKER_LOOK_PENDING;
		is_complete &= checks->has_first_look;
	}
	return is_complete;
}

void
outbox_run_add_note(OutboxRun *run, const char *text)
{
	size_t length = strlen(run->note);

	if (strstr(run->note, text) == NULL && length + strlen("; ") + strlen(text) < sizeof(run->note))
		sprintf(run->note + length, "%s%s", length > 0 ? "; " : "", text);
}

static void
note_stream(OutboxRun *run, int at, const char *text)
{
	char note[2 * BROKER_TEXT_SIZE];

	snprintf(note, sizeof(note), "stream \"%s\" %s", run->streams[at], text);
	outbox_run_add_note(run, note);
}

/* Ends the run if a stream lacks events, and notes what its counters leave open. */
static void
audit_target(OutboxRun *run, int at, const OutboxStreamFacts *facts, const OutboxStreamExtent *extent)
{
	OutboxStored *stored = &run->player.stored[at];
	OutboxTargetAudit audit = outbox_target_audit(stored, facts, extent, run->has_erased);

	if (audit == OUTBOX_TARGET_REMOVED)
		stored->first_by_ns = OUTBOX_STORED_REMOVED;
	if (audit == OUTBOX_TARGET_TRIMMED)
		note_stream(run, at, "has removed replayed events by its limits or its retention policy, so check that its consumers got them");
	else if (audit == OUTBOX_TARGET_HOLES)
		note_stream(run, at, "has removed messages by its limits or its retention policy, and replayed events may be among them");
	else if (audit != OUTBOX_TARGET_KEPT)
		outbox_run_end(run, OUTBOX_RUN_REFUSED,
					   "stream \"%s\" no longer has all of the %lld events that it took, and holds %lld messages: its limits, its retention policy "
					   "or a deletion removed some; " OUTBOX_START_ANEW " into a stream that keeps them",
					   run->streams[at], (long long) stored->events, (long long) facts->messages);
}

/* Returns true once a stream is audited, or has shown that only its acknowledgements can be had. */
static bool
confirm_target(OutboxRun *run, int at, int64_t now_us)
{
	OutboxRunChecks *checks = &run->checks[at];
	OutboxStreamExtent extent;
	BrokerStatus status;
	BrokerLook look;
	sigset_t saved;

	outbox_signals_block(&saved);
	look = broker_look(run->player.brokers[at], &checks->last_look, &extent);
	broker_get_status(run->player.brokers[at], &status);
	outbox_signals_restore(&saved);
	if (look == BROKER_LOOK_FAILED && ++run->tries > MAX_TRIES)
		outbox_run_end(run, OUTBOX_RUN_UNREACHABLE, "all events were sent, but stream \"%s\" does not say whether it has them. %s", run->streams[at], status.text);
	else if (look == BROKER_LOOK_FAILED)
		run->retry_at = now_us + (RETRY_BASE_US << (run->tries - 1));
	else if (look == BROKER_LOOK_DONE)
		audit_target(run, at, &status.facts, &extent);
	checks->is_confirmed = look == BROKER_LOOK_DONE || look == BROKER_LOOK_HIDDEN;
	return checks->is_confirmed;
}

/* The only place that calls a run done, once its source has ended and each message is answered. A repair's verify judges its streams. */
static void
conclude(OutboxRun *run, int64_t now_us)
{
	int64_t not_due = run->not_due_before + run->player.not_due;
	int64_t done = run->done_before + run->player.done + not_due;

	if (done < run->expected && run->player.lenient == NULL)
		outbox_run_end(run, OUTBOX_RUN_BAD_SOURCE, "the source has changed: it has yielded only %lld of the %lld events that it had at first",
					   (long long) done, (long long) run->expected);
	if (not_due > 0)
		outbox_run_add_note(run, "events that are not due were left out, so replay them after their not_before if NATS has lost their schedules");
	for (int i = 0; i < run->player.broker_count && run->player.lenient == NULL; i++)
	{
		if (run->player.stored[i].events > 0 && !run->checks[i].is_confirmed && !confirm_target(run, i, now_us))
			return;
	}
	outbox_run_end(run, OUTBOX_RUN_DONE, "done");
}

/* Call this only when nothing is in flight. */
static void
judge(OutboxRun *run, int64_t now_us)
{
	BrokerStatus status;

	if (run->cancelled)
		outbox_run_end(run, OUTBOX_RUN_CANCELLED, "interrupted");
	else if (run->player.trouble == OUTBOX_PLAYER_UNKNOWN)
		retry(run, now_us);
	else if (run->player.trouble == OUTBOX_PLAYER_REFUSED)
		outbox_run_end(run, OUTBOX_RUN_REFUSED, "%s", run->player.text);
	else if (outbox_run_find_trouble(run, BROKER_ONLINE, &status))
		outbox_run_end(run, OUTBOX_RUN_REFUSED, "%s", status.text);
	else if (all_is_sent(run) && now_us >= run->retry_at)
		conclude(run, now_us);
}

const char *
outbox_run_stored(const OutboxRun *run)
{
	static char text[(1 + OUTBOX_MAX_ROUTED_STREAMS) * (BROKER_TEXT_SIZE + 72)];
	int			length = 0;

	for (int i = 0; i < run->player.broker_count; i++)
		length += sprintf(text + length, "%lld,%lld:%lld,%.255s/", (long long) run->player.stored[i].events,
						  (long long) run->player.stored[i].first_sequence, (long long) run->player.stored[i].first_by_ns, run->streams[i]);
	return text;
}

bool
outbox_run_recall(OutboxRun *run, const char *text)
{
	long long events, first, time_ns;
	char		separator[2];
	char		stream[256];
	int			length;

	while (sscanf(text, "%18lld,%18lld%1[,:]%19lld,%255[^/]%n", &events, &first, separator, &time_ns, stream, &length) == 5 && text[length] == '/')
	{
		bool		is_target = run != NULL && events > 0 && first > 0 && (run->target_stream == NULL || strcmp(stream, run->target_stream) == 0);
		int			at = is_target ? target_of(run, stream) : -1;

		/* After a comma, an earlier release wrote the stream's time of creation. */
		if (separator[0] == ',' && time_ns > 0)
			time_ns = 0;
		if (at >= 0)
			run->player.stored[at] = (OutboxStored) {events, first, time_ns};
		text += length + 1;
	}
	return text[0] == '\0';
}

void
outbox_run_begin(OutboxRun *run, int64_t rate, int64_t after)
{
	outbox_player_begin(&run->player, NULL, rate, OUTBOX_PLAYER_WINDOW);
	run->player.reached = after;
	if (run->target_stream != NULL && run->envelope->subject_prefix != NULL)
		snprintf(run->wider, sizeof(run->wider), "%s.>", run->envelope->subject_prefix);
	open_source(run);
	if (run->state == OUTBOX_RUN_RUNNING && (run->target_stream != NULL || run->envelope->routes.count == 0))
		(void) target_of(run, run->target_stream != NULL ? run->target_stream : run->envelope->stream);
}

int64_t
outbox_run_step(OutboxRun *run, OutboxLiveTraffic live)
{
	int64_t now_us = run->owner->now();
	int64_t wait_us = -1;
	bool is_recorded;
	sigset_t saved;

	outbox_signals_block(&saved);
	outbox_player_poll(&run->player, now_us, live);
	is_recorded = record_first_times(run);
	outbox_signals_restore(&saved);
	if (now_us >= run->retry_at)
		wait_us = send_batch(run);
	if (run->state == OUTBOX_RUN_RUNNING && outbox_player_in_flight(&run->player) == 0 && (is_recorded || run->cancelled))
		judge(run, now_us);
	return now_us < run->retry_at ? run->retry_at - now_us : wait_us;
}
