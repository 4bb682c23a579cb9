ALTER TABLE outbox.log ADD refusal text;
