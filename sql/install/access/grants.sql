-- ------------------------------------------------------------- who may what

CREATE FUNCTION outbox.privileges_of(kind text) RETURNS SETOF text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT format('EXECUTE ON ROUTINE %s', p.oid::regprocedure)
    FROM outbox.privileges g JOIN pg_proc p ON p.pronamespace = 'outbox'::regnamespace AND p.proname = g.object
    WHERE g.privilege = 'EXECUTE' AND (g.kind = $1 OR $1 = 'operator' AND g.kind = 'monitor')
    UNION ALL
    SELECT format('%s%s ON TABLE outbox.%I', g.privilege, ' (' || (SELECT string_agg(quote_ident(c), ', ') FROM unnest(g.columns) c) || ')', g.object)
    FROM outbox.privileges g
    WHERE g.privilege <> 'EXECUTE' AND (g.kind = $1 OR $1 = 'operator' AND g.kind = 'monitor');
END;
COMMENT ON FUNCTION outbox.privileges_of(text) IS 'the privileges of a kind of role, in the words of GRANT; an operator has those of a monitor too';

-- Granted to the role itself: not to PUBLIC, nor to a role that it is a member of.
CREATE FUNCTION outbox.role_holds(role oid, privilege text, object name, columns name[]) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT CASE
        WHEN $2 = 'EXECUTE' THEN NOT EXISTS (
            SELECT FROM pg_proc p WHERE p.pronamespace = 'outbox'::regnamespace AND p.proname = $3
            AND NOT EXISTS (SELECT FROM aclexplode(p.proacl) a WHERE a.grantee = $1))
        WHEN $4 IS NULL THEN EXISTS (
            SELECT FROM pg_class c, aclexplode(c.relacl) a
            WHERE c.relnamespace = 'outbox'::regnamespace AND c.relname = $3 AND a.grantee = $1 AND a.privilege_type = $2)
        ELSE NOT EXISTS (
            SELECT FROM pg_class c JOIN pg_attribute t ON t.attrelid = c.oid
            WHERE c.relnamespace = 'outbox'::regnamespace AND c.relname = $3 AND t.attname = ANY ($4)
            AND NOT EXISTS (SELECT FROM aclexplode(t.attacl) a WHERE a.grantee = $1 AND a.privilege_type = $2))
    END;
END;
COMMENT ON FUNCTION outbox.role_holds IS 'whether a role was granted a privilege on an object of schema outbox, or on all of the columns named';

CREATE VIEW outbox.grants AS
SELECT r.rolname AS role, g.kind,
       pg_catalog.array_agg(g.privilege || ' ON ' || g.object ORDER BY g.privilege, g.object) FILTER (WHERE NOT h.held) AS missing
FROM pg_catalog.pg_roles r, outbox.privileges g, LATERAL (SELECT outbox.role_holds(r.oid, g.privilege, g.object, g.columns) AS held OFFSET 0) h
WHERE g.kind <> 'public' AND NOT r.rolsuper
GROUP BY r.rolname, g.kind
-- Kinds have privileges in common: one of those doesn't make a role of each of them.
HAVING pg_catalog.bool_or(h.held AND NOT EXISTS (
    SELECT FROM outbox.privileges o
    WHERE o.kind <> g.kind AND o.privilege = g.privilege AND o.object = g.object AND o.columns IS NOT DISTINCT FROM g.columns));
COMMENT ON VIEW outbox.grants IS 'the kinds of access that each role has';
COMMENT ON COLUMN outbox.grants.role IS 'the role';
COMMENT ON COLUMN outbox.grants.kind IS 'producer, consumer, relay, reader, tenant, monitor, operator';
COMMENT ON COLUMN outbox.grants.missing IS 'the privileges of this kind that the role lacks; null if it has all';

CREATE FUNCTION outbox.check_grantee(role name) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF role IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'role must not be null';
    ELSIF role = 'public' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'access to outbox cannot be granted to PUBLIC', HINT = 'Name a role.';
    ELSIF NOT EXISTS (SELECT FROM pg_roles r WHERE r.rolname = role) THEN
        RAISE undefined_object USING MESSAGE = format('role "%s" does not exist', role);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_grantee(name) IS 'fails unless the role is one to which something can be granted';

