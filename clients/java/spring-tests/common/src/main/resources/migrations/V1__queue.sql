CREATE TABLE migrated (name text);
SELECT outbox.subscribe_queue('OUTBOX', 'migrated');
SELECT outbox.put_message('migrated', 'order', '1', 'run', '{"name": "waiting"}');
