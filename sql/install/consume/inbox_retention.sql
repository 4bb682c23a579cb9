-- ------------------------------------------------- retention of the inbox

CREATE FUNCTION outbox.inbox_default_retention() RETURNS interval LANGUAGE sql IMMUTABLE
BEGIN ATOMIC SELECT '30 days'::interval; END;
COMMENT ON FUNCTION outbox.inbox_default_retention() IS 'how long the inbox remembers an event for consumers without a retention of their own';

-- What a consumer wasn't told of, this database's own settings say; they speak for themselves when it publishes, too.
CREATE FUNCTION outbox.inbox_warning(retention interval, stream_age interval, retry_cap interval, replay_range interval) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    retention := coalesce(retention, outbox.inbox_default_retention());
    retry_cap := coalesce(retry_cap, current_setting('outbox.retry_max_delay', true)::interval);
    replay_range := coalesce(replay_range, nullif(current_setting('outbox.retention', true), '-1')::interval);
    RETURN concat_ws('; ',
        CASE WHEN retention < stream_age THEN format('the stream keeps messages for %s', stream_age) END,
        CASE WHEN retention < retry_cap THEN format('an event may be sent again after %s', retry_cap) END,
        CASE WHEN retention < replay_range THEN format('events of the last %s can be replayed', replay_range) END);
END $$;
COMMENT ON FUNCTION outbox.inbox_warning IS 'why a retention is too short: what may come a second time after it; empty if it isn''t';
CALL outbox.fix_settings('outbox.inbox_warning');

CREATE FUNCTION outbox.inbox_configure(
    consumer text, retention interval DEFAULT NULL, stream_age interval DEFAULT NULL, retry_cap interval DEFAULT NULL,
    replay_range interval DEFAULT NULL)
RETURNS void LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    c record;
    reason text;
BEGIN
    PERFORM outbox.check_inbox_arguments(consumer, false);
    IF least(retention, stream_age, retry_cap, replay_range) <= '0' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'times must be positive';
    END IF;
    INSERT INTO outbox.inbox_consumer AS t (consumer, retention, stream_age, retry_cap, replay_range)
    VALUES (consumer, retention, stream_age, retry_cap, replay_range)
    ON CONFLICT ON CONSTRAINT inbox_consumer_pkey DO UPDATE SET
        retention = coalesce(EXCLUDED.retention, t.retention), stream_age = coalesce(EXCLUDED.stream_age, t.stream_age),
        retry_cap = coalesce(EXCLUDED.retry_cap, t.retry_cap), replay_range = coalesce(EXCLUDED.replay_range, t.replay_range)
    RETURNING t.retention, t.stream_age, t.retry_cap, t.replay_range INTO c;
    reason := outbox.inbox_warning(c.retention, c.stream_age, c.retry_cap, c.replay_range);
    IF reason <> '' THEN
        RAISE WARNING USING MESSAGE = format('the inbox of consumer "%s" may accept a duplicate as new', consumer),
            DETAIL = format('It remembers an event for %s, but %s.', coalesce(c.retention, outbox.inbox_default_retention()), reason),
            HINT = 'Raise the consumer''s retention.';
    END IF;
    PERFORM outbox.note_inbox(true);
END $$;
COMMENT ON FUNCTION outbox.inbox_configure IS
'sets how long the inbox remembers a consumer''s events, by default 30 days. A null argument keeps its current value. The call warns if `retention` is too short for the other three periods';
CALL outbox.fix_settings('outbox.inbox_configure');

-- The consumers are found by jumping from one to the next in the index.
CREATE VIEW outbox.inbox_consumers AS
WITH RECURSIVE found (consumer) AS (
    (SELECT i.consumer FROM outbox.inbox i ORDER BY i.consumer LIMIT 1)
    UNION ALL
    SELECT (SELECT i.consumer FROM outbox.inbox i WHERE i.consumer OPERATOR(pg_catalog.>) f.consumer ORDER BY i.consumer LIMIT 1)
    FROM found f WHERE f.consumer IS NOT NULL
)
SELECT consumer, coalesce(c.retention, outbox.inbox_default_retention()) AS retention, c.stream_age, c.retry_cap, c.replay_range,
       nullif(outbox.inbox_warning(c.retention, c.stream_age, c.retry_cap, c.replay_range), '') AS warning
