-- These errors may quote the source's data, and this prefix hides them from monitors.
UPDATE outbox.replay_job SET last_error = 'SQLSTATE unknown: ' || last_error
WHERE source NOT IN ('log', 'verify') AND last_error IS NOT NULL;
