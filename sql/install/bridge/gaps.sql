-- ------------------------------------- what other sidecars have published

CREATE TABLE outbox.bridge_gap (
    after    bigint      NOT NULL,     -- other sidecars had the positions above this one,
    up_to    bigint      PRIMARY KEY,  -- up to this one
    began_at timestamptz NOT NULL,
    ended_at timestamptz NOT NULL
);
COMMENT ON TABLE outbox.bridge_gap IS
'one row for each takeover by this sidecar: the positions and the time of which its log may lack events';
SELECT pg_catalog.pg_extension_config_dump('outbox.bridge_gap', '');

-- "held" has the reserved position and the time of this sidecar's previous receipt. Without one, the gap begins
-- where the log ends. The caller has moved the sequence above the positions of the other sidecars.
CREATE FUNCTION outbox.bridge_record_gap(held jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    newest record;
    gap outbox.bridge_gap;
BEGIN
    SELECT l.position, l.created_at INTO newest FROM outbox.log l ORDER BY l.position DESC LIMIT 1;
    gap.after := coalesce((held->>'reserved')::bigint, newest.position, 0);
    gap.up_to := pg_sequence_last_value('outbox.position');
    gap.began_at := coalesce((held->>'at')::timestamptz, newest.created_at, '-infinity');
    gap.ended_at := clock_timestamp();
    INSERT INTO outbox.bridge_gap SELECT gap.* WHERE gap.after < gap.up_to ON CONFLICT DO NOTHING;
END $$;
COMMENT ON FUNCTION outbox.bridge_record_gap IS 'for the bridge''s worker: records that it follows another sidecar';

-- A range without a start begins with the oldest event of the log. So a gap before that event only gives a warning,
-- which ends when retention has removed later events.
CREATE FUNCTION outbox.check_takeovers(
    from_position bigint, to_position bigint, from_time timestamptz, to_time timestamptz, has_start boolean,
    only_warn boolean DEFAULT false)
RETURNS void LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    gap outbox.bridge_gap;
    held jsonb := (SELECT b.progress->'held' FROM outbox.bridge_source b);
    lack text;
    facts text;
    remedy text;
BEGIN
    -- What has happened since this sidecar's last receipt is recorded only when it gets the lease again.
    IF outbox.lease_state() <> 'held'
        AND (to_position <= (held->>'reserved')::bigint OR to_time <= (held->>'at')::timestamptz) IS NOT TRUE THEN
        IF only_warn THEN
            RAISE WARNING USING MESSAGE = 'other sidecars may have published later events',
                DETAIL = 'This sidecar does not hold the lease of its source.',
                HINT = 'Use the sidecar whose state in outbox.bridge_status is active.';
        ELSE
            PERFORM outbox.require_lease();
        END IF;
    END IF;
    SELECT * INTO gap FROM outbox.bridge_gap g
    WHERE (g.up_to < from_position OR g.after >= to_position OR g.ended_at < from_time OR g.began_at > to_time)
          IS NOT TRUE
      AND (has_start OR NOT EXISTS (SELECT FROM outbox.purges p WHERE p.events > 0 AND p.last_position > g.up_to))
    ORDER BY g.up_to DESC LIMIT 1;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    lack := format('other sidecars may have published events between positions %s and %s', gap.after + 1, gap.up_to);
    facts := format('This sidecar took over at %s, and does not have their events.', gap.ended_at);
    remedy := format('Give from_position => %s for the events since then. '
                     'See docs/managed.md, "Replays after a takeover".', gap.up_to + 1);
    IF NOT only_warn AND (has_start OR (SELECT min(l.position) FROM outbox.log l) <= gap.after) THEN
        RAISE no_data_found USING MESSAGE = lack, DETAIL = facts, HINT = remedy;
    END IF;
    RAISE WARNING USING MESSAGE = lack, DETAIL = facts, HINT = remedy;
END $$;
COMMENT ON FUNCTION outbox.check_takeovers IS
'fails if another sidecar may have been active in this range of positions and times. A null leaves that end open';

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('reader', 'EXECUTE', 'check_takeovers', '1.4.0'),
    ('owner', 'ALL', 'bridge_gap', '1.4.0'),
    ('owner', 'ALL', 'bridge_record_gap', '1.4.0');
