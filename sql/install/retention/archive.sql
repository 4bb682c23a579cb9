-- --------------------------------------------------------------- archive

-- One row for each time that a range was written to a file, or sent to outbox.archive_url.
CREATE TABLE outbox.archives (
    id             bigint      PRIMARY KEY,
    range          bigint      NOT NULL,          -- the ring's generation
    kind           "char"      NOT NULL CHECK (kind IN ('f', 'u')),  -- f: a file, u: a URL
    destination    text        NOT NULL,          -- directory, or URL without user and password
    file           text,                          -- NULL: sent to a URL, or there was nothing to write
    first_position bigint,
    last_position  bigint,
    first_time     timestamptz,                   -- lowest and highest created_at
    last_time      timestamptz,
    events         bigint      NOT NULL,
    text_bytes     bigint      NOT NULL,
    file_bytes     bigint,
    sha256         text,
    -- w: about to be given its name; d: durable
    state          "char"      NOT NULL CHECK (state IN ('w', 'd')),
    archived_at    timestamptz NOT NULL DEFAULT clock_timestamp(),
    removed_at     timestamptz,                   -- since then the events aren't in the log any more
    -- While the range is in the log: what isn't in the archive, and outbox.range_changes(), by which changes are noticed.
    kept           bigint[],
    ledger_rows    bigint      NOT NULL,
    adopted        boolean,                       -- the file was there already, so another server may rely on it
    lookup_denied  boolean     NOT NULL DEFAULT false  -- the ClickHouse user had no SELECT
);
CREATE INDEX archives_range ON outbox.archives (range);
COMMENT ON TABLE outbox.archives IS 'what outbox.archive_directory and outbox.archive_url have got, one row for each range and place; see outbox.archive_files';

CREATE TABLE outbox.archive_troubles (
    range    bigint      PRIMARY KEY,
    since    timestamptz NOT NULL DEFAULT clock_timestamp(),
    failures integer     NOT NULL DEFAULT 1,
    error    text        NOT NULL
);
COMMENT ON TABLE outbox.archive_troubles IS 'ranges that could not be archived, and why; they stay in the database and are tried again';

SELECT pg_catalog.pg_extension_config_dump('outbox.archives', '');

CREATE VIEW outbox.archive_files AS
SELECT a.range, a.destination AS directory, a.file, a.first_position, a.last_position, a.first_time, a.last_time, a.events,
       a.text_bytes, a.file_bytes, a.sha256, a.archived_at, a.removed_at
FROM outbox.archives a
WHERE a.kind = 'f' AND a.state = 'd' AND a.file IS NOT NULL;
COMMENT ON VIEW outbox.archive_files IS
'the files that were written to outbox.archive_directory';
COMMENT ON COLUMN outbox.archive_files.range IS 'the range''s number, which grows by one with each range';
COMMENT ON COLUMN outbox.archive_files.directory IS 'the directory to which the file was written';
COMMENT ON COLUMN outbox.archive_files.file IS 'the file''s name';
COMMENT ON COLUMN outbox.archive_files.first_position IS 'the lowest position in the range';
COMMENT ON COLUMN outbox.archive_files.last_position IS 'the highest position in the range';
COMMENT ON COLUMN outbox.archive_files.first_time IS 'lowest created_at';
COMMENT ON COLUMN outbox.archive_files.last_time IS 'highest created_at';
COMMENT ON COLUMN outbox.archive_files.events IS 'the number of events';
COMMENT ON COLUMN outbox.archive_files.text_bytes IS 'the size before compression';
COMMENT ON COLUMN outbox.archive_files.file_bytes IS 'the size after compression';
COMMENT ON COLUMN outbox.archive_files.sha256 IS 'the checksum of the compressed file';
COMMENT ON COLUMN outbox.archive_files.archived_at IS 'when the file was safely on disk';
COMMENT ON COLUMN outbox.archive_files.removed_at IS 'when the events were removed from the log';

