/*
 * broker_consume_watch.c
 *	  Notices that the stream has removed messages before they were delivered,
 *	  or that another reader has taken them.
 *
 * Without a filter, every gap in the sequences is a loss. The owner sees gaps by
 * itself, and needs to learn only that no message up to some sequence will come.
 *
 * With a filter, gaps are normal, and the server does not tell which subjects it
 * has removed. But while it has a request of ours, it delivers at once. So there
 * is doubt only about a time without a request: if the beginning of the stream
 * has passed the last message received, if there is a hole after that message, or
 * if the backlog has shrunk by itself.
 *
 * A key-value bucket has gaps for the values that were replaced. Only its beginning
 * is watched, and only if a value can have gone without a successor.
 */
#include "receive/broker_consume_internal.h"

#include <string.h>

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

/* In other streams than those with limits retention, the beginning also moves by acknowledgements. */
static bool
removes_by_limits(const OutboxStreamFacts *facts, bool is_bucket)
{
	if (is_bucket && facts->max_age_ns == 0 && facts->messages > 0 && (facts->discards_new || (facts->max_bytes == 0 && facts->max_messages == 0)))
		return false;
	if (!facts->interest_retention && !facts->workqueue_retention)
		return true;
	if (facts->discards_new || facts->messages == 0)
		return false;
	return (facts->max_messages > 0 && facts->messages >= facts->max_messages) ||
		(facts->max_bytes > 0 && facts->bytes + 2 * (facts->bytes / facts->messages) > facts->max_bytes);
}

/* Tells the owner what the stream could deliver again, by the stream's last answer. */
void
broker_consume_note_history(BrokerConsumer *consumer)
{
	const BrokerStream *stream = &consumer->stream;
	BrokerStreamHistory history = BROKER_HISTORY_WHOLE;
	bool is_news;

	if (stream->facts.interest_retention || stream->facts.workqueue_retention)
		history = BROKER_HISTORY_UNACKNOWLEDGED;
	else if (stream->extent.first_sequence > stream->extent.base_sequence + 1 && removes_by_limits(&stream->facts, consumer->status.is_bucket))
		history = BROKER_HISTORY_TRIMMED;
	is_news = history != consumer->status.history;
	pthread_mutex_lock(&consumer->lock);
	consumer->status.history = history;
	consumer->status.stream_end = (uint64_t) stream->extent.last_sequence;
	pthread_mutex_unlock(&consumer->lock);
	if (is_news)
		broker_wake(consumer->post->wake_fd);
}

/*
 * Returns whether messages that waited for us have gone. The count of nats-server 2.9
 * is off while acknowledged messages are removed, so it is compared only while we acknowledge none.
 * Each replica counts in its own copy, so the counts of two servers are not compared either.
 */
static bool
backlog_has_shrunk(BrokerConsumer *consumer, const jsConsumerInfo *info, bool exhausted)
{
	uint64_t removed = consumer->stream.extent.last_sequence - consumer->stream.facts.messages;
	const char *counter = info->Cluster != NULL && info->Cluster->Leader != NULL ? info->Cluster->Leader : "";
	int held;
	bool still;
	bool shrunk;

	pthread_mutex_lock(&consumer->lock);
	held = consumer->unfinished_count;
	pthread_mutex_unlock(&consumer->lock);
	still = exhausted && held == consumer->held_at_look && info->Delivered.Consumer == consumer->delivery_at_look;
	shrunk = still && info->NumPending < consumer->backlog && removed > consumer->removed_at_look &&
		strcmp(counter, consumer->counter_at_look) == 0;
	broker_text(consumer->counter_at_look, "%s", counter);
	consumer->backlog = still ? info->NumPending : 0;
	consumer->held_at_look = held;
	consumer->delivery_at_look = info->Delivered.Consumer;
	consumer->removed_at_look = removed;
	return shrunk;
}

