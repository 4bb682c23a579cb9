-- Each row of an earlier release is a run of one event.
ALTER TABLE outbox.bridge_event ADD COLUMN count integer NOT NULL DEFAULT 1 CHECK (count BETWEEN 1 AND 1000);