CREATE FUNCTION outbox.range_changes(child integer) RETURNS bigint
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    changes bigint;
BEGIN
    EXECUTE format('SELECT count(*) # coalesce((SELECT r.erasures << 40 FROM outbox.ring r WHERE r.child = $1), 0)
                    FROM outbox.ledger_%s', child) INTO changes USING child;
    RETURN changes;
END $$;
COMMENT ON FUNCTION outbox.range_changes(integer) IS
'a number that changes when an event of a range is published or erased, which outdates its archive';

CREATE FUNCTION outbox.archive_plan(
    child integer, before timestamptz, dead_before timestamptz, max_kept integer,
    OUT range bigint, OUT ledger_rows bigint, OUT kept bigint[], OUT has_file boolean, OUT has_url boolean)
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    SELECT r.generation INTO range FROM outbox.ring r WHERE r.child = child;
    ledger_rows := outbox.range_changes(child);
    SELECT a.kept INTO kept FROM outbox.archives a
    WHERE a.range = range AND a.state = 'd' AND a.ledger_rows = ledger_rows AND a.removed_at IS NULL
      AND NOT EXISTS (SELECT outbox.range_keeps(child, before, dead_before, max_kept) EXCEPT SELECT unnest(a.kept))
    ORDER BY a.id DESC LIMIT 1;
    IF NOT FOUND THEN
        SELECT coalesce(array_agg(k ORDER BY k), '{}') INTO kept FROM outbox.range_keeps(child, before, dead_before, max_kept) k;
    END IF;
    SELECT coalesce(bool_or(a.kind = 'f'), false), coalesce(bool_or(a.kind = 'u'), false) INTO has_file, has_url FROM outbox.archives a
    WHERE a.range = range AND a.state = 'd' AND a.ledger_rows = ledger_rows AND a.kept = kept;
END $$;
COMMENT ON FUNCTION outbox.archive_plan IS
'what a closed range needs before it can go: which positions stay (those of an archive that still holds, else as outbox.range_keeps says), and which archives it has of the others';

CREATE FUNCTION outbox.archive_trouble(child integer) RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT pg_catalog.format('it could not be archived (%s failures since %s): %s', t.failures, t.since, t.error)
    FROM outbox.archive_troubles t JOIN outbox.ring r ON r.generation = t.range WHERE r.child = $1;
END;
COMMENT ON FUNCTION outbox.archive_trouble(integer) IS 'why a range that could go isn''t in the archive; NULL: nothing is known to be in the way';

CREATE FUNCTION outbox.verify_archive(
    OUT range bigint, OUT directory text, OUT file text, OUT first_position bigint, OUT last_position bigint, OUT events bigint,
    OUT problem text)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL UNSAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET row_security = off
AS 'MODULE_PATHNAME', 'outbox_verify_archive';
COMMENT ON FUNCTION outbox.verify_archive() IS
'reads every file of the archive, and compares it with its manifest and with outbox.archive_files.
It returns one row for each known file, each unknown file, and each range that was removed without a file. `problem` is null if nothing is wrong';
CALL outbox.fix_settings('outbox.verify_archive');

CREATE FUNCTION outbox.archive_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    IF EXISTS (SELECT FROM outbox.archive_troubles) THEN
        RETURN QUERY
            SELECT 'archive_failing', format('archiving of range %s has been failing since %s (attempts: %s): %s', t.range, t.since, t.failures, t.error), NULL::text
            FROM outbox.archive_troubles t JOIN outbox.ring r ON r.generation = t.range;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.archive_findings() IS 'ranges that cannot be archived, for outbox.health()';
CALL outbox.declare_reason('archive_failing', 'warning', found_by => 'outbox.archive_findings',
    section => 'Range not archived', meaning => 'old events cannot be archived',
    remedy => 'Repair the archive that outbox.archive_directory or outbox.archive_url names. The cleaner tries again '
              'by itself. To try now, run SELECT * FROM outbox.purge();');

CREATE FUNCTION outbox.lint_archive(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'setting outbox.archive_url', 'has a user who was not allowed to look up the last archived range',
           'Retention removes events without checking that ClickHouse has stored them.',
           'In ClickHouse, grant that user SELECT on the table.', 'warning'
    WHERE current_setting('outbox.archive_url', true) <> ''
      AND (SELECT a.lookup_denied FROM outbox.archives a WHERE a.kind = 'u' AND a.events > 0 ORDER BY a.id DESC LIMIT 1)
$$;
COMMENT ON FUNCTION outbox.lint_archive() IS 'part of outbox.lint(): an archive whose rows cannot be looked up';

-- Where the files are is as hidden as the setting that says so.
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'archive_files',
    '{range, file, first_position, last_position, first_time, last_time, events, text_bytes, file_bytes, sha256, archived_at, removed_at}');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'verify_archive');
