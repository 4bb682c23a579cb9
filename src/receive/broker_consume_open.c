/*
 * broker_consume_open.c
 *	  How a consumer's connection begins.
 *
 * Order. JetStream delivers in the stream's order, but what was delivered to a
 * connection that has gone comes again only after its ack wait, behind newer
 * messages. So the durable consumer is used as it is only if nothing of it is
 * under way and it stands where its owner does; else it is made anew behind the
 * owner's position, which is always known before the first message is asked for. A delivery number that is missing means that a message got
 * lost on the way: the connection ends.
 *
 * With interest or work-queue retention the durable consumer is what keeps the
 * messages, so it is kept wherever it can be: see broker_consume_recover.c.
 */
#include <stdio.h>
#include <string.h>

#include "receive/broker_consume_internal.h"

/* With this suffix, a second consumer keeps the messages of an interest stream while the durable one is replaced. */
#define KEEPER "_outbox_keeper"

/* ----------------------------------------------------- the library's threads */

static void
take_complete(void *closure)
{
	broker_consume_release(closure);
}

static void
take_error(natsConnection *nc, natsSubscription *sub, natsStatus status, void *closure)
{
	BrokerConsumer *consumer = closure;

	(void) nc;
	(void) sub;
	if (status == NATS_NOT_PERMITTED && consumer->may_be_denied)
		consumer->was_denied = true;
	else if (status == NATS_NOT_PERMITTED)
		broker_consume_end(consumer, broker_nats_error(status));
}

static void
take_closed(natsConnection *nc, void *closure)
{
	BrokerConsumer *consumer = closure;
	const char *words = NULL;

	natsConnection_GetLastError(nc, &words);
	/* One that was left behind says nothing of the next one. */
	if (consumer->nc == nc)
		broker_consume_end(consumer, words == NULL || words[0] == '\0' ? "the connection was closed" : words);
	broker_consume_release(consumer);
}

/* ------------------------------------------------------------ the consumer */

/*
 * Finds out whether the owner's position belongs to an earlier stream of this name, and returns false if that is not
 * known. After an update and a restart, nats-server 2.9 reports another time of creation for the same stream.
 * So that time counts only if neither an old message nor the durable consumer is still there.
 */
static bool
judge_position(BrokerConsumer *consumer, bool *is_new, char *error)
{
	const BrokerConsumeConfig *config = &consumer->config;
	const OutboxStreamExtent *extent = &consumer->stream.extent;
	const OutboxStreamFacts *facts = &consumer->stream.facts;
	jsConsumerInfo *info = NULL;
	BrokerSight sight;

	*is_new = config->position > (uint64_t) extent->last_sequence;
	if (!*is_new && (config->stream_created_ns == 0 || config->stream_created_ns == outbox_stream_time_ns(extent->created)))
		return true;
	/* A shorter stream that has an old message was restored, and follow_restored_stream() finds the place by the mark. */
	if (*is_new && (facts->messages == 0 || facts->interest_retention || facts->workqueue_retention || config->mark.sequence <= (uint64_t) extent->last_sequence))
		return true;
	if (facts->messages > 0 && (uint64_t) extent->first_sequence <= config->mark.sequence)
	{
		*is_new = outbox_stream_time_ns(extent->first_time) > config->mark.stored_ns;
		return true;
	}
	sight = broker_consume_ask_durable(consumer, &info, error);
	*is_new = sight != BROKER_SIGHT_SEEN || info->Delivered.Stream < config->position;
	if (sight == BROKER_SIGHT_SEEN)
		jsConsumerInfo_Destroy(info);
	return sight != BROKER_SIGHT_NONE;
}

