-- If the server was promoted since its start, or the database is a copy, the jump may still be due.
SELECT pg_catalog.setval('outbox.origin', 1)
WHERE pg_catalog.pg_last_wal_replay_lsn() IS NOT NULL OR outbox.not_armed_because() IS NOT NULL;