/* In other streams than those with limits retention acknowledgements make holes, and a mirror has holes for what it leaves out. */
static void
look_for_holes(BrokerConsumer *consumer)
{
	const OutboxStreamFacts *facts = &consumer->stream.facts;
	const OutboxStreamExtent *extent = &consumer->stream.extent;
	uint64_t removed = extent->last_sequence - facts->messages;
	uint64_t holes = facts->messages == 0 ? 0 : removed + 1 - extent->first_sequence;
	char error[BROKER_TEXT_SIZE];

	if (facts->interest_retention || facts->workqueue_retention || extent->is_mirror || holes == 0 || holes > MAX_HOLES ||
		!consumer->stream.holes_fit || (uint64_t) extent->last_sequence <= consumer->accounted || removed == consumer->removed_at_holes)
		return;
	/* The next request would pass over the holes, so the connection ends if they are not known. */
	if (broker_consume_ask_stream(consumer, "{\"deleted_details\":true}", error) != BROKER_SIGHT_SEEN)
		broker_consume_end(consumer, error);
	else if ((uint64_t) extent->last_hole > consumer->accounted)
		broker_consume_doubt(consumer, consumer->accounted + 1, extent->last_hole);
	consumer->removed_at_holes = removed;
}

/*
 * Returns whether the consumer has come to this sequence, or the stream has removed the rest up to it. In a cluster, that
 * nothing is pending proves neither: the count is from the copy of the consumer's leader, which may lag. A user who
 * cannot ask the stream's leader learns of a deleted end from the next message.
 */
static bool
has_passed(BrokerConsumer *consumer, const jsConsumerInfo *info, uint64_t sequence)
{
	char error[BROKER_TEXT_SIZE];

	if (consumer->stream.facts.replicas <= 1 || info->Delivered.Stream >= sequence || consumer->status.drained_up_to >= sequence ||
		(uint64_t) consumer->stream.extent.first_sequence > sequence)
		return true;
	return broker_consume_leader_has_none(consumer, consumer->config.filter, info->Delivered.Stream, sequence, error) &&
		!consumer->cannot_get_messages;
}

/* Returns how many messages wait for the consumer. Without a filter, the stream's leader knows of those that a replica lacks. */
static uint64_t
count_pending(const BrokerConsumer *consumer, const jsConsumerInfo *info)
{
	const BrokerStream *stream = &consumer->stream;
	int64_t come_to = (int64_t) (info->Delivered.Stream > consumer->status.position ? info->Delivered.Stream : consumer->status.position);
	int64_t passed = come_to < stream->extent.first_sequence ? 0 : come_to + 1 - stream->extent.first_sequence;
	int64_t at_least = stream->facts.messages - passed;

	if (stream->facts.replicas > 1 && consumer->status.contiguous && at_least > (int64_t) info->NumPending)
		return (uint64_t) at_least;
	return info->NumPending;
}

/*
 * Notes what the owner needs to tell its lag. nats-server 2.9 does not say what time it is, but every version says when
 * it has last delivered. If there was a delivery since the previous look, that is within a second of its time.
 * The caller holds the lock.
 */
static void
note_backlog(BrokerConsumer *consumer, const jsConsumerInfo *info)
{
	if (info->Delivered.Consumer != consumer->status.pending_after)
		consumer->clock_offset_us = info->Delivered.Last / 1000 - broker_now_us();
	consumer->status.counted = true;
	consumer->status.pending = count_pending(consumer, info);
	consumer->status.pending_after = info->Delivered.Consumer;
}

/*
 * Returns whether the server counts a delivery as acknowledged that never came here. The next message would show that
 * gap, but there may be none. The server also raises its floor over deliveries that a purge or a limit has removed, and
 * those may still be on their way. So the floor of the previous look counts, which is at least a second old.
 */
static bool
lacks_delivery(BrokerConsumer *consumer, const jsConsumerInfo *info)
{
	bool lacks;

	pthread_mutex_lock(&consumer->lock);
	lacks = consumer->ack_floor_at_look > consumer->last_delivery && info->AckFloor.Consumer > consumer->last_delivery;
	pthread_mutex_unlock(&consumer->lock);
	consumer->ack_floor_at_look = info->AckFloor.Consumer;
	return lacks;
}

