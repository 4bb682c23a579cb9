/*
 * route.h
 *	  Chooses the stream and the subject template of an event.
 */
#ifndef OUTBOX_ROUTE_H
#define OUTBOX_ROUTE_H

/* A database publishes to at most so many streams beside outbox.stream. outbox.route() checks the same number. */
#define OUTBOX_MAX_ROUTED_STREAMS 64

/* One partition of the route of an aggregate type. */
typedef struct OutboxRoute
{
	const char *aggregate_type;
	int			partitions;
	const char *stream;			/* with the partition's number, if there are several */
	const char *subject_template;	/* without the placeholder {partition} */
	const char *stream_config;	/* of that stream, if it must be created */
} OutboxRoute;

/* In UTF-8, and sorted by the bytes of the aggregate type, and then by partition. */
typedef struct OutboxRouteList
{
	OutboxRoute *routes;
	int			count;
} OutboxRouteList;

/* The partition that an aggregate belongs to; NULL if its type has no route. */
extern const OutboxRoute *outbox_route_choose(const OutboxRouteList *list, const char *aggregate_type, const char *aggregate_id);

/* The partition of an aggregate id in UTF-8. Users rely on this number, so it must never change: see docs/streams.md. */
extern int	outbox_route_partition(const char *aggregate_id, int partitions);

#endif /* OUTBOX_ROUTE_H */
