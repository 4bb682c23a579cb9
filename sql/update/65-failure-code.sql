DROP FUNCTION outbox.consumer_failed(integer, bigint, boolean, text);
ALTER TABLE outbox.subscription_failure ADD error_code text;
