-- ------------------------ captures that work, but may not do what is expected

CREATE FUNCTION outbox.lint_projections(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT c.captured::text, format('capture "%s" has the VOLATILE projection %s', c.name, c.projection),
           'It runs under the lock of the row''s aggregate, so even a write without an event can wait or deadlock.',
           format('If it has no side effects, and other rows never decide whether it makes an event: '
                  'ALTER FUNCTION %s STABLE;', p.oid::regprocedure), 'info'
    FROM outbox.captures c JOIN pg_class t ON t.oid = c.captured
         JOIN pg_proc p ON p.pronargs = 3 AND p.proargtypes[0] = 'text'::regtype
                       AND p.proargtypes[1] = t.reltype AND p.proargtypes[2] = t.reltype
         JOIN pg_namespace n ON n.oid = p.pronamespace
    WHERE format('%I.%I', n.nspname, p.proname) = c.projection AND p.provolatile = 'v';
END $$;
COMMENT ON FUNCTION outbox.lint_projections() IS 'part of outbox.lint(): projections that make writers wait';

INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_projections', NULL, '1.4.0');
