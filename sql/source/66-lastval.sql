-- ------------------------------------------------ keys that have a sequence

-- @from enqueue/lastval.sql lastval_notice

INSERT INTO outbox.privileges VALUES ('producer', 'EXECUTE', 'lastval_notice');
