-- Subscriptions keep their order by default.
SELECT outbox.replace_default_skip();
