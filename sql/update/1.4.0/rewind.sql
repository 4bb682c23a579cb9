-- The columns for outbox.rewind_subscription().
ALTER TABLE outbox.subscription_position
    ADD COLUMN stream_history text,
    ADD COLUMN rewound text,
    ADD COLUMN rewound_from bigint;
