-- The columns for outbox.rewind_subscription().
ALTER TABLE outbox.subscription
    ADD COLUMN rewound text,
    ADD COLUMN rewound_from bigint,
    ADD COLUMN stream_was_replaced boolean NOT NULL DEFAULT false;
ALTER TABLE outbox.subscription_position ADD COLUMN stream_history text;
