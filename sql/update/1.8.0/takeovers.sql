-- A job of an earlier release reads only the log.
ALTER TABLE outbox.replay_job
    ADD COLUMN takeover_position bigint,
    ADD COLUMN takeover_from_time timestamptz,
    ADD COLUMN takeover_by_aggregate boolean;
