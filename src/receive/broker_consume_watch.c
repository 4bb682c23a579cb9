/*
 * broker_consume_watch.c
 *	  Notices that the stream has removed messages before they were delivered.
 *
 * Without a filter, every gap in the sequences is a loss. The owner sees gaps by
 * itself, and needs to learn only that no message up to some sequence will come.
 *
 * With a filter, gaps are normal, and the server does not tell which subjects it
 * has removed. But while it has a request of ours, it delivers at once. So there
 * is doubt only about a time without a request: if the beginning of the stream
 * has passed the last message received, if there is a hole after that message, or
 * if the backlog has shrunk by itself.
 */
#include "receive/broker_consume_internal.h"

/* The server can only list all holes of a stream, so a longer list is not asked for. */
#define MAX_HOLES 10000

/* After so many failed looks in a row, the connection no longer counts as working. Tests are less patient. */
#ifndef MAX_FAILED_LOOKS
#define MAX_FAILED_LOOKS 3
#endif

void
broker_consume_doubt(BrokerConsumer *consumer, uint64_t first, uint64_t last)
{
	pthread_mutex_lock(&consumer->lock);
	consumer->status.doubts++;
	consumer->status.doubt_first = first;
	consumer->status.doubt_last = last;
	pthread_mutex_unlock(&consumer->lock);
	if (last > consumer->accounted)
		consumer->accounted = last;
	broker_wake(consumer->post->wake_fd);
}

/* A stream takes its consumers with it when it is deleted. */
static bool
durable_has_survived(BrokerConsumer *consumer)
{
	const BrokerConsumeConfig *config = &consumer->config;
	jsConsumerInfo *info = NULL;
	bool survived;

	if (js_GetConsumerInfo(&info, consumer->js, consumer->settings->config.stream, config->durable, &consumer->bounds, NULL) != NATS_OK)
		return false;
	survived = info->Delivered.Stream >= config->position;
	jsConsumerInfo_Destroy(info);
	return survived;
}

/*
 * Returns whether the owner's position belongs to an earlier stream of this name. After an
 * update and a restart, nats-server 2.9 reports another time of creation for the same stream.
 * So that time counts only if neither an old message nor the durable consumer is still there.
 */
bool
broker_consume_stream_is_new(BrokerConsumer *consumer, const jsStreamInfo *stream)
{
	const BrokerConsumeConfig *config = &consumer->config;
	const jsStreamState *state = &stream->State;

	if (!config->has_position)
		return false;
	if (config->position > state->LastSeq)
		return true;
	if (config->stream_created_ns == 0 || config->stream_created_ns == stream->Created)
		return false;
	if (state->Msgs > 0 && state->FirstSeq <= config->mark.sequence)
		return state->FirstTime > config->mark.stored_ns;
	return !durable_has_survived(consumer);
}

/* In other streams than those with limits retention, the beginning also moves by acknowledgements. */
static bool
removes_by_limits(const jsStreamInfo *stream)
{
	const jsStreamConfig *config = stream->Config;
	const jsStreamState *state = &stream->State;

	if (config->Retention == js_LimitsPolicy)
		return true;
	if (config->Discard != js_DiscardOld || state->Msgs == 0)
		return false;
	return (config->MaxMsgs > 0 && state->Msgs >= (uint64_t) config->MaxMsgs) ||
		(config->MaxBytes > 0 && state->Bytes + 2 * (state->Bytes / state->Msgs) > (uint64_t) config->MaxBytes);
}

/*
 * Returns whether messages that waited for us have gone. The count of nats-server 2.9
 * is off while acknowledged messages are removed, so it is compared only while we acknowledge none.
 */
static bool
backlog_has_shrunk(BrokerConsumer *consumer, const jsStreamState *stream, const jsConsumerInfo *info, bool exhausted)
{
	uint64_t removed = stream->LastSeq - stream->Msgs;
	int held;
	bool still;
	bool shrunk;

	pthread_mutex_lock(&consumer->lock);
	held = consumer->unfinished_count;
	pthread_mutex_unlock(&consumer->lock);
	still = exhausted && held == consumer->held_at_look && info->Delivered.Consumer == consumer->delivery_at_look;
	shrunk = still && info->NumPending < consumer->backlog && removed > consumer->removed_at_look;
	consumer->backlog = still ? info->NumPending : 0;
	consumer->held_at_look = held;
	consumer->delivery_at_look = info->Delivered.Consumer;
	consumer->removed_at_look = removed;
	return shrunk;
}

