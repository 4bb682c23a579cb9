ALTER TABLE outbox.stream_mark ADD absent_since timestamptz, ADD to_position bigint;
UPDATE outbox.stream_mark SET to_position = pg_catalog.pg_sequence_last_value('outbox.position'),
    absent_since = CASE WHEN absent THEN pg_catalog.now() END;
