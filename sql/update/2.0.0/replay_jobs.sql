ALTER TABLE outbox.replay_job
    ADD COLUMN has_end boolean,
    ADD COLUMN lacks_oldest boolean,
    ADD COLUMN passed_at timestamptz,
    ADD COLUMN unsure_from timestamptz,
    ADD COLUMN passed_aggregates bytea;