/* What the stream says of the position. */
static bool
look_at_stream(BrokerConsumer *consumer, char *error)
{
	BrokerConsumeConfig *config = &consumer->config;
	BrokerConsumeStatus *known = &consumer->status;
	const OutboxStreamExtent *extent = &consumer->stream.extent;
	BrokerSight sight = broker_consume_ask_stream(consumer, "", error);
	uint64_t expected = config->mark.sequence > config->position ? config->mark.sequence : config->position;
	bool		is_new = false;

	/* A new leader may not have applied all of its log yet. */
	if (sight == BROKER_SIGHT_SEEN && consumer->stream.facts.replicas > 1 && expected > (uint64_t) extent->last_sequence)
	{
		broker_consume_pause(consumer, BROKER_NEW_LEADER_US);
		sight = broker_consume_ask_stream(consumer, "", error);
	}
	if (sight == BROKER_SIGHT_ABSENT)
		broker_add_api_advice(consumer->settings, error);
	if (sight != BROKER_SIGHT_SEEN || (config->has_position && !judge_position(consumer, &is_new, error)))
		return false;
	pthread_mutex_lock(&consumer->lock);
	known->stream_created_ns = outbox_stream_time_ns(extent->created);
	known->stream_max_age_ms = consumer->stream.facts.max_age_ns / 1000000;
	/* An attempt at another server may have found the stream new, and has taken the position back. */
	known->stream_is_new |= is_new;
	if (is_new)
		config->position = config->mark.sequence = 0;
	known->tried_up_to = 0;
	/* The clients of NATS know a bucket by the same two signs. */
	known->is_bucket = strncmp(consumer->settings->config.stream, "KV_", strlen("KV_")) == 0 && consumer->stream.facts.max_per_subject > 0;
	known->has_schedules = consumer->stream.facts.allows_schedules;
	/* A mirror can have gaps of its own. A filter that matches the stream's subjects is not enough, because these can change. */
	known->contiguous = !extent->is_mirror && !known->is_bucket && (config->filter[0] == '\0' || strcmp(config->filter, ">") == 0);
	known->mark.stored_ns = outbox_stream_time_ns(extent->last_time);
	known->mark.sequence = known->mark.stored_ns > 0 ? extent->last_sequence : 0;
	consumer->last_delivery = 0;
	pthread_mutex_unlock(&consumer->lock);
	return true;
}

/* Only nats-server 2.9 refuses a filter that can match nothing. The stream may still hold messages of subjects that it had earlier. */
static bool
check_filter(BrokerConsumer *consumer, char *error)
{
	const char *filter = consumer->config.filter;
	const BrokerStream *stream = &consumer->stream;
	char request[8192];

	if (filter[0] == '\0' || stream->extent.takes_any_subject || outbox_subject_list_may_overlap(&stream->subjects, filter))
		return true;
	/* A page after the last one has only the number of the subjects. Their list could exceed max_payload. */
	snprintf(request, sizeof(request), "{\"subjects_filter\":\"%s\",\"offset\":1000000000}", filter);
	if (broker_consume_ask_stream(consumer, request, error) != BROKER_SIGHT_SEEN)
		return false;
	if (!stream->extent.has_matches)
		broker_text(error, "no subject of the stream matches the filter \"%s\"", filter);
	return stream->extent.has_matches;
}

/* Makes a consumer at the position. */
static bool
create_consumer(BrokerConsumer *consumer, const char *name, char *error)
{
	const BrokerConsumeConfig *config = &consumer->config;
	jsConsumerConfig wanted;

	jsConsumerConfig_Init(&wanted);
	wanted.Durable = name;
	wanted.Description = config->description;
	wanted.AckPolicy = js_AckExplicit;
	wanted.AckWait = (int64_t) config->ack_wait_ms * 1000000;
	wanted.MaxAckPending = 2 * config->window;
	if (config->filter[0] != '\0')
		wanted.FilterSubject = config->filter;
	wanted.DeliverPolicy = js_DeliverAll;
	/* A work queue allows no other beginning, and holds only what is not acknowledged. */
	if (config->position > 0 && !consumer->stream.facts.workqueue_retention)
	{
		wanted.DeliverPolicy = js_DeliverByStartSequence;
		wanted.OptStartSeq = config->position + 1;
	}
	return broker_consume_configure(consumer, &wanted, false, error);
}

