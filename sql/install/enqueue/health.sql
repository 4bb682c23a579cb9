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

INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_log');
