-- ------------------------------------------------ keys that have a sequence

-- An event takes its position from a sequence after the row has taken its key, so lastval() returns the position.
CREATE FUNCTION outbox.lastval_notice(target regclass)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    key_sequence regclass;
BEGIN
    -- The sequence of an identity depends on its column. A default, such as that of a serial, depends on its sequence.
    WITH used (attnum, relation) AS (
        SELECT d.refobjsubid, d.objid FROM pg_depend d
        WHERE d.classid = 'pg_class'::regclass AND d.refclassid = d.classid AND d.refobjid = target AND d.deptype = 'i'
        UNION ALL
        SELECT a.adnum, d.refobjid FROM pg_attrdef a
        JOIN pg_depend d ON d.classid = 'pg_attrdef'::regclass AND d.objid = a.oid
        WHERE a.adrelid = target AND d.refclassid = 'pg_class'::regclass)
    SELECT s.seqrelid INTO key_sequence
    FROM used u
    JOIN pg_sequence s ON s.seqrelid = u.relation
    JOIN pg_constraint k ON k.conrelid = target AND k.contype = 'p' AND u.attnum = ANY (k.conkey)
    ORDER BY u.attnum LIMIT 1;
    IF FOUND THEN
        RAISE NOTICE 'lastval() cannot be used for the id of a new row of table %', target USING
            DETAIL = 'Each event changes lastval(), which Doctrine and PDO''s lastInsertId() can use.',
            HINT = format('Use INSERT ... RETURNING, as most ORMs do, or currval(%L). See docs/drivers.md.',
                          key_sequence);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.lastval_notice(regclass) IS
'gives a notice that events change lastval(), if the table''s primary key has a sequence';

-- capture() and adopt() run as their caller, who may have only the single grants that an earlier release needed.
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'lastval_notice', NULL, '1.5.0');
