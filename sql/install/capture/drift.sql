-- ------------------------------------------------ on_drift of an existing capture

-- Unlike outbox.capture(), it keeps the capture's place among the triggers, and lets readers of the table go on.
CREATE FUNCTION outbox.set_on_drift(target regclass, name text, on_drift text)
RETURNS void LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.capture_check('{}', NULL, NULL, on_drift, NULL);
    PERFORM outbox.lock_table(target, 'SHARE ROW EXCLUSIVE');
    PERFORM outbox.rule_carry(target);
    PERFORM outbox.rule_write(r.carrier, r.id, r.definition || jsonb_build_object('warn_on_drift', on_drift = 'warning'))
    FROM outbox.rules r
    WHERE r.kind = 'capture' AND r.target = $1 AND r.name = $2 AND r.carrier IS NOT NULL;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('table %s has no working capture "%s"', target, name),
            HINT = 'outbox.captures lists the captures and their states.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.set_on_drift(regclass, text, text) IS
'changes on_drift of a capture, and keeps its other arguments; the update names it in its hints';