CREATE FUNCTION outbox.grant_kind(role name, kind text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    privilege text;
BEGIN
    PERFORM outbox.check_grantee(role);
    IF kind = 'tenant' AND EXISTS (SELECT FROM pg_class c WHERE c.oid IN ('outbox.log'::regclass, 'outbox.delivery'::regclass) AND NOT c.relrowsecurity) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'row-level security is not enabled',
            DETAIL = 'Without it on outbox.log and outbox.delivery a tenant reads the events of all others.',
            HINT = 'See docs/security.md, "Tenants".';
    END IF;
    -- Two at once would change the same rows of the catalog.
    LOCK TABLE outbox.privileges IN SHARE ROW EXCLUSIVE MODE;
    EXECUTE format('GRANT USAGE ON SCHEMA outbox TO %I', role);
    FOR privilege IN SELECT outbox.privileges_of(kind) LOOP
        EXECUTE format('GRANT %s TO %I', privilege, role);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.grant_kind(name, text) IS 'grants one kind of access to a role';

CREATE FUNCTION outbox.grant_new(after text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    item record;
BEGIN
    LOCK TABLE outbox.privileges IN SHARE ROW EXCLUSIVE MODE;
    -- A role that has only a part of a kind's privileges was not made by outbox.grant_kind(), and gets nothing.
    FOR item IN
        SELECT r.rolname, p.kind FROM pg_roles r, outbox.privileges p
        WHERE p.kind <> 'public' AND NOT r.rolsuper AND string_to_array(p.since, '.')::integer[] <= string_to_array(after, '.')::integer[]
        GROUP BY r.rolname, p.kind HAVING bool_and(outbox.role_holds(r.oid, p.privilege, p.object, p.columns) OR p.privilege = 'EXECUTE' AND EXISTS (
            -- A later version may have added overloads, which the role can't have yet.
            SELECT FROM pg_proc f, aclexplode(f.proacl) a WHERE f.pronamespace = 'outbox'::regnamespace AND f.proname = p.object AND a.grantee = r.oid))
    LOOP
        EXECUTE (SELECT string_agg(format('GRANT %s TO %I', g, item.rolname), '; ') FROM outbox.privileges_of(item.kind) g);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.grant_new(text) IS
'grants the privileges that were added after a version to the roles that have all earlier privileges of their kind';

CREATE FUNCTION outbox.revoke_kind(role name, kind text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    self oid := (SELECT r.oid FROM pg_roles r WHERE r.rolname = role);
    other text;
    others text[];
    privilege text;
BEGIN
    PERFORM outbox.check_grantee(role);
    LOCK TABLE outbox.privileges IN SHARE ROW EXCLUSIVE MODE;
    -- Kinds have privileges in common: what another one needs stays.
    others := ARRAY(
        SELECT p.kind FROM outbox.privileges p
        WHERE p.kind NOT IN (kind, 'public') AND NOT (kind = 'operator' AND p.kind = 'monitor')
        GROUP BY p.kind HAVING bool_and(outbox.role_holds(self, p.privilege, p.object, p.columns)));
    FOR privilege IN SELECT outbox.privileges_of(kind) LOOP
        EXECUTE format('REVOKE %s FROM %I', privilege, role);
    END LOOP;
    FOREACH other IN ARRAY others LOOP
        PERFORM outbox.grant_kind(role, other);
    END LOOP;
    IF kind = 'monitor' AND 'operator' = ANY (others) THEN
        RAISE NOTICE USING MESSAGE = format('role "%s" stays a monitor, because it is an operator', role);
    END IF;
    IF NOT EXISTS (
        SELECT FROM (SELECT p.proacl AS acl FROM pg_proc p WHERE p.pronamespace = 'outbox'::regnamespace
                     UNION ALL SELECT c.relacl FROM pg_class c WHERE c.relnamespace = 'outbox'::regnamespace
                     UNION ALL SELECT t.attacl FROM pg_attribute t JOIN pg_class c ON c.oid = t.attrelid WHERE c.relnamespace = 'outbox'::regnamespace) o,
             aclexplode(o.acl) a
        WHERE a.grantee = self) THEN
        EXECUTE format('REVOKE USAGE ON SCHEMA outbox FROM %I', role);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.revoke_kind(name, text) IS 'revokes one kind of access, and keeps the privileges that the role''s other kinds need';

DO $$
DECLARE
    kind record;
BEGIN
    -- The update runs this again.
    FOR kind IN SELECT * FROM (VALUES
        ('producer', 'to enqueue events, and to capture, guard or adopt its own tables'),
        ('consumer', 'to use the inbox and subscriptions'),
        ('relay', 'to act as an outside relay, which claims and settles events'),
        ('reader', 'to read all events with their payloads'),
        ('tenant', 'to read its own events in outbox.own_events, as the policies of outbox.log define them'),
        ('monitor', 'to read states, counters and errors, but no payloads or headers'),
        ('operator', 'to monitor, redrive, discard, pause, purge, arm, route, verify, erase, replay and manage subscriptions')) AS k(name, meaning) LOOP
        EXECUTE pg_catalog.format('CREATE OR REPLACE FUNCTION outbox.grant_%1$s(role name) RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
            BEGIN ATOMIC SELECT outbox.grant_kind($1, %1$L); END', kind.name);
        EXECUTE pg_catalog.format('CREATE OR REPLACE FUNCTION outbox.revoke_%1$s(role name) RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
            BEGIN ATOMIC SELECT outbox.revoke_kind($1, %1$L); END', kind.name);
        EXECUTE pg_catalog.format('COMMENT ON FUNCTION outbox.grant_%1$s(name) IS %2$L', kind.name,
            'permits a role ' || kind.meaning);
        EXECUTE pg_catalog.format('COMMENT ON FUNCTION outbox.revoke_%1$s(name) IS %2$L', kind.name,
            'undoes outbox.grant_' || kind.name || '(), and keeps the privileges that the role''s other kinds of access need');
    END LOOP;
END $$;

INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'grants'), ('monitor', 'EXECUTE', 'role_holds');
