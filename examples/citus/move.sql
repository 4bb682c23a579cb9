-- Moves a shard and keeps the order of its aggregates. Run this on the coordinator, as a superuser, after nodes.sql.

-- Returns a node's last position. The event is rolled back, but it lets the positions jump if that is due.
CREATE FUNCTION all_nodes.draw_position(host text, port integer) RETURNS bigint LANGUAGE sql AS $f$
    SELECT all_nodes.run_on(host, port, $$DO 'BEGIN PERFORM outbox.enqueue(''shard'', ''move'', ''probe'', ''{}'');
        RAISE SQLSTATE ''UNDO1''; EXCEPTION WHEN SQLSTATE ''UNDO1'' THEN END'$$);
    SELECT all_nodes.run_on(host, port, 'SELECT last_value FROM outbox.position')::bigint;
$f$;

-- Ends a move, also one that has failed. The target publishes again when the source has published its events.
CREATE FUNCTION all_nodes.finish_move(source text, source_port integer, target text, target_port integer,
                                      timeout interval DEFAULT '5 min') RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtext('all_nodes.move_shard')), pg_stat_clear_snapshot();
    IF EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND state = 'active'
               AND starts_with(query, 'SELECT citus_move_shard_placement(')) THEN
        RAISE 'a shard is still being moved';
    END IF;
    IF all_nodes.run_on(source, source_port, format('SELECT outbox.flush(%L)', timeout)) <> 't' THEN
        RAISE 'node %:% still has pending events', source, source_port;
    END IF;
    PERFORM all_nodes.run_on(target, target_port, format(
        'SELECT count(outbox.resume()) FROM outbox.pauses WHERE reason = %L',
        format('shard move from %s:%s', source, source_port)));
END $$;

CREATE FUNCTION all_nodes.move_shard(shard bigint, source text, source_port integer, target text, target_port integer,
                                     timeout interval DEFAULT '5 min') RETURNS void LANGUAGE plpgsql AS $f$
DECLARE
    highest bigint;
    first   bigint;
BEGIN
    PERFORM pg_advisory_xact_lock(hashtext('all_nodes.move_shard'));
    IF EXISTS (SELECT FROM all_nodes.run($$SELECT count(*) = 0 AND outbox.not_armed_because() IS NULL
                                           FROM outbox.pauses WHERE aggregate_type IS NULL AND subject IS NULL$$)
               WHERE NOT success OR result <> 't') THEN
        RAISE 'a node is paused, is not armed or does not answer' USING HINT = 'See all_nodes.health().';
    END IF;

    -- Citus moves no shard while a new node lacks the reference tables.
    PERFORM all_nodes.run_on(n.host, n.port, 'SELECT replicate_reference_tables()')
    FROM all_nodes.list() n WHERE n.id = 0;

    -- Arming lets the target's positions jump to the clock. Each second of waiting puts them a million further ahead.
    highest := all_nodes.draw_position(source, source_port);
    PERFORM pg_sleep(1);
    PERFORM all_nodes.run_on(target, target_port, $$SELECT outbox.disarm('shard move')$$);
    PERFORM all_nodes.run_on(target, target_port, 'SELECT outbox.arm()');
    first := all_nodes.draw_position(target, target_port);
    IF first < highest + 500000 THEN
        RAISE 'the positions of the target are not ahead of those of the source' USING HINT = 'Check both clocks.';
    END IF;

    IF all_nodes.run_on(target, target_port, format('SELECT outbox.pause(reason => %L)',
                        format('shard move from %s:%s', source, source_port))) <> 't' THEN
        RAISE 'the target is already paused';
    END IF;
    BEGIN
        PERFORM all_nodes.run_on(n.host, n.port, format('SELECT citus_move_shard_placement(%s, %L, %s, %L, %s)',
                                                        shard, source, source_port, target, target_port))
        FROM all_nodes.list() n WHERE n.id = 0;
        IF all_nodes.draw_position(source, source_port) >= first THEN
            RAISE WARNING 'the source has overtaken the positions of the target, so ce-sequence may have fallen';
        END IF;
        PERFORM all_nodes.finish_move(source, source_port, target, target_port, timeout);
    EXCEPTION WHEN OTHERS THEN
        RAISE '%', SQLERRM USING DETAIL = 'The target stays paused.', HINT = format(
            'Remove the cause, and run: SELECT all_nodes.finish_move(%L, %s, %L, %s);',
            source, source_port, target, target_port);
    END;
END $f$;