/* Returns whether the consumer delivers what ours would; its ack wait and window can be changed in place. */
static bool
is_like_ours(const BrokerConsumer *consumer, const jsConsumerInfo *info)
{
	const jsConsumerConfig *found = info->Config;

	return !broker_consume_is_probe(info) && found->AckPolicy == js_AckExplicit && found->MaxDeliver <= 0 && found->BackOffLen == 0 &&
		found->OptStartTime == 0 && !found->HeadersOnly &&
		strcmp(found->FilterSubject == NULL ? "" : found->FilterSubject, consumer->config.filter) == 0;
}

/* Whether the consumer that is there is as it would be made, stands at the position, and nothing of it is under way. */
static bool
is_clean(const BrokerConsumer *consumer, const jsConsumerInfo *info)
{
	const BrokerConsumeConfig *config = &consumer->config;

	return is_like_ours(consumer, info) && info->NumAckPending == 0 && info->Config->AckWait == (int64_t) config->ack_wait_ms * 1000000 &&
		(!config->has_position || (info->Delivered.Stream == config->position && !consumer->status.stream_is_new));
}

/* ------------------------------------------------------- where to begin */

/* Where a consumer stands: its acknowledgements tell, unless there was none. */
static uint64_t
position_of(const jsConsumerInfo *info, bool clean)
{
	uint64_t	position = clean ? info->Delivered.Stream : info->AckFloor.Stream;
	uint64_t	start = info->Config->OptStartSeq;

	return start > position ? start - 1 : position;
}

/*
 * Gives the owner's position a value if it has none: the one of the consumer
 * that is there (NULL: none), else where the owner wants to begin.
 */
static bool
see_to_position(BrokerConsumer *consumer, const jsConsumerInfo *info, bool clean, char *error)
{
	BrokerConsumeConfig *config = &consumer->config;
	/* What a work queue holds outside its consumer's filter is unhandled, however far that consumer has come. */
	bool has_other_work = consumer->stream.facts.workqueue_retention && info != NULL && (consumer->evicts || !is_like_ours(consumer, info));

	if (has_other_work || (!config->has_position && config->rewinds))
		config->position = 0;
	else if (!config->has_position && info != NULL && !broker_consume_is_probe(info))
	{
		config->position = position_of(info, clean);
		pthread_mutex_lock(&consumer->lock);
		consumer->status.inherited_up_to = broker_consume_inherits(consumer, info) ? config->position : 0;
		pthread_mutex_unlock(&consumer->lock);
	}
	else if (!config->has_position && config->start_new && !consumer->stream.facts.workqueue_retention)
	{
		/* A probe would be refused while there is another one. */
		if ((info != NULL && !broker_consume_delete(consumer, config->durable, error)) || !broker_consume_find_start(consumer, error))
			return false;
	}
	config->has_position = true;
	pthread_mutex_lock(&consumer->lock);
	consumer->status.position = config->position;
	pthread_mutex_unlock(&consumer->lock);
	return true;
}

/* Returns whether the server has acknowledgements that the owner has lost, as after a failover or a restore of its database. */
static bool
is_ahead_of_owner(const BrokerConsumer *consumer, const jsConsumerInfo *info)
{
	const BrokerConsumeConfig *config = &consumer->config;

	return !consumer->status.stream_is_new && config->delivery > 0 && info->AckFloor.Consumer > config->delivery &&
		info->AckFloor.Stream > config->position;
}

/*
 * A stream with a message from before the creation of the owner's stream may be the backup of an earlier one,
 * in which the position means nothing. Only its durable consumer (NULL: none) knows what was handled of it.
 * A mirror has such messages anyway, because it keeps the times and sequences of its origin.
 */
static void
follow_earlier_stream(BrokerConsumer *consumer, const jsConsumerInfo *info)
{
	BrokerConsumeConfig *config = &consumer->config;
	const OutboxStreamExtent *extent = &consumer->stream.extent;
	uint64_t handled = info == NULL || broker_consume_is_probe(info) ? 0 : position_of(info, false);

	if (handled < config->position && consumer->stream.facts.messages > 0 && outbox_stream_time_ns(extent->first_time) < config->stream_created_ns &&
		outbox_stream_time_ns(extent->created) != config->stream_created_ns && !extent->is_mirror)
		config->position = handled;
}

