-- ------------------------------------- what the source's operators ask for
-- The source's half is sql/source/53-requests.sql. src/bridge/README.md explains both, and the rule ONCE.

-- A row outlasts its report, because a failover of the source can lose that.
CREATE TABLE outbox.bridge_call (
    request_id uuid        PRIMARY KEY,
    action     text        NOT NULL,
    state      text        NOT NULL,               -- done or failed
    outcome    jsonb       NOT NULL,
    is_due     boolean     NOT NULL DEFAULT true,  -- the source waits for the outcome
    called_at  timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp()
);
CREATE INDEX bridge_call_due ON outbox.bridge_call (called_at) WHERE is_due;
COMMENT ON TABLE outbox.bridge_call IS 'the requests that this sidecar has carried out in the last 30 days';

CREATE FUNCTION outbox.bridge_call_for(action text, arguments jsonb, requested_by name) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    a record;
BEGIN
    SELECT * INTO a FROM jsonb_to_record(arguments) x (
        reason text, subject text, event_id uuid, aggregate_type text, aggregate_id text, event_type text,
        error_code integer, failed_after timestamptz, failed_before timestamptz, max_events bigint, batch_id uuid,
        stream text);
    CASE action
    WHEN 'pause' THEN
        IF NOT outbox.pause(a.aggregate_type, a.subject, a.reason) THEN
            RETURN false;
        END IF;
        UPDATE outbox.pauses p SET paused_by = requested_by
        WHERE (p.aggregate_type, p.subject) IS NOT DISTINCT FROM (a.aggregate_type, a.subject);
        RETURN true;
    WHEN 'resume' THEN
        RETURN outbox.resume(a.aggregate_type, a.subject);
    WHEN 'redrive' THEN
        RETURN outbox.redrive(a.event_id, a.aggregate_type, a.aggregate_id, a.event_type, a.error_code, a.failed_after,
                              a.failed_before, a.max_events);
    WHEN 'discard' THEN
        RETURN outbox.discard(a.reason, a.event_id, a.aggregate_type, a.aggregate_id, a.event_type, a.error_code,
                              a.failed_after, a.failed_before, a.max_events);
    WHEN 'replay_cancel' THEN
        RETURN outbox.replay_cancel(a.batch_id);
    WHEN 'replay_resume' THEN
        RETURN outbox.replay_resume(a.batch_id);
    WHEN 'forget_loss' THEN
        RETURN outbox.forget_loss(a.stream);
    WHEN 'forget_bridge_alarm' THEN
        RETURN outbox.forget_bridge_alarm();
    WHEN 'reset_stats' THEN
        PERFORM outbox.reset_stats();
        RETURN NULL;
    ELSE
        RAISE feature_not_supported USING MESSAGE = format('the sidecar does not know the request "%s"', action);
    END CASE;
END $$;
COMMENT ON FUNCTION outbox.bridge_call_for IS 'calls the function that a request names, and returns its result';

