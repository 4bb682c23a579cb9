-- ----------------------------------------------------------------- pauses

CREATE TABLE outbox.pauses (
    aggregate_type text,
    subject        text,
    reason         text,
    paused_by      name        NOT NULL DEFAULT session_user,
    paused_at      timestamptz NOT NULL DEFAULT clock_timestamp()
);
CREATE UNIQUE INDEX pauses_of ON outbox.pauses ((aggregate_type IS NULL), coalesce(aggregate_type, ''), (subject IS NULL), coalesce(subject, ''));
-- There is no key to tell rows by in a publication of all tables.
ALTER TABLE outbox.pauses REPLICA IDENTITY FULL;
COMMENT ON TABLE outbox.pauses IS
'the pauses that outbox.pause() has created';
COMMENT ON COLUMN outbox.pauses.aggregate_type IS 'the paused aggregate type; null for all types';
COMMENT ON COLUMN outbox.pauses.subject IS 'the filter of the paused subjects; null for all subjects';
COMMENT ON COLUMN outbox.pauses.reason IS 'as given to outbox.pause()';
COMMENT ON COLUMN outbox.pauses.paused_by IS 'the session user who called outbox.pause()';
COMMENT ON COLUMN outbox.pauses.paused_at IS 'when the pause began';
SELECT pg_catalog.pg_extension_config_dump('outbox.pauses', '');

CREATE FUNCTION outbox.check_pause(subject text) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF subject = '' OR subject ~ E'\\s' OR subject ~ E'(^|\\.)(\\.|$)' OR subject ~ '>.'
        OR subject ~ '[^.][*>]' OR subject ~ '[*][^.]' THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not a subject', subject),
            DETAIL = 'Tokens are separated by dots; "*" stands for one token, ">" as the last one for all that follow.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_pause IS 'part of outbox.pause(): refuses an invalid subject filter';

CREATE FUNCTION outbox.pause(aggregate_type text DEFAULT NULL, subject text DEFAULT NULL, reason text DEFAULT NULL)
RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM outbox.check_pause(subject), outbox.check_filter(subject), outbox.require_lease(is_deferrable => true);
    INSERT INTO outbox.pauses (aggregate_type, subject, reason) VALUES (aggregate_type, subject, reason)
    ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_relays();
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.pause IS
'stops publishing for an aggregate type, for a subject filter, or without either for the whole database. Enqueueing continues. Returns false if that pause already exists';

CREATE FUNCTION outbox.resume(aggregate_type text DEFAULT NULL, subject text DEFAULT NULL)
RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM outbox.require_lease(is_deferrable => true);
    DELETE FROM outbox.pauses p
    WHERE p.aggregate_type IS NOT DISTINCT FROM aggregate_type AND p.subject IS NOT DISTINCT FROM subject;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_relays();
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.resume IS 'ends the pause that has the same aggregate type and subject filter. Returns false if there is none';

CREATE FUNCTION outbox.pause_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
        SELECT 'paused', format('publishing of %s was paused at %s by %s%s',
                      coalesce(nullif(concat_ws(' and ', 'aggregate type "' || p.aggregate_type || '"', 'subject "' || p.subject || '"'), ''), 'all events'),
                      p.paused_at, p.paused_by, ': ' || p.reason),
               format('SELECT outbox.resume(%s);', concat_ws(', ', 'aggregate_type => ' || quote_literal(p.aggregate_type), 'subject => ' || quote_literal(p.subject)))
        FROM (SELECT * FROM outbox.pauses LIMIT 100) p;
END $$;
COMMENT ON FUNCTION outbox.pause_findings() IS 'the pauses, for outbox.health()';
CALL outbox.declare_reason('paused', 'warning', found_by => 'outbox.pause_findings',
    section => 'Paused', meaning => 'outbox.pause() is in effect',
    remedy => 'SELECT outbox.resume();');

INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'pauses');
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{pause, resume}'::name[]);
