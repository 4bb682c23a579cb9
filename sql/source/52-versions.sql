-- ---------------------------------------------------- the sidecar's version
-- VERSION: a sidecar is updated before its source, so the kit serves none that is older than itself.
-- The rules in capitals are explained in src/bridge/README.md.

CREATE OR REPLACE FUNCTION outbox.source_is_outdated(version text) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM outbox.source_version v
        WHERE string_to_array(coalesce(substring(version, '^[0-9.]*[0-9]'), '0'), '.')::numeric[]
              < string_to_array(substring(v.kit, '^[0-9.]*[0-9]'), '.')::numeric[]);
END $$;
COMMENT ON FUNCTION outbox.source_is_outdated IS 'whether a sidecar''s version is missing, or lower than the kit''s';

-- The holder's successor would publish again what the holder has not reported, and an error would undo the report.
-- So that report is taken without an answer. The sidecar repeats it, and then gets the error.
-- The SQLSTATE is not 55000, which would stop the sidecar's replays for good.
CREATE OR REPLACE FUNCTION outbox.source_refuse_outdated(request jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    latest outbox.source_receipt := (SELECT r FROM outbox.source_receipt r ORDER BY r.id DESC LIMIT 1);
    kit text := (SELECT v.kit FROM outbox.source_version v);
BEGIN
    IF latest.sidecar = (request->>'sidecar')::uuid
        AND (request#>>'{receipt, at}')::timestamptz IN (latest.at, latest.follows)
        AND EXISTS (
            SELECT FROM jsonb_to_recordset(request->'outcomes') o (receipt bigint, outcome text, numbers int8multirange)
            JOIN outbox.source_receipt r ON r.id = o.receipt
            WHERE o.outcome <> 'unfinished' AND r.open && o.numbers)
    THEN
        PERFORM outbox.source_answer(request || '{"rows": 0, "more": true}');
        RETURN;
    END IF;
    RAISE feature_not_supported USING MESSAGE = format('the sidecar is older than the kit, which has version %s', kit),
        DETAIL = 'The events wait on the source.',
        HINT = format('Update the sidecar to version %s or later.', kit);
END $$;
COMMENT ON FUNCTION outbox.source_refuse_outdated IS
'part of outbox.source_read(): fails for an outdated sidecar, once it has reported the events that it has finished';
