-- ------------------------------------------------- the list of privileges

-- Each part names here who may do what with its objects. What is not named is only for its owner.
-- The kind is one that outbox.grant_<kind>() and revoke_<kind>() deal with, or 'public' for everybody.
CREATE TABLE outbox.privileges (
    kind      text   NOT NULL,
    privilege text   NOT NULL,               -- EXECUTE: on all functions of that name; else on a relation
    object    name   NOT NULL,               -- in schema outbox
    columns   name[],                        -- NULL: all
    since     text   NOT NULL DEFAULT '1.0.0'  -- the version that first gave it to this kind
);
-- An update deletes the rows, which a publication of all tables would otherwise forbid.
ALTER TABLE outbox.privileges REPLICA IDENTITY FULL;
COMMENT ON TABLE outbox.privileges IS 'what outbox.grant_producer() and its like grant: the privileges of each kind of role';

INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'privileges');