/* In other streams than those with limits retention acknowledgements make holes, and a mirror has holes for what it leaves out. */
static void
look_for_holes(BrokerConsumer *consumer, const jsStreamInfo *stream)
{
	const jsStreamState *state = &stream->State;
	uint64_t removed = state->LastSeq - state->Msgs;
	uint64_t holes = state->Msgs == 0 ? 0 : removed + 1 - state->FirstSeq;
	jsOptions options = consumer->bounds;
	jsStreamInfo *details = NULL;
	uint64_t last = 0;

	if (stream->Config->Retention != js_LimitsPolicy || stream->Config->Mirror != NULL || holes == 0 || holes > MAX_HOLES ||
		state->LastSeq <= consumer->accounted || removed == consumer->removed_at_holes)
		return;
	options.Stream.Info.DeletedDetails = true;
	if (js_GetStreamInfo(&details, consumer->js, consumer->settings->config.stream, &options, NULL) != NATS_OK)
		return;
	for (int i = 0; i < details->State.DeletedLen; i++)
	{
		if (details->State.Deleted[i] > last)
			last = details->State.Deleted[i];
	}
	jsStreamInfo_Destroy(details);
	consumer->removed_at_holes = removed;
	if (last > consumer->accounted)
		broker_consume_doubt(consumer, consumer->accounted + 1, last);
}

/* Whether the stream's own counts allow that all messages after one sequence, up to another, are gone. */
static bool
may_be_gone(const jsStreamState *stream, uint64_t after, uint64_t last)
{
	uint64_t first = after < stream->FirstSeq ? stream->FirstSeq : after + 1;

	return stream->Msgs == 0 || last < first || last + 1 - first <= stream->LastSeq + 1 - stream->FirstSeq - stream->Msgs;
}

/* The stream's state is from just before. */
static void
look_at_consumer(BrokerConsumer *consumer, const jsStreamState *stream, bool exhausted)
{
	uint64_t last = stream->LastSeq;
	jsConsumerInfo *info = NULL;
	jsErrCode code = 0;
	natsStatus status = js_GetConsumerInfo(&info, consumer->js, consumer->settings->config.stream, consumer->config.durable, &consumer->bounds, &code);
	bool contiguous = consumer->status.contiguous;
	uint64_t drained = 0;

	if (status == NATS_NOT_FOUND || code == JSConsumerNotFoundErr)
		broker_consume_end(consumer, "the durable consumer was deleted");
	if (status != NATS_OK)
		return;
	if (!contiguous && backlog_has_shrunk(consumer, stream, info, exhausted) && last > consumer->accounted)
		broker_consume_doubt(consumer, consumer->accounted + 1, last);
	pthread_mutex_lock(&consumer->lock);
	/*
	 * The server's count can lag behind the stream, so a loss is declared only of what the previous look saw.
	 * In a cluster it comes from a replica that can lag for longer, so the stream's leader must agree.
	 */
	if (!exhausted && info->NumPending == 0 && info->Delivered.Consumer == consumer->last_delivery && consumer->last_at_look > 0 &&
		(!contiguous || may_be_gone(stream, consumer->accounted, consumer->last_at_look)))
		drained = consumer->status.drained_up_to = contiguous ? consumer->last_at_look : last;
	pthread_mutex_unlock(&consumer->lock);
	jsConsumerInfo_Destroy(info);
	if (drained > consumer->accounted)
		consumer->accounted = drained;
	if (drained > 0)
		broker_wake(consumer->post->wake_fd);
}

/* A later look can make up for this one, unless the next request would pass over what it should have seen. */
static void
note_failed_look(BrokerConsumer *consumer, bool exposed, natsStatus status, jsErrCode code)
{
	char error[BROKER_TEXT_SIZE];

	if (++consumer->failed_looks < MAX_FAILED_LOOKS && !exposed)
		return;
	(void) broker_consume_complain(error, "look up stream", consumer->settings->config.stream, status, code);
	broker_consume_end(consumer, error);
}

/* The thread calls this before each request for messages, and at intervals with thorough. */
void
broker_consume_look(BrokerConsumer *consumer, bool thorough)
{
	jsStreamInfo *stream = NULL;
	jsErrCode code = 0;
	natsStatus status;
	bool exhausted;
	bool exposed;

	pthread_mutex_lock(&consumer->lock);
	exhausted = consumer->exhausted;
	if (consumer->last_sequence > consumer->accounted)
		consumer->accounted = consumer->last_sequence;
	pthread_mutex_unlock(&consumer->lock);
	exposed = exhausted && !consumer->status.contiguous;
	if (!thorough && !exposed)
		return;
	status = js_GetStreamInfo(&stream, consumer->js, consumer->settings->config.stream, &consumer->bounds, &code);
	if (status == NATS_NOT_FOUND)
		broker_consume_end(consumer, "the stream was deleted");
	if (status != NATS_OK)
	{
		note_failed_look(consumer, exposed, status, code);
		return;
	}
	consumer->failed_looks = 0;
	if (exposed && stream->State.FirstSeq > consumer->accounted + 1 && removes_by_limits(stream))
		broker_consume_doubt(consumer, consumer->accounted + 1, stream->State.FirstSeq - 1);
	if (exposed)
		look_for_holes(consumer, stream);
	if (thorough && (stream->State.LastSeq != consumer->status.drained_up_to || stream->State.Consumers == 0))
		look_at_consumer(consumer, &stream->State, exhausted);
	if (thorough)
		consumer->last_at_look = stream->State.LastSeq;
	jsStreamInfo_Destroy(stream);
}
