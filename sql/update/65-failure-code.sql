ALTER TABLE outbox.subscription_failure ADD error_code text;
