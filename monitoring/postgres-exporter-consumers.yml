
# Optional queries on the NATS consumers that the table public.watched_consumers names; see docs/monitoring.md.
# Append this file to postgres-exporter.yml. Each scrape then asks NATS once for each of their streams.

outbox_consumer_watched:
  query: |
    SELECT current_database() AS datname, stream, durable, 1 AS info
    FROM public.watched_consumers
    WHERE NOT pg_is_in_recovery()
  metrics:
    - datname: {usage: "LABEL", description: "database"}
    - stream: {usage: "LABEL", description: "JetStream stream"}
    - durable: {usage: "LABEL", description: "durable consumer"}
    - info: {usage: "GAUGE", description: "always 1"}

# A standby refuses stream_consumers(), so the condition must come before that call.
# Keep the time limit well below Prometheus's scrape_timeout, or a slow NATS costs all metrics of the scrape.
# An exporter that prepares its queries, as CloudNativePG's does, cannot run two statements. There, remove the query's
# first line. Limit the exporter's login role instead, here monitor, unless that role also does other work:
#   ALTER ROLE monitor SET statement_timeout = '2s';
outbox_consumer:
  query: |
    SET LOCAL statement_timeout = '2s';
    SELECT current_database() AS datname, w.stream, c.durable,
           c.backlog + c.unacknowledged AS waiting_messages, c.ack_floor
    FROM (SELECT stream, array_agg(durable) AS durables FROM public.watched_consumers
          WHERE NOT pg_is_in_recovery() GROUP BY stream) w,
         outbox.stream_consumers(w.stream) c
    WHERE c.durable = ANY (w.durables) AND c.error IS NULL
  metrics:
    - datname: {usage: "LABEL", description: "database"}
    - stream: {usage: "LABEL", description: "JetStream stream"}
    - durable: {usage: "LABEL", description: "durable consumer"}
    - waiting_messages: {usage: "GAUGE", description: "messages that the consumer has not acknowledged, delivered or not"}
    - ack_floor: {usage: "GAUGE", description: "sequence of the stream up to which all messages are acknowledged"}