/*
 * No consumer vouches for the position, so the stream may have been restored and have grown again.
 * The position goes back to before the first message that was stored after the owner's mark.
 */
static bool
follow_restored_stream(BrokerConsumer *consumer, char *error)
{
	BrokerConsumeConfig *config = &consumer->config;
	uint64_t	unchanged = 0;

	/* A work queue allows no probe, and holds only what is not acknowledged. */
	if (consumer->stream.facts.workqueue_retention)
		config->position = 0;
	if (config->position == 0 || config->mark.sequence == 0)
		return true;
	if (config->mark.stored_ns < 0 || config->mark.stored_ns == INT64_MAX)
	{
		broker_text(error, "the recorded position has an invalid time; unsubscribe and subscribe again without from_now, "
						   "or let outbox.rewind_subscription() repeat all effects");
		return false;
	}
	if (!broker_consume_find_time(consumer, config->mark.stored_ns + 1, config->mark.sequence, &unchanged, error))
		return false;
	if (unchanged >= config->mark.sequence)
		return true;
	if (config->position > unchanged)
		config->position = unchanged;
	if (consumer->accounted > unchanged)
		consumer->accounted = unchanged;
	pthread_mutex_lock(&consumer->lock);
	consumer->status.rewritten_from = unchanged + 1;
	pthread_mutex_unlock(&consumer->lock);
	return true;
}

/*
 * An interrupted replacement may have left its keeper, which would keep all messages for ever.
 * A user who is not permitted to delete it could not have created it either.
 */
static bool
delete_stray_keeper(BrokerConsumer *consumer, char *error)
{
	char		keeper[BROKER_TEXT_SIZE];
	jsErrCode	code = 0;
	natsStatus	status;

	if (!consumer->stream.facts.interest_retention)
		return true;
	snprintf(keeper, sizeof(keeper), "%.200s" KEEPER, consumer->config.durable);
	consumer->may_be_denied = true;
	status = js_DeleteConsumer(consumer->js, consumer->settings->config.stream, keeper, &consumer->bounds, &code);
	consumer->may_be_denied = false;
	return status == NATS_OK || code == 0 || code == JSConsumerNotFoundErr || broker_consume_complain(error, "delete consumer", keeper, status, code);
}

/* Creates the durable consumer at the position, in place of the one that exists. An interest stream is never left without a consumer. */
static bool
replace_consumer(BrokerConsumer *consumer, bool exists, char *error)
{
	const char *durable = consumer->config.durable;
	char		keeper[BROKER_TEXT_SIZE];
	bool		interest = consumer->stream.facts.interest_retention;

	snprintf(keeper, sizeof(keeper), "%.200s" KEEPER, durable);
	/* An interrupted attempt may have left its keeper. */
	if (exists && interest && !(broker_consume_delete(consumer, keeper, error) && create_consumer(consumer, keeper, error)))
		return false;
	if ((exists && !broker_consume_delete(consumer, durable, error)) || !create_consumer(consumer, durable, error))
		return false;
	if (!exists)
		return consumer->stream.extent.consumers == 0 || delete_stray_keeper(consumer, error);
	return !interest || broker_consume_delete(consumer, keeper, error);
}

/* Creates the durable consumer, which does not exist. */
static bool
begin_consumer(BrokerConsumer *consumer, char *error)
{
	return follow_restored_stream(consumer, error) && see_to_position(consumer, NULL, false, error) &&
		replace_consumer(consumer, false, error);
}

/*
 * Gives the owner's configuration to a durable consumer that has no unacknowledged messages. A cluster of nats-server
 * 2.9 counts an update as one more consumer, so at max_consumers it is replaced instead. That is not possible in an
 * interest stream, which has no room for the keeper either.
 */
