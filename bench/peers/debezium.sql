\ir insert.sql
CREATE PUBLICATION dbz_publication FOR TABLE peer.outbox WITH (publish = 'insert');
