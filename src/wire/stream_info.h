/*
 * stream_info.h
 *	  Reads what JetStream's API says of a stream and of its account.
 */
#ifndef OUTBOX_STREAM_INFO_H
#define OUTBOX_STREAM_INFO_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "wire/buffer.h"

/* All zero means that nothing is known. A limit of 0 is no limit. */
typedef struct OutboxStreamFacts
{
	bool seen;
	bool clustered;
	bool in_memory;
	bool persists_late; /* it acknowledges a message before it has written it */
	bool interest_retention;
	bool workqueue_retention;
	bool discards_new;
	bool no_ack;
	bool awaits_consumer; /* the publisher sets it: the stream would drop what its lost consumers want */
	bool republishes;
	bool allows_atomic;
	bool allows_ttl;
	bool allows_schedules;
	int minor_version; /* of the nats-server that has answered: 9, 10, or 11 for all later ones too */
	int64_t replicas;
	int64_t duplicate_window_ns;
	int64_t max_age_ns;
	int64_t max_bytes;
	int64_t max_message_size;
	int64_t max_messages;
	int64_t max_per_subject;
	int64_t bytes;
	int64_t messages;
	int64_t subjects;
	int64_t account_bytes; /* in the stream's kind of storage, all replicas counted */
	int64_t account_max_bytes;
	int64_t api_level; /* of the server that answers for the account */
	char lacking[96]; /* fields of our configuration that the stream doesn't have, with commas between them */
} OutboxStreamFacts;

/* What a reader of the stream needs beside the facts. Times are RFC 3339 texts, or empty. */
typedef struct OutboxStreamExtent
{
	int64_t base_sequence; /* it was created to begin after this one, by "first_seq" */
	int64_t first_sequence;
	int64_t last_sequence;
	int64_t last_hole; /* the highest deleted sequence, if the request has asked for their list */
	int64_t last_kept; /* the highest sequence that is not in that list */
	int64_t consumers;
	char created[40];
	char first_time[40];
	char last_time[40];
	bool is_mirror;
	bool takes_any_subject; /* a mirror, a source or a transform can store subjects that the stream does not list */
	bool has_matches; /* for the "subjects_filter" of the request */
	bool forgets_unwanted; /* a restart can take back the sequences of the last messages that no consumer wanted */
	bool unsafe_to_overwrite; /* overwriting a deleted message may destroy others */
	bool leaderless; /* another replica than the leader has answered, however far behind it is */
} OutboxStreamExtent;

/* The answer to CONSUMER.CREATE. A limit of 0 is no limit. */
typedef struct OutboxConsumerFacts
{
	int64_t max_batch;
	char created[40];
} OutboxConsumerFacts;

/* Patterns of subjects, each with its NUL. Those that don't fit are left out. */
typedef struct OutboxSubjectList
{
	size_t length;
	char patterns[16384];
} OutboxSubjectList;

extern void outbox_subject_list_add(OutboxSubjectList *list, const char *pattern);
extern bool outbox_subject_list_covers(const OutboxSubjectList *list, const char *subject);
extern bool outbox_subject_list_may_overlap(const OutboxSubjectList *list, const char *filter);

/* These return false, and change nothing, if the text is not such an answer. */
extern bool outbox_stream_info_read(const char *text, size_t len, OutboxStreamFacts *facts, OutboxSubjectList *subjects);
extern bool outbox_stream_extent_read(const char *text, size_t len, OutboxStreamExtent *extent);
extern bool outbox_consumer_info_read(const char *text, size_t len, OutboxConsumerFacts *facts);

/* Whether the answer to CONSUMER.INFO shows a consumer with this filter and no other. "" stands for all subjects. */
extern bool outbox_consumer_has_filter(const char *text, size_t len, const char *filter);
extern bool outbox_account_info_read(const char *text, size_t len, OutboxStreamFacts *facts);

/* A replay changes only streams that have this description. */
#define OUTBOX_REPLAY_DESCRIPTION "Created by a replay of outbox"

/* Turns an answer to STREAM.INFO into a request for STREAM.UPDATE with other subjects. Returns false unless a replay has created the stream. */
extern bool outbox_stream_info_widen(const char *text, size_t len, const char *subjects, OutboxBuffer *request);

/* Nanoseconds since 1970 of a time as JetStream writes it; 0 if there is none. */
extern int64_t outbox_stream_time_ns(const char *text);

/* The sequence of the message in an answer to STREAM.MSG.GET; 0 if it has none. */
extern uint64_t outbox_stored_message_sequence(const char *text, size_t len);

/* Whether an answer to STREAM.MSG.GET has a message, and that message's headers don't contain the id. */
extern bool outbox_stored_message_lacks(const char *text, size_t len, const char *id);

/* Does outbox_sighting_types() for the message in such an answer. */
extern void outbox_stored_message_types(const char *text, size_t len, char *types, size_t types_size);

/* How far a consumer is behind, from the answer to CONSUMER.INFO. */
typedef struct OutboxConsumerBacklog
{
	bool is_durable;
	bool has_leader; /* only a cluster names one */
	int64_t undelivered;
	int64_t unacknowledged;
	int64_t redelivered;
	int64_t ack_floor;
	int64_t active_us; /* the Unix time of its last delivery or acknowledgement; 0: unknown */
} OutboxConsumerBacklog;

/* Also appends the consumer's filters, each with a space. Returns false if the answer is not readable. */
extern bool outbox_consumer_backlog_read(const char *text, size_t len, OutboxConsumerBacklog *backlog, OutboxBuffer *filters);

/* Appends the names of one answer to CONSUMER.NAMES, each with its NUL. Returns their number, or -1 if it is not readable. */
extern int64_t outbox_consumer_names_read(const char *text, size_t len, OutboxBuffer *names, int64_t *total);

#endif /* OUTBOX_STREAM_INFO_H */
