-- It stored one message at a time.
DROP FUNCTION outbox.store_queued(integer, integer, outbox.message, interval);
