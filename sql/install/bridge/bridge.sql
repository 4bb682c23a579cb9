-- ---------------------------------------------------------------- bridge
-- The sidecar's half. The source's half is sql/source/50-read.sql, and src/bridge/README.md explains both.

CREATE TABLE outbox.bridge_source (
    one             boolean     PRIMARY KEY DEFAULT true CHECK (one),
    conninfo        text        NOT NULL,
    keep            interval    NOT NULL,
    bridged_at      timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    progress        jsonb       NOT NULL DEFAULT '{}',  -- what the source wants back: its receipt and its sweep
    last_contact_at timestamptz,
    lag             interval,
    trim_lag        interval,
    events_read     bigint      NOT NULL DEFAULT 0,
    events_refused  bigint      NOT NULL DEFAULT 0,
    last_error      text,
    rewound_at      timestamptz,
    trimmed_at      timestamptz
) WITH (fillfactor = 10, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
COMMENT ON TABLE outbox.bridge_source IS
'the source of outbox.bridge() and its last receipt, which commits with the events; see outbox.bridge_status';
SELECT pg_catalog.pg_extension_config_dump('outbox.bridge_source', '');

CREATE TABLE outbox.removed_bridge (
    removed_at timestamptz NOT NULL,
    cursor_at  timestamptz  -- unused
);
COMMENT ON TABLE outbox.removed_bridge IS 'the calls of outbox.unbridge(), which tell outbox.erase() of a source';
SELECT pg_catalog.pg_extension_config_dump('outbox.removed_bridge', '');

CREATE FUNCTION outbox.check_conninfo(conninfo text) RETURNS void
LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'outbox_check_conninfo';
COMMENT ON FUNCTION outbox.check_conninfo(text) IS
'fails unless a superuser gives a valid connection string without a password';

-- Members of pg_write_all_data must not choose where the server connects.
CREATE FUNCTION outbox.bridge_checked() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.check_conninfo(NEW.conninfo);
    RETURN NEW;
END $$;
COMMENT ON FUNCTION outbox.bridge_checked() IS 'trigger of outbox.bridge_source: checks the connection string';
CREATE TRIGGER outbox_checked BEFORE INSERT OR UPDATE OF conninfo ON outbox.bridge_source
FOR EACH ROW EXECUTE FUNCTION outbox.bridge_checked();
CREATE TRIGGER outbox_changed AFTER INSERT OR DELETE OR UPDATE OF conninfo, keep ON outbox.bridge_source
FOR EACH ROW EXECUTE FUNCTION outbox.subscription_changed();
ALTER TABLE outbox.bridge_source ENABLE ALWAYS TRIGGER outbox_changed;

-- A restore brings this row before outbox.identity and the log. The copy must not take the lease in between.
CREATE TRIGGER outbox_loaded AFTER INSERT ON outbox.bridge_source FOR EACH ROW
WHEN (pg_catalog.current_query() OPERATOR(pg_catalog.~) '^COPY "?outbox"?[.]"?bridge_source')
EXECUTE FUNCTION outbox.log_loaded();
ALTER TABLE outbox.bridge_source ENABLE ALWAYS TRIGGER outbox_loaded;

CREATE FUNCTION outbox.bridge(conninfo text, keep interval DEFAULT '3 days') RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    -- This comes first, because any other error would put a password into the server's log with the statement.
    PERFORM outbox.check_conninfo(conninfo);
    IF conninfo IS NULL OR keep IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'conninfo and keep must not be null';
    ELSIF keep NOT BETWEEN '0' AND '100 years' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'keep must be between 0 and 100 years';
    ELSIF getdatabaseencoding() <> 'UTF8' THEN
        RAISE feature_not_supported USING MESSAGE = 'a sidecar''s database must have the encoding UTF8',
            DETAIL = 'No other encoding can hold the events of every source.',
            HINT = 'Create a database with ENCODING UTF8 for the bridge.';
    END IF;
    PERFORM outbox.tell_consumers(true), outbox.tell_relays();
    IF keep > nullif(current_setting('outbox.retention'), '-1')::interval THEN
        RAISE invalid_parameter_value USING MESSAGE = 'keep must not be longer than outbox.retention',
            DETAIL = 'After a failover of the source, events that are no longer in the log would be published again.',
            HINT = 'Raise outbox.retention, or give a shorter keep.';
    ELSIF EXISTS (SELECT FROM outbox.queue) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'a database with queues cannot be a sidecar',
            DETAIL = 'A sidecar fills the queues of its source.', HINT = 'Create another database for the bridge.';
    END IF;
    INSERT INTO outbox.bridge_source AS b (conninfo, keep, rewound_at)
    VALUES (conninfo, keep, (SELECT (s.configuration->>'rewound')::timestamptz FROM outbox.bridge_saved s))
    ON CONFLICT ON CONSTRAINT bridge_source_pkey DO UPDATE
    SET conninfo = excluded.conninfo, keep = excluded.keep, bridged_at = excluded.bridged_at,
        -- Without its error, a bridge that has had an answer since the server started would count as active.
        last_error = CASE WHEN b.conninfo = excluded.conninfo AND b.last_contact_at > pg_postmaster_start_time()
                          THEN b.last_error END,
        last_contact_at = CASE WHEN b.conninfo = excluded.conninfo THEN b.last_contact_at END;
END $$;
COMMENT ON FUNCTION outbox.bridge(text, interval) IS
'makes this database the sidecar of a source that has outbox-source.sql: a worker fetches the source''s events into
the log. A second call changes the arguments.

- `conninfo` is a libpq connection string without a password.
- `keep` is the least time for which the source keeps an event. It also keeps it until it is published or discarded.

Give another source a new sidecar, because this one would pass on its ce-source, routes and pauses';

CREATE FUNCTION outbox.unbridge() RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lease text := outbox.lease_state();
    unpublished bigint;
BEGIN
    PERFORM outbox.tell_relays();
    -- This comes first, because the worker stores no further page once the row is locked.
    WITH removed AS (DELETE FROM outbox.bridge_source WHERE true RETURNING 1)
    INSERT INTO outbox.removed_bridge SELECT clock_timestamp() FROM removed;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.bridge_copy_queues('[]');
    IF lease = 'held' THEN
        unpublished := (SELECT count(*) FROM outbox.bridge_outcomes() o WHERE o.outcome = 'unfinished');
        PERFORM outbox.bridge_drop();
        IF unpublished > 0 THEN
            RAISE WARNING USING MESSAGE = format('unpublished events left to the next sidecar: %s', unpublished),
                DETAIL = 'They were removed from this log, so only the source has them.',
                HINT = 'Keep the source until outbox.source_waiting(1) counts no event there.';
        END IF;
    ELSE
        PERFORM outbox.bridge_withhold();
    END IF;
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.unbridge() IS
'stops reading the source and publishing its events. The unpublished ones leave the log, and the next sidecar gets them
from the source. If the bridge is not active, they become dead letters instead: redrive them only if the source is lost.
Returns false if there is no bridge';

CREATE FUNCTION outbox.forget_bridge_alarm() RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE outbox.bridge_source SET rewound_at = NULL, trimmed_at = NULL WHERE rewound_at IS NOT NULL;
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.forget_bridge_alarm() IS
'ends the reason source_rewound of outbox.health(). Returns false if there was no alarm';

-- A source answers at least every 10 seconds.
CREATE VIEW outbox.bridge_status AS
SELECT b.conninfo, b.keep,
       CASE WHEN outbox.not_armed_because() IS NOT NULL THEN 'not armed'
            WHEN NOT b.last_error OPERATOR(pg_catalog.^@) 'another sidecar '
              OR greatest(coalesce(b.last_contact_at, b.bridged_at), pg_catalog.pg_postmaster_start_time())
                 < pg_catalog.clock_timestamp() - interval '30 s' THEN 'unreachable'
            WHEN (b.last_contact_at > pg_catalog.pg_postmaster_start_time()) IS NOT TRUE THEN 'starting'
            WHEN b.last_error IS NOT NULL THEN 'waiting'
            ELSE 'active' END AS state,
       b.last_contact_at, b.lag, b.trim_lag, b.events_read, b.events_refused, b.last_error, b.rewound_at, b.trimmed_at,
       outbox.bridge_is_saved() AS saved
FROM outbox.bridge_source b;
COMMENT ON VIEW outbox.bridge_status IS
'the state of the bridge, if this database is a sidecar';
COMMENT ON COLUMN outbox.bridge_status.conninfo IS 'the connection string of the source';
COMMENT ON COLUMN outbox.bridge_status.keep IS 'how long the source keeps an event at least';
COMMENT ON COLUMN outbox.bridge_status.state IS
'starting, active, waiting (another sidecar works), unreachable (an error, or no answer for 30 seconds), or not armed';
COMMENT ON COLUMN outbox.bridge_status.last_contact_at IS
'when the source last gave an answer, which a quiet source does at least every 10 seconds';
COMMENT ON COLUMN outbox.bridge_status.lag IS 'how far the reading was behind at that time; 0 if nothing waited';
COMMENT ON COLUMN outbox.bridge_status.trim_lag IS
'how far the removal of old events on the source is behind; events that must stay do not count';
COMMENT ON COLUMN outbox.bridge_status.events_read IS 'events that the bridge has added to the log';
COMMENT ON COLUMN outbox.bridge_status.events_refused IS 'how many of those it has refused, so that they become dead letters';
COMMENT ON COLUMN outbox.bridge_status.last_error IS 'why the last attempt to read failed; null if it worked';
COMMENT ON COLUMN outbox.bridge_status.rewound_at IS
'when the source was found to be set back, or possibly so, as after a failover; null after outbox.forget_bridge_alarm()';
COMMENT ON COLUMN outbox.bridge_status.trimmed_at IS
'no longer set, because a source removes only events that it knows to be finished';
COMMENT ON COLUMN outbox.bridge_status.saved IS
'whether the source has all routes, pauses, discards and erasures of this sidecar, so that they outlast it';

CREATE FUNCTION outbox.bridge_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT f.reason, f.detail, NULL::text FROM outbox.bridge_status b, LATERAL (VALUES
            ('source_unreachable', b.state = 'unreachable',
             format('the source has not been read %s: %s', coalesce('since ' || b.last_contact_at, 'yet'),
                    coalesce(b.last_error, 'it does not answer, or the bridge has no worker'))),
            ('sidecar_spare', b.state = 'waiting', b.last_error),
            ('source_rewound', b.rewound_at IS NOT NULL,
             format('at %s, the source may have been set back, so its unfinished events were read again',
                    b.rewound_at)),
            ('source_late', b.lag > outbox.lag_limit(), format('reading the source is %s behind', b.lag)),
            -- A sweep may begin only once an hour.
            ('source_late', b.trim_lag > interval '2 h', format('trimming the source is %s behind', b.trim_lag))
        ) f (reason, applies, detail)
        WHERE f.applies;
END $$;
COMMENT ON FUNCTION outbox.bridge_findings() IS 'what is wrong with the source, for outbox.health()';
CALL outbox.declare_reason('source_unreachable', 'critical', found_by => 'outbox.bridge_findings',
    section => 'Source unreachable', meaning => 'the bridge cannot read its source',
    remedy => 'Check the source, its kit and the connection string in outbox.bridge_status. The bridge keeps trying. '
              'If reads time out, check the source''s own health: they wait for its locks and its synchronous standby. '
              'To change the password or address of outbox-sidecar, restart it with a new OUTBOX_SOURCE.');
CALL outbox.declare_reason('sidecar_spare', 'warning', found_by => 'outbox.bridge_findings',
    section => 'Spare sidecar', meaning => 'another sidecar publishes the source''s events',
    remedy => 'No action is needed. This sidecar takes over when the other one stops.');
CALL outbox.declare_reason('source_rewound', 'warning', found_by => 'outbox.bridge_findings',
    section => 'Source rewound', meaning => 'published events may no longer exist on the source',
    remedy => 'Compare the consumers'' data with the source, repeat the erasures since its backup, '
              'then run SELECT outbox.forget_bridge_alarm();');
CALL outbox.declare_reason('source_late', 'warning', found_by => 'outbox.bridge_findings',
    section => 'Source is late', meaning => 'reading or trimming the source is behind',
    remedy => 'Look for another reason in this list, and at the load of the source.');

INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('monitor', 'SELECT', 'bridge_status', '1.2.0'), ('operator', 'EXECUTE', 'forget_bridge_alarm', '1.2.0');