static bool
adjust_or_replace(BrokerConsumer *consumer, char *error)
{
	consumer->is_at_limit = false;
	if (broker_consume_adjust(consumer, consumer->config.ack_wait_ms, error))
		return true;
	if (!consumer->is_at_limit || consumer->stream.facts.interest_retention)
		return false;
	pthread_mutex_lock(&consumer->lock);
	consumer->last_delivery = 0;
	pthread_mutex_unlock(&consumer->lock);
	return replace_consumer(consumer, true, error);
}

/* Deals with a durable consumer that is there. */
static bool
take_over(BrokerConsumer *consumer, const jsConsumerInfo *info, char *error)
{
	bool		retains = consumer->stream.facts.interest_retention || consumer->stream.facts.workqueue_retention;
	bool		ahead = retains && is_ahead_of_owner(consumer, info);
	bool		behind = (uint64_t) earlier((int64_t) info->Delivered.Stream, consumer->stream.extent.last_sequence) < consumer->config.position;
	bool evicts = consumer->evicts && !broker_consume_names_us(consumer, info);
	bool fits;
	bool		kept;

	follow_earlier_stream(consumer, info);
	/* A probe that was left behind vouches for nothing, however far it has read. */
	if (!retains && consumer->config.mark.sequence > 0 && (behind || broker_consume_is_probe(info)))
		return broker_consume_delete(consumer, consumer->config.durable, error) && begin_consumer(consumer, error);
	/* A consumer that has not delivered what the owner has handled was restored, and its stream may give these sequences to other messages. */
	if (consumer->config.delivery > 0 && is_like_ours(consumer, info) && position_of(info, true) < consumer->config.position)
		consumer->config.position = position_of(info, false);
	fits = retains ? is_like_ours(consumer, info) && !ahead && info->Delivered.Stream <= (uint64_t) consumer->stream.extent.last_sequence : is_clean(consumer, info);
	kept = fits && !evicts && !consumer->config.rewinds;
	consumer->recovering = kept && info->NumAckPending > 0;
	pthread_mutex_lock(&consumer->lock);
	consumer->status.tried_up_to = kept && !consumer->recovering ? 0 : info->Delivered.Stream;
	consumer->status.acknowledged_up_to = info->AckFloor.Stream;
	/* Should a request of an earlier connection still take something, it shows. */
	consumer->last_delivery = kept ? info->Delivered.Consumer : 0;
	pthread_mutex_unlock(&consumer->lock);
	if (ahead && !consumer->status.contiguous)
		broker_consume_doubt(consumer, consumer->config.position + 1, info->AckFloor.Stream);
	if (!see_to_position(consumer, info, fits && info->NumAckPending == 0, error))
		return false;
	if (!kept)
		return replace_consumer(consumer, true, error);
	if (consumer->stream.extent.consumers > 1 && !delete_stray_keeper(consumer, error))
		return false;
	return consumer->recovering || adjust_or_replace(consumer, error);
}

/* Leaves a consumer that begins behind the position. */
static bool
see_to_consumer(BrokerConsumer *consumer, char *error)
{
	const BrokerConsumeConfig *config = &consumer->config;
	jsConsumerInfo *info = NULL;
	uint64_t	last = consumer->stream.extent.last_sequence;
	BrokerSight sight = broker_consume_ask_durable(consumer, &info, error);
	bool		ready;

	consumer->recovering = false;
	if (sight == BROKER_SIGHT_ABSENT)
	{
		/* An interest stream has kept nothing for us since somebody deleted the consumer. */
		if (consumer->stream.facts.interest_retention && config->has_position && !consumer->status.stream_is_new &&
			!consumer->status.contiguous && last > consumer->accounted)
			broker_consume_doubt(consumer, consumer->accounted + 1, last);
		follow_earlier_stream(consumer, NULL);
		return begin_consumer(consumer, error);
	}
	if (sight != BROKER_SIGHT_SEEN)
		return false;
	ready = take_over(consumer, info, error);
	jsConsumerInfo_Destroy(info);
	return ready;
}

