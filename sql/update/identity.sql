-- The row of an older dump keeps its version, so that outbox.arm() still grants what has been added since.
UPDATE outbox.identity SET version = '@TO@' WHERE version = '@FROM@';
