ALTER TABLE outbox.replay_job ADD COLUMN stored text;
