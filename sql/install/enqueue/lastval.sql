-- -------------------------------------------------------------- lastval()

-- Each event draws from this after its position. No role is granted it, so lastval() fails and names the remedy.
CREATE SEQUENCE outbox.use_returning_instead_of_lastval
MINVALUE -9000000000000000000 MAXVALUE -8000000000000000000 CACHE 100 CYCLE;
COMMENT ON SEQUENCE outbox.use_returning_instead_of_lastval IS
'keeps lastval() from returning the position of an event';
