# Alerts for outbox, over the metrics of postgres-exporter.yml or sql-exporter.yml.
groups:
  - name: outbox
    rules:
      - alert: OutboxStuck
        expr: outbox_health_status == 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "outbox.health() of database {{ $labels.datname }} at {{ or $labels.server $labels.host $labels.instance }} is critical"
          description: >-
            Events are stuck or lost, or would be if this standby or spare sidecar took over.
            SELECT * FROM outbox.health() there says why, and what to do.
      - alert: OutboxStreamFailing
        expr: outbox_stream_status_failing == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "stream {{ $labels.stream }} takes no events of database {{ $labels.datname }}"
          description: "SELECT * FROM outbox.stream_status there shows its last error."
      - alert: OutboxStreamLostEvents
        expr: outbox_stream_loss_active == 1
        labels: {severity: critical}
        annotations:
          summary: "stream {{ $labels.stream }} may have lost events of database {{ $labels.datname }}"
          description: "SELECT remedy FROM outbox.stream_losses there gives the call that verifies and repairs it."
      - alert: OutboxWarning
        # A healthy standby and a spare sidecar have the verdict warning.
        # So has a sidecar whose subscriptions another sidecar runs.
        expr: >-
          outbox_health_status == 1
          and ignoring (verdict, reason) (
            outbox_health_reason_active{reason!~"standby|sidecar_spare"}
            unless (outbox_health_reason_active{reason="subscription_standby"}
              and on (datname) min by (datname) (max by (datname, stream, durable) (outbox_subscription_active)) == 1))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "outbox.health() of database {{ $labels.datname }} at {{ or $labels.server $labels.host $labels.instance }} warns"
          description: "SELECT * FROM outbox.health() there says why, and what to do."
      - alert: OutboxEventsLate
        expr: max by (datname) (outbox_health_reason_active{reason="backlog_late"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "an event of database {{ $labels.datname }} has waited longer than outbox.lag_warning"
          description: "SELECT * FROM outbox.health() there says why, and what to do."
      - alert: OutboxSubscriptionLate
        expr: outbox_subscription_lag_seconds > 300 and on (datname) outbox_health_reason_active{reason="subscription_late"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "subscription {{ $labels.stream }}/{{ $labels.durable }} of database {{ $labels.datname }} is {{ $value | humanizeDuration }} behind"
          description: "SELECT * FROM outbox.health() there says why, and what to do."
      - alert: OutboxSubscriptionStopped
        expr: outbox_subscription_state_info{state!~"active|paused"} and on (instance, datname) outbox_health_reason_active{reason="subscription_stopped"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "subscription {{ $labels.stream }}/{{ $labels.durable }} of database {{ $labels.datname }} is {{ $labels.state }}, so its lag may be unknown"
          description: "SELECT * FROM outbox.subscriptions there shows its last error."
      - alert: OutboxSourceUnreachable
        expr: outbox_health_reason_active{reason="source_unreachable"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "database {{ $labels.datname }} cannot read its source"
          description: "SELECT * FROM outbox.bridge_status there shows the last error."
      - alert: OutboxSourceRewound
        expr: outbox_health_reason_active{reason="source_rewound"}
        labels: {severity: warning}
        annotations:
          summary: "the source of database {{ $labels.datname }} may no longer have events that were published"
          description: "SELECT * FROM outbox.health() there says why, and what to do."
      - alert: OutboxSourceLate
        expr: outbox_health_reason_active{reason="source_late"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "database {{ $labels.datname }} is behind in reading or trimming its source"
          description: "SELECT * FROM outbox.health() there says why, and what to do."
      - alert: OutboxDeadLetters
        expr: increase(outbox_stream_dead_letters_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "events of database {{ $labels.datname }} for stream {{ $labels.stream }} became dead letters"
          description: >-
            outbox-top --view dead lists them there, and its key R sends one again.
            In SQL, outbox.dead_letters lists them, and SELECT outbox.redrive() sends them all again.
      - alert: OutboxNoMetrics
        # Either nothing reports, or no primary or active sidecar does for a database that had one within the last day.
        expr: >-
          absent(outbox_health_status)
          or on () (
            count by (datname) (count_over_time(
              (outbox_health_status unless ignoring (verdict, reason) outbox_health_reason_active{reason=~"standby|sidecar_spare"})[1d:1m]))
            unless on (datname)
              (outbox_health_status unless ignoring (verdict, reason) outbox_health_reason_active{reason=~"standby|sidecar_spare"}))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "no metrics of outbox{{ with $labels.datname }} from the primary of database {{ . }}{{ end }}: the exporter or the server is down, or the extension is gone"
      - alert: OutboxStaleMetrics
        # sql-exporter keeps serving the last result of a query that fails or hangs.
        expr: >-
          count without (query, datname) (
            sql_exporter_last_scrape_failed{query="outbox_health_status"} == 1
            or changes(outbox_queried_at_seconds[5m]) == 0)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the metrics of database {{ $labels.database }} at {{ $labels.host }} are out of date"
          description: "If sql-exporter's log has no error, one of the servers that it queries hangs."
      # These two need the queries of postgres-exporter-consumers.yml.
      - alert: OutboxConsumerStalled
        expr: outbox_consumer_waiting_messages > 0 and changes(outbox_consumer_ack_floor[2m]) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "consumer {{ $labels.durable }} of stream {{ $labels.stream }} has messages and makes no progress"
          description: "Check its program. outbox.stream_consumers() in database {{ $labels.datname }} shows its last activity."
      - alert: OutboxConsumerMissing
        expr: outbox_consumer_watched_info unless outbox_consumer_waiting_messages
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "NATS gives no figures for consumer {{ $labels.durable }} of stream {{ $labels.stream }}"
          description: "It does not exist, or outbox.stream_consumers() in database {{ $labels.datname }} fails or is too slow for a watched stream."
