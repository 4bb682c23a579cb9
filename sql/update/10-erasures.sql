ALTER TABLE outbox.ring ADD erasures bigint;