-- The source repeats a request until it has the outcome. An error ends only its own request.
CREATE FUNCTION outbox.bridge_carry_out(requests jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    r record;
    asked jsonb;
    detail text;
    hint text;
BEGIN
    DELETE FROM outbox.bridge_call c WHERE c.called_at < clock_timestamp() - interval '30 days' AND NOT c.is_due;
    FOR r IN SELECT * FROM jsonb_to_recordset(requests) x (request_id uuid, action text, call text, job text) LOOP
        UPDATE outbox.bridge_call c SET is_due = true WHERE c.request_id = r.request_id;
        CONTINUE WHEN FOUND;
        BEGIN
            asked := outbox.from_hex(r.call);
            IF r.action = 'replay' THEN
                PERFORM outbox.take_up_replay(outbox.requested_replay(r.request_id, asked));
                CONTINUE;
            END IF;
            PERFORM outbox.take_up_replay(outbox.from_hex(r.job)::jsonb) WHERE r.job IS NOT NULL;
            INSERT INTO outbox.bridge_call
            SELECT r.request_id, r.action, 'done', jsonb_build_object('result', result)
            FROM outbox.bridge_call_for(r.action, asked->'arguments', asked->>'requested_by') result;
        EXCEPTION WHEN OTHERS THEN
            GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT;
            INSERT INTO outbox.bridge_call
            VALUES (r.request_id, r.action, 'failed',
                    jsonb_build_object('last_error', outbox.whole_error(SQLERRM, detail, hint)));
        END;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.bridge_carry_out IS 'for the bridge''s worker: carries out the requests of an answer';

-- Unfinished replays come before the others, of which a sidecar may have many when it first reports them.
CREATE FUNCTION outbox.bridge_request_outcomes() RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (
        SELECT jsonb_agg(jsonb_build_object('request_id', o.request_id, 'action', o.action, 'state', o.state,
                                            'outcome', encode(convert_to(o.outcome::text, 'UTF8'), 'hex'),
                                            'version', o.version, 'is_planned', o.is_planned))
        FROM (SELECT c.request_id, c.action, c.state, c.outcome, NULL AS version, false AS is_planned
              FROM outbox.bridge_call c WHERE c.is_due
              UNION ALL
              (SELECT j.batch_id, 'replay', j.state, outbox.replay_record(j, h.step), j.xmin::text,
                      h.step IS NULL AND j.state IN ('queued', 'running')
               FROM outbox.replay_job j LEFT JOIN outbox.handed_replay h USING (batch_id)
               WHERE j.source <> 'verify' AND h.reported IS DISTINCT FROM j.xmin::text
                 AND NOT EXISTS (SELECT FROM outbox.bridge_call c WHERE c.request_id = j.batch_id)
               ORDER BY j.state = 'done' LIMIT 1000)) o);
END $$;
COMMENT ON FUNCTION outbox.bridge_request_outcomes IS
'part of outbox.bridge_report(): the outcomes of requests, and the replays that have changed';

CREATE FUNCTION outbox.bridge_note_requests(outcomes jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE outbox.bridge_call c SET is_due = false FROM jsonb_to_recordset(outcomes) o (request_id uuid)
    WHERE c.request_id = o.request_id;
    INSERT INTO outbox.handed_replay (batch_id, reported)
    SELECT o.request_id, o.version FROM jsonb_to_recordset(outcomes) o (request_id uuid, version text)
    WHERE o.version IS NOT NULL
    ON CONFLICT (batch_id) DO UPDATE SET reported = excluded.reported;
    UPDATE outbox.handed_replay h SET may_send = true
    FROM jsonb_to_recordset(outcomes) o (request_id uuid, is_planned boolean)
    WHERE h.batch_id = o.request_id AND o.is_planned AND NOT h.may_send;
    IF FOUND THEN
        PERFORM outbox.tell_replayers();
    END IF;
END $$;
COMMENT ON FUNCTION outbox.bridge_note_requests IS
'part of outbox.bridge_advance(): notes that the source has recorded these outcomes';

-- ONCE: another sidecar may have carried out these requests, and later ones. A pause that stayed would be saved as a
-- change of this sidecar's, and so would the end of one. outbox.bridge_drop() undoes an unreported redrive, and the
-- source decides on the state of each replay. So those requests must be carried out again if they come.
CREATE FUNCTION outbox.bridge_drop_requests() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM outbox.bridge_call c WHERE c.is_due AND c.action IN ('pause', 'resume')) THEN
        DELETE FROM outbox.pauses WHERE true;
        INSERT INTO outbox.pauses
        SELECT (jsonb_populate_record(NULL::outbox.pauses, e.value)).*
        FROM outbox.bridge_saved s, jsonb_each(s.configuration) e WHERE e.key ^@ 'pause ';
        PERFORM outbox.tell_relays();
    END IF;
    DELETE FROM outbox.bridge_call c
    WHERE c.is_due AND c.action IN ('pause', 'resume', 'redrive') OR c.action IN ('replay_cancel', 'replay_resume');
    -- The rest is reported only if the source asks again, because by then this sidecar has read their events again.
    UPDATE outbox.bridge_call c SET is_due = false WHERE c.is_due;
END $$;
COMMENT ON FUNCTION outbox.bridge_drop_requests IS
'for the bridge''s worker: takes back the requests whose outcomes the source may lack';