FROM (SELECT f.consumer FROM found f WHERE f.consumer IS NOT NULL) n
FULL JOIN outbox.inbox_consumer c USING (consumer);
COMMENT ON VIEW outbox.inbox_consumers IS
'the consumers that have used the inbox or were configured';
COMMENT ON COLUMN outbox.inbox_consumers.consumer IS 'the consumer''s name';
COMMENT ON COLUMN outbox.inbox_consumers.retention IS 'how long the inbox remembers its events';
COMMENT ON COLUMN outbox.inbox_consumers.stream_age IS 'how long its stream keeps messages, as configured';
COMMENT ON COLUMN outbox.inbox_consumers.retry_cap IS
'the longest delay before the producer sends an event again, as configured';
COMMENT ON COLUMN outbox.inbox_consumers.replay_range IS 'how far back the producer can replay, as configured';
COMMENT ON COLUMN outbox.inbox_consumers.warning IS 'why the retention is too short';

-- A step of the cleaner's: bounded by pages, whatever is in them. Nothing to find old rows by is kept for it.
CREATE FUNCTION outbox.inbox_sweep(first_page bigint, pages integer) RETURNS bigint
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    now timestamptz := outbox.steady_time();
    shortest interval := (SELECT least(outbox.inbox_default_retention(), min(c.retention)) FROM outbox.inbox_consumer c);
    swept bigint;
BEGIN
    IF first_page = 0 THEN
        DELETE FROM outbox.discarded_message d WHERE NOT d.accepted_at <@ (
            SELECT outbox.stamps_since(
                now - least(greatest(outbox.inbox_default_retention(), max(c.retention)), '1000 years'))
            FROM outbox.inbox_consumer c);
    END IF;
    WITH own AS MATERIALIZED (
        SELECT c.consumer, outbox.stamps_since(now - least(c.retention, '1000 years')) AS recent FROM outbox.inbox_consumer c WHERE c.retention IS NOT NULL
    )
    DELETE FROM outbox.inbox i
    WHERE i.ctid >= format('(%s,0)', first_page)::tid AND i.ctid < format('(%s,0)', first_page + pages)::tid
      AND NOT i.accepted_at <@ (SELECT outbox.stamps_since(now - shortest))
      AND NOT i.accepted_at <@ coalesce((SELECT o.recent FROM own o WHERE o.consumer = i.consumer),
                                        (SELECT outbox.stamps_since(now - outbox.inbox_default_retention())));
    GET DIAGNOSTICS swept = ROW_COUNT;
    RETURN swept;
END $$;
COMMENT ON FUNCTION outbox.inbox_sweep(bigint, integer) IS
'removes expired entries from the given pages of the table outbox.inbox, and returns their number. The cleaner does this by itself if the library is preloaded';

CREATE FUNCTION outbox.inbox_sweep_plan(OUT pages bigint, OUT again_after integer)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT pg_relation_size('outbox.inbox') / current_setting('block_size')::integer,
           greatest(5, least(3600, extract(epoch FROM least(outbox.inbox_default_retention(), min(c.retention))) / 8))::integer
    FROM outbox.inbox_consumer c;
END;
COMMENT ON FUNCTION outbox.inbox_sweep_plan() IS 'the pages of outbox.inbox that are to be swept, and seconds until the next time';

INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'inbox_configure');
-- The functions are called from within the view with the rights of whoever reads it.
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'inbox_consumers'), ('monitor', 'EXECUTE', 'inbox_default_retention'), ('monitor', 'EXECUTE', 'inbox_warning');
