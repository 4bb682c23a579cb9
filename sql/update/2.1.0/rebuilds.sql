ALTER TABLE outbox.queue_rebuild ADD partial boolean;
