-- ------------------------ captures that work, but may not do what is expected

CREATE FUNCTION outbox.lint_projections(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT r.target::text,
           format('capture "%s" has the VOLATILE projection %s', r.name, r.definition ->> 'projection'),
           'It runs under the lock of the row''s aggregate, so even a write without an event can wait or deadlock.',
           format('If it has no side effects, and other rows never decide whether it makes an event: '
                  'ALTER FUNCTION %s STABLE;', p.oid::regprocedure), 'info'
    FROM outbox.rules r, outbox.capture_code(r.target, r.id, r.definition) c JOIN pg_proc p ON p.oid = c.object
    WHERE r.kind = 'capture' AND c.use = 'projection' AND p.provolatile = 'v';
END $$;
COMMENT ON FUNCTION outbox.lint_projections() IS 'part of outbox.lint(): projections that make writers wait';

INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_projections', NULL, '1.4.0');