/* Whoever is new to a stream has not missed what was removed before. The holes of that time cannot be told from later ones. */
static bool
begin_account(BrokerConsumer *consumer, char *error)
{
	const BrokerStream *stream = &consumer->stream;
	int64_t		before;

	if (broker_consume_ask_stream(consumer, "", error) != BROKER_SIGHT_SEEN)
		return false;
	before = stream->extent.last_sequence - stream->facts.messages;
	if (stream->facts.messages > 0 && stream->extent.first_sequence != before + 1)
		before = stream->extent.last_sequence;
	if (consumer->config.rewinds && (uint64_t) before > consumer->config.rewound_from)
		before = (int64_t) consumer->config.rewound_from;
	consumer->accounted = (uint64_t) before > consumer->config.position ? (uint64_t) before : consumer->config.position;
	return true;
}

/* The owner expects every message that the stream has ever had. Gaps and broker_consume_look() show most that are gone. */
static void
begin_whole_account(BrokerConsumer *consumer)
{
	const BrokerStream *stream = &consumer->stream;
	bool has_removed = stream->facts.messages < stream->extent.last_sequence - stream->extent.base_sequence;

	consumer->accounted = stream->extent.base_sequence;
	if (has_removed && !consumer->status.contiguous && consumer->status.history == BROKER_HISTORY_UNACKNOWLEDGED)
		broker_consume_doubt(consumer, consumer->accounted + 1, stream->extent.last_sequence);
}

/* Whether the stream's ends show that it is not the one in which the owner has set its mark. */
static bool
lacks_mark(const BrokerConsumer *consumer)
{
	const OutboxStreamExtent *extent = &consumer->stream.extent;
	int64_t mark = (int64_t) consumer->config.mark.sequence;

	if (consumer->stream.facts.messages > 0 && extent->first_sequence <= mark &&
		outbox_stream_time_ns(extent->first_time) > consumer->config.mark.stored_ns)
		return true;
	return mark > 0 && (mark <= extent->base_sequence || mark > extent->last_sequence);
}

/*
 * Returns whether the owner has knowingly rewound a stream that lacks its beginning. Such a stream is usually at its
 * limit, and goes on removing messages that were handled before the rewind. Those are not missed. The caller must
 * have ruled out a replaced stream, in which the same sequences belong to other messages.
 */
static bool
rewinds_trimmed_stream(const BrokerConsumer *consumer)
{
	const BrokerConsumeConfig *config = &consumer->config;

	return config->rewinds && !config->expects_all && consumer->status.history == BROKER_HISTORY_TRIMMED &&
		config->rewound_from <= (uint64_t) consumer->stream.extent.last_sequence;
}

/* Prepares the durable consumer, and says where the owner's account of messages begins. */
static bool
prepare(BrokerConsumer *consumer, char *error)
{
	const BrokerConsumeConfig *config = &consumer->config;
	bool		had_position = config->has_position;
	bool has_waited = false;

	if (!look_at_stream(consumer, error) || !check_filter(consumer, error) || !broker_consume_claim(consumer, &has_waited, error))
		return false;
	if (has_waited && !look_at_stream(consumer, error))
		return false;
	consumer->accounted = config->reached > config->position ? config->reached : config->position;
	if (consumer->accounted > (uint64_t) consumer->stream.extent.last_sequence)
		consumer->accounted = consumer->stream.extent.last_sequence;
	if (!see_to_consumer(consumer, error))
		return false;
	/* nats-server 2.15 shows a stream during its restore, so more handled messages may have come back since the look. */
	if (consumer->accounted < config->position)
		consumer->accounted = config->position;
	broker_consume_note_history(consumer);
	if (config->expects_all)
		begin_whole_account(consumer);
	else if ((!had_position || config->rewinds || consumer->status.stream_is_new) && !begin_account(consumer, error))
		return false;
	pthread_mutex_lock(&consumer->lock);
	if (config->rewinds && lacks_mark(consumer))
		consumer->status.rewritten_from = 1;
	else if (rewinds_trimmed_stream(consumer))
		consumer->accounted = config->rewound_from;
	consumer->status.reached = consumer->accounted;
	consumer->exhausted = true;
	pthread_mutex_unlock(&consumer->lock);
	return true;
}

