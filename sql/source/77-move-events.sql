-- ---------------------- routes, pauses and events in the move to the extension
-- When these run, the kit's schema is outbox_kit, and outbox is the extension's.

-- The extension publishes as soon as the move commits, so whatever would make that wrong must stop the move.
CREATE OR REPLACE FUNCTION outbox.source_check_move(saved jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    failures bigint := (SELECT count(*) FROM outbox_kit.source_failure);
    streams text[] := (SELECT i.streams FROM outbox_kit.source_identity i);
    stream text := current_setting('outbox.stream');
    source text := coalesce(nullif(outbox.event_source(), ''),
                            '/outbox/' || outbox.percent_encoded(current_database(), true));
BEGIN
    IF (SELECT r.claim > 0 AND clock_timestamp() - r.at BETWEEN '-30 s' AND '30 s'
        FROM outbox_kit.source_receipt r ORDER BY r.id DESC LIMIT 1) THEN
        RAISE object_in_use USING MESSAGE = 'cannot move to the extension while a sidecar reads this source',
            DETAIL = 'That sidecar may not have saved all its changes, and would publish the same events.',
            HINT = 'Stop all sidecars. If one was killed, wait 30 seconds. Then repeat the move.';
    ELSIF failures > 0 THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = 'cannot move to the extension while the source has dead letters',
            DETAIL = format('Dead letters that are not yet published or discarded: %s. '
                            'The events that they block would overtake them.', failures),
            HINT = 'Start a sidecar, and redrive or discard them. Stop it again, and repeat the move.';
    ELSIF EXISTS (SELECT FROM outbox_kit.source_request q WHERE q.state IN ('waiting', 'queued', 'running')) THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = 'cannot move to the extension while the source has unfinished requests',
            DETAIL = 'The extension would not carry them out.',
            HINT = 'Start a sidecar, and wait until outbox.requests shows their end. Stop it, and repeat the move.';
    ELSIF streams <> '{}' AND stream <> ALL (streams) THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = 'cannot move to the extension with another default stream',
            DETAIL = format('The sidecar had %s, and outbox.stream of this database is %s.',
                            array_to_string(streams, ' or '), stream),
            HINT = format('Give this database the outbox.* settings of the sidecar, and repeat the move in a new '
                          'session. If you want the new stream, first run SELECT outbox.source_confirm(%L);', stream);
    ELSIF saved->>'source' <> source THEN
        RAISE WARNING 'events get another ce-source after the move' USING
            DETAIL = format('The sidecar sent "%s", and this database sends "%s".', saved->>'source', source),
            HINT = 'To keep the old one, set outbox.cloudevents_source for this database.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_check_move IS
'part of outbox.source_move_events(): fails if the extension would publish events twice, out of order or elsewhere';

-- What has moved leaves the kit, so a second call moves nothing.
CREATE OR REPLACE FUNCTION outbox.source_move_events() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    saved jsonb;
    pending bigint[];
BEGIN
    IF to_regnamespace('outbox_kit') IS NULL OR NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'outbox') THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the extension has not replaced the kit',
            HINT = 'See docs/upgrading.md, "From the kit to the extension".';
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE feature_not_supported USING MESSAGE = 'the move to the extension needs isolation level READ COMMITTED',
            DETAIL = 'An older snapshot would miss the events of writers that the move waits for.',
            HINT = 'Begin it with BEGIN ISOLATION LEVEL READ COMMITTED.';
    END IF;
    -- This waits for a sidecar's call, and for the transactions that have enqueued.
    LOCK TABLE outbox_kit.source_version, outbox_kit.source_event IN EXCLUSIVE MODE;
    BEGIN
        saved := (SELECT convert_from(s.configuration, 'UTF8') FROM outbox_kit.source_state s);
    EXCEPTION WHEN untranslatable_character THEN
        RAISE untranslatable_character USING MESSAGE = 'cannot move the routes and pauses to this database''s encoding',
            DETAIL = format('The cause is: %s.', SQLERRM),
            HINT = 'On the sidecar, end that route or pause and make it again without the character, '
                   'in one transaction. Then repeat the move.';
    END;
    PERFORM outbox_kit.source_check_move(saved);

    PERFORM outbox.route(r.aggregate_type, r.stream, r.subject_template, r.partitions, r.stream_config)
    FROM jsonb_each(saved) e, jsonb_populate_record(NULL::outbox.routing, e.value) r
    WHERE e.key ^@ 'route ';
    PERFORM outbox.pause(p.aggregate_type, p.subject, p.reason)
    FROM jsonb_each(saved) e, jsonb_populate_record(NULL::outbox.pauses, e.value) p
    WHERE e.key ^@ 'pause ';
    UPDATE outbox_kit.source_state SET configuration = NULL WHERE true;

    pending := ARRAY(SELECT outbox_kit.source_unmoved_events());
    IF EXISTS (SELECT FROM outbox_kit.source_event e JOIN outbox.events newer USING (aggregate_type, aggregate_id)
               WHERE e.n = ANY (pending)) THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = 'cannot move the events of the kit after newer ones',
            DETAIL = 'The extension already has events of the same aggregates.',
            HINT = 'Roll back, and enqueue only after the move. If the newer events are committed, delete the '
                   'pending ones of their aggregates from outbox_kit.source_event.';
    END IF;
    INSERT INTO outbox.events (
        event_id, aggregate_type, aggregate_id, event_type, subject, payload, payload_text, payload_bytes, headers,
        occurred_at, priority, not_before, content_type, dataschema, aggregate_version)
    SELECT e.event_id, e.aggregate_type, e.aggregate_id, e.event_type, e.subject,
           -- The text of a captured row is not that of its jsonb value, and consumers get it unchanged.
           CASE WHEN j.is_canonical THEN body.text::jsonb END,
           CASE WHEN j.is_canonical IS NOT TRUE THEN body.text END,
           CASE e.payload_kind WHEN 'x' THEN e.payload END,
           e.headers, coalesce(e.occurred_at, e.created_at), e.priority, e.not_before, e.content_type, e.dataschema,
           e.aggregate_version
    FROM outbox_kit.source_event e,
         LATERAL (SELECT CASE e.payload_kind
             WHEN 'j' THEN convert_from(e.payload, 'UTF8')
             WHEN 't' THEN convert_from(e.payload, getdatabaseencoding()) END) body (text),
         LATERAL (SELECT CASE e.payload_kind WHEN 'j' THEN body.text::jsonb::text = body.text END) j (is_canonical)
    WHERE e.n = ANY (pending)
    ORDER BY e.n
    ON CONFLICT DO NOTHING;
    DELETE FROM outbox_kit.source_event e WHERE e.n = ANY (pending);
    PERFORM outbox_kit.source_move_queues();
END $$;
COMMENT ON FUNCTION outbox.source_move_events IS
'hands the routes, pauses, pending events and queues over to the extension';

CREATE OR REPLACE FUNCTION outbox.source_unmoved_events() RETURNS SETOF bigint
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    unfinished int8multirange := (SELECT range_agg(r.open) FROM outbox_kit.source_receipt r);
BEGIN
    RETURN QUERY
        SELECT e.n FROM outbox_kit.source_event e
        WHERE e.payload_kind <> 'e'
          AND (e.n <@ unfinished OR NOT outbox_kit.source_was_read(
                   (SELECT r FROM outbox_kit.source_receipt r ORDER BY r.id DESC LIMIT 1), e.n, e.xid));
END $$;
COMMENT ON FUNCTION outbox.source_unmoved_events IS
'the numbers of the kit''s events that are not published, discarded or erased';