/* The stream's state is from just before. */
static void
look_at_consumer(BrokerConsumer *consumer, bool exhausted)
{
	uint64_t last = consumer->stream.extent.last_sequence;
	jsConsumerInfo *info = NULL;
	char error[BROKER_TEXT_SIZE];
	BrokerSight sight = broker_consume_ask_durable(consumer, &info, error);
	bool contiguous = consumer->status.contiguous;
	bool is_exact = contiguous || consumer->config.needs_end;
	uint64_t drained = 0;
	bool is_idle;

	if (sight == BROKER_SIGHT_ABSENT)
		broker_consume_end(consumer, "the durable consumer was deleted");
	if (sight != BROKER_SIGHT_SEEN)
		return;
	if (broker_consume_names_another(consumer, info))
	{
		broker_consume_end(consumer, "another database has taken over the durable consumer");
		jsConsumerInfo_Destroy(info);
		return;
	}
	if (lacks_delivery(consumer, info))
	{
		broker_consume_end(consumer, "a message went to another reader or got lost on its way");
		jsConsumerInfo_Destroy(info);
		return;
	}
	if (!contiguous && !consumer->status.is_bucket && backlog_has_shrunk(consumer, info, exhausted) && last > consumer->accounted)
		broker_consume_doubt(consumer, consumer->accounted + 1, last);
	pthread_mutex_lock(&consumer->lock);
	consumer->status.ack_confirmed |= info->AckFloor.Consumer > 0 && info->AckFloor.Stream > consumer->status.position;
	note_backlog(consumer, info);
	is_idle = !exhausted && info->NumPending == 0 && info->Delivered.Consumer == consumer->last_delivery;
	pthread_mutex_unlock(&consumer->lock);
	/* The server's count can lag behind the stream, so a loss is declared only of what the previous look saw. */
	if (is_idle && consumer->last_at_look > 0 &&
		(!contiguous || broker_consume_may_be_gone(consumer, consumer->accounted, consumer->last_at_look)) &&
		has_passed(consumer, info, is_exact ? consumer->last_at_look : consumer->config.awaited))
	{
		pthread_mutex_lock(&consumer->lock);
		drained = consumer->status.drained_up_to = is_exact ? consumer->last_at_look : last;
		pthread_mutex_unlock(&consumer->lock);
	}
	jsConsumerInfo_Destroy(info);
	if (drained > consumer->accounted)
		consumer->accounted = drained;
	broker_wake(consumer->post->wake_fd);
}

/* The thread calls this before each request for messages, and at intervals with thorough. */
void
broker_consume_look(BrokerConsumer *consumer, bool thorough)
{
	const OutboxStreamExtent *extent = &consumer->stream.extent;
	char error[BROKER_TEXT_SIZE];
	BrokerSight sight;
	bool exhausted;
	bool exposed;
	bool awaits_ack;

	pthread_mutex_lock(&consumer->lock);
	exhausted = consumer->exhausted;
	awaits_ack = consumer->last_sequence > consumer->status.position && !consumer->status.ack_confirmed;
	if (consumer->last_sequence > consumer->accounted)
		consumer->accounted = consumer->last_sequence;
	pthread_mutex_unlock(&consumer->lock);
	exposed = exhausted && !consumer->status.contiguous;
	if (!thorough && !exposed)
		return;
	sight = broker_consume_ask_stream(consumer, "", error);
	if (sight != BROKER_SIGHT_SEEN)
	{
		/* A later look can make up for this one, unless the next request would pass over what it should have seen. */
		if (sight == BROKER_SIGHT_ABSENT || exposed || ++consumer->failed_looks >= MAX_FAILED_LOOKS)
			broker_consume_end(consumer, error);
		return;
	}
	consumer->failed_looks = 0;
	broker_consume_note_history(consumer);
	if (exposed && (uint64_t) extent->first_sequence > consumer->accounted + 1 && removes_by_limits(&consumer->stream.facts, consumer->status.is_bucket))
		broker_consume_doubt(consumer, consumer->accounted + 1, extent->first_sequence - 1);
	if (exposed && !consumer->status.is_bucket)
		look_for_holes(consumer);
	if (thorough && ((uint64_t) extent->last_sequence != consumer->status.drained_up_to || extent->consumers == 0 || awaits_ack || !consumer->status.counted))
		look_at_consumer(consumer, exhausted);
	if (thorough)
		consumer->last_at_look = extent->last_sequence;
}
