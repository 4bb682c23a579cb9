-- What a replay has left out, and what it says about its target.
ALTER TABLE outbox.replay_job
    ADD COLUMN not_due bigint NOT NULL DEFAULT 0,
    ADD COLUMN note text;
