-- Messages that wait for a retry outlive unsubscribe().
ALTER TABLE outbox.parked_message ADD COLUMN left_by text COLLATE "C";
