-- The commands of an event trigger cannot be altered.
DROP EVENT TRIGGER outbox_follow_ddl;
