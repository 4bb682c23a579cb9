-- The columns for outbox.rewind_subscription().
ALTER TABLE outbox.subscription ADD COLUMN rewound text;
ALTER TABLE outbox.subscription_position ADD COLUMN stream_history text;
