-- Captures now fail on drift unless their definition asks for a warning. Earlier definitions do not record whether their
-- 'warning' was given or was the default, so each capture is named.
-- One that lacks a column or its projection already keeps the warning, because all its writes would fail.
DO $$
DECLARE
    c record;
BEGIN
    FOR c IN
        SELECT r.target, r.name,
               EXISTS (SELECT FROM pg_catalog.unnest(s.key_columns || s.changed_columns || s.header_columns
                                                     || s.subject_column || s.version_column) n (name)
                       WHERE n.name IS NOT NULL AND NOT EXISTS (
                           SELECT FROM pg_catalog.pg_attribute a
                           WHERE a.attrelid = r.target AND a.attname = n.name
                             AND (n.name IS DISTINCT FROM s.version_column
                                  OR a.atttypid = ANY ('{int2, int4, int8}'::pg_catalog.regtype[]))))
               OR s.projection IS NOT NULL AND NOT EXISTS (
                   SELECT FROM outbox.capture_code(r.target, r.id, r.definition) code WHERE code.use = 'projection')
               AS has_drifted
        FROM outbox.rules r, pg_catalog.jsonb_populate_record(NULL::outbox.capture_settings, r.definition) s
        WHERE r.kind = 'capture' AND s.fail_on_drift IS NOT TRUE
        ORDER BY r.target, r.id
    LOOP
        IF NOT c.has_drifted THEN
            RAISE WARNING 'capture "%" of table % now has on_drift => ''error''', c.name, c.target USING
                DETAIL = 'A write fails if its event would lack its key, subject, version, a header or the projection.',
                HINT = pg_catalog.format('To get such events with a warning instead, run '
                                         'SELECT outbox.set_on_drift(%L, %L, ''warning'');', c.target, c.name);
            CONTINUE;
        END IF;
        BEGIN
            -- A writer may be waiting for this update, so waiting for its table could be a deadlock.
            EXECUTE pg_catalog.format('LOCK TABLE %s IN SHARE ROW EXCLUSIVE MODE NOWAIT', c.target);
            PERFORM outbox.set_on_drift(c.target, c.name, 'warning');
            RAISE WARNING 'capture "%" of table % keeps on_drift => ''warning''', c.name, c.target USING
                DETAIL = 'It has lost a column or its projection, so its events are damaged.',
                HINT = 'Call outbox.capture() again, as outbox.lint() says, and leave out on_drift.';
        EXCEPTION
            WHEN lock_not_available THEN
                RAISE lock_not_available USING
                    MESSAGE = pg_catalog.format('the update would make writes to table %s fail', c.target),
                    DETAIL = pg_catalog.format('Its capture "%s" has lost a column or its projection, and the table '
                                               'is in use.', c.name),
                    HINT = 'Call outbox.capture() again, as outbox.lint() says, or stop the table''s writers. '
                           'Then repeat the update.';
            -- Without its triggers, a capture refuses all writes in any case, or sees none.
            WHEN undefined_object OR wrong_object_type THEN
                NULL;
        END;
    END LOOP;
END $$;
