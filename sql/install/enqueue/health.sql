-- --------------------------------------------- what makes enqueueing fail

CREATE FUNCTION outbox.lint_log(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    SELECT c.oid::regclass::text, 'has triggers or row-level security', 'Events are written directly, so enqueueing is refused.',
           'Remove them.', 'error'
    FROM pg_class c WHERE c.relnamespace = 'outbox'::regnamespace AND c.relname IN ('log_0', 'log_1', 'log_2', 'log_3', 'log_4', 'log_5', 'log_6', 'log_7')
      AND (c.relrowsecurity OR EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = c.oid AND g.tgname NOT IN ('outbox_loaded', 'outbox_replicated')
          -- pg_repack's, an AFTER INSERT trigger for each row, is fired: see src/log/repack.c.
          AND NOT EXISTS (SELECT FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
                          WHERE p.oid = g.tgfoid AND g.tgname = 'repack_trigger' AND g.tgtype & 71 = 5 AND p.proname = 'repack_trigger' AND l.lanname = 'c')));
END $$;
COMMENT ON FUNCTION outbox.lint_log() IS 'part of outbox.lint() and outbox.health(): triggers and policies on the log that make enqueueing fail';

CREATE FUNCTION outbox.refusal_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    most integer := current_setting('outbox.max_pending')::integer;
BEGIN
    IF most > 0 THEN
        RETURN QUERY
            SELECT 'max_pending_reached', format('%s events are pending, and outbox.max_pending is %s', sum(s.backlog), most), NULL::text
            FROM outbox.status() s WHERE s.database = current_database() HAVING sum(s.backlog) >= most;
    END IF;
    RETURN QUERY SELECT 'enqueue_refused', l.object || ': ' || l.problem, l.remedy FROM outbox.lint_log() l;
END $$;
COMMENT ON FUNCTION outbox.refusal_findings() IS 'what makes enqueueing fail, for outbox.health()';
CALL outbox.declare_reason('max_pending_reached', 'critical', found_by => 'outbox.refusal_findings',
    section => 'Too many pending events', meaning => 'enqueueing fails because outbox.max_pending is reached',
    remedy => 'Repair what holds up publishing, or raise outbox.max_pending.');
CALL outbox.declare_reason('enqueue_refused', 'critical', found_by => 'outbox.refusal_findings',
    section => 'Log with triggers', meaning => 'enqueueing fails because the log has triggers or row-level security',
    remedy => 'Remove the triggers and row-level security from the log.');
