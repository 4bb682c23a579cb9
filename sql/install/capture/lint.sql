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

-- Migration tools hide the notices and warnings of capture(), so this repeats those that can lose an event.
-- A condition that capture() refuses can come from a dump, an update, or a column that was added later.
-- outbox.lint_copies() repeats the warning about stale copies.
CREATE FUNCTION outbox.lint_captures(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    again CONSTANT text := 'outbox.capture() with the other arguments in outbox.captures';
BEGIN
    RETURN QUERY
    SELECT s.captured::text, format('has the same aggregate type "%s" as %s', s.aggregate_type, s.other),
           'Events do not name their table, so rows with the same id are one aggregate. A copy keeps only one of them.',
           format('If both tables can have the same id, give each its own aggregate_type, by calling %s. '
                  'Then adapt the consumers and their filters, empty their copies, and call outbox.backfill().', again),
           -- Relatives by inheritance often take their ids from the parent's sequence.
           CASE WHEN s.is_namesake THEN 'warning' ELSE 'info' END
    FROM outbox.shared_types() s
    UNION ALL
    SELECT r.target::text,
           format('the condition of capture "%s" uses columns that the event does not carry: %s', r.name, unseen),
           'An update that changes only these columns creates no event, even if it meets the condition.',
           format('Give unchanged_updates => true, or name the columns that count in changed, by calling %s.', again),
           'warning'
    FROM outbox.rules r,
         outbox.capture_unseen_columns(r.target, outbox.rule_trigger_prefix(r.kind, r.id) || 'update', r.definition)
             unseen
    WHERE r.kind = 'capture' AND unseen IS NOT NULL
    UNION ALL
    SELECT r.target::text,
           format('the projection of capture "%s" is VOLATILE and names its own aggregates', r.name),
           'A call that writes cannot be repeated, so it can miss what their previous writer commits.',
           'Declare it STABLE if it has no side effects. Otherwise name the aggregate in outbox.capture(), '
           'and remove aggregate_type and aggregate_id from the projection''s result.',
           'warning'
    FROM outbox.rules r, outbox.capture_code(r.target, r.id, r.definition) c JOIN pg_proc p ON p.oid = c.object
    WHERE r.kind = 'capture' AND c.use = 'projection' AND p.provolatile = 'v'
      AND outbox.projection_names_aggregates(p.oid);
END $$;
COMMENT ON FUNCTION outbox.lint_captures() IS 'part of outbox.lint(): what outbox.capture() warns of or refuses';
