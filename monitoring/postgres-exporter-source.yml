# Queries for a database that has the kit, in place of postgres-exporter.yml; see docs/managed.md.
# The exporter's user needs outbox.grant_monitor(). The alerts of prometheus-rules.yml on health work with these.

outbox_health:
  query: |
    SELECT current_database() AS datname,
           max(CASE verdict WHEN 'ok' THEN 0 WHEN 'warning' THEN 1 ELSE 2 END) AS status
    FROM outbox.health()
  metrics:
    - datname: {usage: "LABEL", description: "database"}
    - status: {usage: "GAUGE", description: "verdict of outbox.health(): 0 ok, 1 warning, 2 critical"}

outbox_health_reason:
  query: |
    SELECT current_database() AS datname, verdict, reason, count(*) AS active
    FROM outbox.health()
    WHERE reason IS NOT NULL
    GROUP BY verdict, reason
  metrics:
    - datname: {usage: "LABEL", description: "database"}
    - verdict: {usage: "LABEL", description: "warning or critical"}
    - reason: {usage: "LABEL", description: "see docs/monitoring.md"}
    - active: {usage: "GAUGE", description: "rows of outbox.health() that give this reason"}

# The condition keeps a scrape from waiting for a locked table.
outbox_source:
  query: |
    SELECT current_database() AS datname, w.events AS unpublished_events, w.unread AS unread_events,
           coalesce(extract(epoch FROM clock_timestamp() - w.oldest), 0)::float8 AS oldest_unread_age_seconds
    FROM outbox.source_waiting(100000) w
    WHERE NOT EXISTS (SELECT FROM outbox.health() h WHERE h.reason IN ('tables_locked', 'standby'))
  metrics:
    - datname: {usage: "LABEL", description: "database"}
    - unpublished_events: {usage: "GAUGE", description: "events that are neither published nor discarded, up to 100,000"}
    - unread_events: {usage: "GAUGE", description: "those of them that no sidecar has read"}
    - oldest_unread_age_seconds: {usage: "GAUGE", description: "age of the oldest unread event, 0 if there is none"}