static bool
subscribe(BrokerConsumer *consumer, char *error)
{
	natsStatus	status = broker_name_inbox(consumer->settings->config.inbox_prefix, "", consumer->inbox);

	if (status == NATS_OK)
	{
		/* For take_complete(). */
		atomic_fetch_add(&consumer->holders, 1);
		status = natsConnection_Subscribe(&consumer->sub, consumer->nc, consumer->inbox, broker_consume_receive, consumer);
		if (status == NATS_OK)
			status = natsSubscription_SetOnCompleteCB(consumer->sub, take_complete, consumer);
		if (status != NATS_OK)
			atomic_fetch_sub(&consumer->holders, 1);
	}
	if (status == NATS_OK)
		status = natsSubscription_SetPendingLimits(consumer->sub, -1, -1);
	if (status != NATS_OK)
		broker_text(error, "could not subscribe to the reply subject: %s", broker_nats_error(status));
	return status == NATS_OK;
}

/* --------------------------------------------------------------- connecting */

static bool
connect_to(BrokerConsumer *consumer, const BrokerServer *server, char *error)
{
	natsConnection *nc = NULL;
	natsOptions *options = broker_options_create(consumer->settings, server, error);
	natsStatus	status;

	if (options == NULL)
		return false;
	status = natsOptions_SetErrorHandler(options, take_error, consumer);
	if (status == NATS_OK)
		status = natsOptions_SetClosedCB(options, take_closed, consumer);
	/* No PINGs, for broker_hang_up(). The looks at the stream notice a silent server. */
	if (status == NATS_OK)
		status = natsOptions_SetPingInterval(options, 0);
	if (status == NATS_OK)
		status = natsOptions_SetWriteDeadline(options, consumer->settings->config.connect_timeout_ms);
	if (status == NATS_OK)
	{
		/* For take_closed(), which runs once for a connection that was made. */
		atomic_fetch_add(&consumer->holders, 1);
		status = broker_connect(&nc, options, consumer->settings, server);
		if (status == NATS_OK)
			consumer->nc = nc;
		else
			atomic_fetch_sub(&consumer->holders, 1);
	}
	if (status != NATS_OK)
		broker_options_error(consumer->settings, status, error);
	natsOptions_Destroy(options);
	return status == NATS_OK;
}

/*
 * The connection first, which ends its reading thread: before 3.8 that one may
 * still use a subscription that is destroyed while a message comes in.
 */
void
broker_consume_close(BrokerConsumer *consumer)
{
	natsConnection *nc = consumer->nc;

	consumer->nc = NULL;
	jsCtx_Destroy(consumer->js);
	consumer->js = NULL;
	broker_hang_up(nc);
	natsSubscription_Destroy(consumer->sub);
	consumer->sub = NULL;
	if (consumer->probe_inbox != NULL)
		broker_inbox_close(consumer->probe_inbox);
	consumer->probe_inbox = NULL;
	consumer->cannot_get_messages = false;
}

/* Everything that comes before the first message. */
bool
broker_consume_open(BrokerConsumer *consumer, const BrokerServer *server, char *error)
{
	bool		ready;

	if (!connect_to(consumer, server, error))
		return false;
	jsOptions_Init(&consumer->bounds);
	consumer->bounds.Wait = consumer->settings->config.connect_timeout_ms;
	ready = broker_jetstream(&consumer->js, consumer->nc, consumer->settings) == NATS_OK && prepare(consumer, error) && subscribe(consumer, error);
	pthread_mutex_lock(&consumer->lock);
	/* What the server had to say of a permission tells more than the timeout that followed. */
	if (!ready && consumer->dead && consumer->status.text[0] != '\0')
		memcpy(error, consumer->status.text, BROKER_TEXT_SIZE);
	pthread_mutex_unlock(&consumer->lock);
	return ready;
}
