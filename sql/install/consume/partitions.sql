-- ------------------------------------------ subscriptions of partitioned streams

-- Each partition is a subscription of its own, with its own position and worker. Their column "route" ties them together.

CREATE FUNCTION outbox.routed_streams(stream text) RETURNS text[] LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.streams FROM outbox.routes r WHERE r.stream = $1 ORDER BY r.partitions = 1 DESC, r.partitions DESC LIMIT 1
$$;
COMMENT ON FUNCTION outbox.routed_streams(text) IS 'the streams that a name stands for in this database''s routes; null if no route has it';

-- Without a number of partitions, an existing subscription keeps its kind, and a new one follows this database's routes.
CREATE FUNCTION outbox.streams_to_subscribe(stream text, durable text, partitions integer) RETURNS text[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    members text[] := ARRAY(SELECT s.stream FROM outbox.subscription s WHERE s.route = stream AND s.durable = durable);
    wanted text[];
    obstacle text;
BEGIN
    IF partitions NOT BETWEEN 1 AND 64 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'partitions must be between 1 and 64', DETAIL = format('It is %s.', partitions),
            HINT = 'The view outbox.routes of the publishing database shows the number.';
    END IF;
    wanted := CASE WHEN partitions > 1 THEN ARRAY(SELECT stream || '_' || n::text FROM generate_series(0, partitions - 1) n)
                   WHEN partitions = 1 OR EXISTS (SELECT FROM outbox.subscription s WHERE s.stream = stream AND s.durable = durable) THEN ARRAY[stream]
                   WHEN members <> '{}' THEN array_remove(outbox.routed_streams(stream), stream) || members
                   ELSE coalesce(outbox.routed_streams(stream), ARRAY[stream]) END;
    obstacle := CASE WHEN wanted = ARRAY[stream] THEN CASE WHEN members <> '{}' THEN stream END
                     ELSE (SELECT min(s.stream) FROM outbox.subscription s
                           WHERE s.durable = durable AND s.stream = ANY (wanted || stream) AND s.route IS DISTINCT FROM stream) END;
    IF obstacle IS NOT NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('consumer "%s" is already subscribed to "%s" in another way', durable, obstacle),
            DETAIL = 'A subscription cannot change between one stream and partitions.',
            HINT = format('Once the route has changed and the subscription has caught up, call '
                          'outbox.unsubscribe(%L, %L), and subscribe again without from_now. In the same transaction, '
                          'restore any options that you have set with alter_subscription().', obstacle, durable);
    END IF;
    -- A partition that the route has lost may still hold messages, so it stays.
    RETURN ARRAY(SELECT DISTINCT unnest(wanted || members) ORDER BY 1);
END $$;
COMMENT ON FUNCTION outbox.streams_to_subscribe IS 'part of outbox.subscribe(): the stream itself, or its partitions';

-- A partition that never gets a worker would leave its aggregates behind while the others go on.
CREATE FUNCTION outbox.check_room_for_partitions() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    subscribed bigint := (SELECT count(*) FROM outbox.subscription);
    running bigint := (SELECT count(*) FROM outbox.subscription s WHERE NOT s.paused);
    -- The launcher and the relays need one worker each, and so does the launcher of logical replication.
    needed bigint := running + 2 + least(current_setting('max_logical_replication_workers')::integer, 1);
BEGIN
    IF subscribed > 32 THEN
        RAISE program_limit_exceeded USING MESSAGE = 'too many subscriptions', DETAIL = format('With one for each partition, there would be %s, and the limit is 32.', subscribed),
            HINT = 'Use fewer partitions, or subscribe to single partitions from several databases.';
    ELSIF needed > current_setting('max_worker_processes')::integer THEN
        RAISE configuration_limit_exceeded USING MESSAGE = 'too few background workers for all partitions',
            DETAIL = format('With one for each partition, %s subscriptions would run, and max_worker_processes is %s.', running, current_setting('max_worker_processes')),
            HINT = format('Raise max_worker_processes to at least %s, on standbys first, and restart. '
                          'See docs/workers.md.', needed);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_room_for_partitions() IS 'part of outbox.subscribe(): refuses partitions that cannot all run';

-- NATS 2.9 refuses a filter that has * where the stream's subjects have the partition's number.
CREATE FUNCTION outbox.partition_filter(filter text, route text, stream text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT replace(coalesce((SELECT head || '{partition}' || substr($1, length(head) + 2)
                             FROM outbox.routing r, split_part(r.subject_template, '{partition}', 1) head
                             WHERE r.stream = $2 AND r.partitions > 1 AND starts_with($1 || '.', head || '*.') LIMIT 1), $1),
                   '{partition}', substr($3, length($2) + 2))
$$;
COMMENT ON FUNCTION outbox.partition_filter IS 'part of outbox.subscribe(): the filter for the stream of one partition';

CREATE FUNCTION outbox.subscribe_partitions_for(
    caller oid, stream text, durable text, handler regproc, partitions integer, subject text, from_now boolean, ordered boolean,
    max_attempts integer, ack_wait interval, batch_size integer, run_as name)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    streams text[];
    route text;
    from_time timestamptz;
    member text;
    members integer[] := ARRAY(SELECT s.id FROM outbox.subscription s WHERE s.route = stream AND s.durable = durable);
BEGIN
    IF num_nulls(stream, durable, handler, from_now, ordered, max_attempts, ack_wait, batch_size) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'only subject and run_as may be null';
    END IF;
    PERFORM outbox.refuse_queue(durable, NULL);
    streams := outbox.streams_to_subscribe(stream, durable, partitions);
    route := CASE WHEN streams <> ARRAY[stream] THEN stream END;
    -- A partition that is added later begins when the others began, or it would skip what was published since the route changed.
    SELECT s.from_time INTO from_time FROM outbox.subscription s WHERE s.route = route AND s.durable = durable LIMIT 1;
    IF NOT FOUND AND from_now THEN
        from_time := clock_timestamp();
    END IF;
    FOREACH member IN ARRAY streams LOOP
        PERFORM outbox.subscribe_stream(caller, member, durable, handler, coalesce(outbox.partition_filter(subject, route, member), subject),
                                        from_time, ordered, max_attempts, ack_wait, batch_size, run_as, route);
    END LOOP;
    IF route IS NOT NULL THEN
        -- A partition that is added later gets the options that only alter_subscription() sets.
        UPDATE outbox.subscription s SET poison_policy = m.poison_policy, inbox = m.inbox, skip_markers = m.skip_markers
        FROM outbox.subscription m
        WHERE m.id = members[1] AND s.route = route AND s.durable = durable AND s.id <> ALL (members);
        PERFORM outbox.check_room_for_partitions();
    END IF;
    PERFORM outbox.check_filter(CASE WHEN route IS NULL THEN subject ELSE replace(subject, '{partition}', '*') END);
    PERFORM outbox.tell_consumers(true);
    IF outbox.not_armed_because() IS NOT NULL THEN
        RAISE NOTICE USING MESSAGE = 'the subscription will start once outbox is armed in this database',
            HINT = 'See outbox.arm().';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.subscribe_partitions_for IS 'what outbox.subscribe_partitions() does, for a caller whose rights it checks';
CALL outbox.fix_settings('outbox.subscribe_partitions_for');

CREATE FUNCTION outbox.subscribe_partitions(
    stream text, durable text, handler regproc, partitions integer, subject text DEFAULT NULL, from_now boolean DEFAULT false, ordered boolean DEFAULT true,
    max_attempts integer DEFAULT 10, ack_wait interval DEFAULT '30 s', batch_size integer DEFAULT 100, run_as name DEFAULT NULL)
RETURNS void LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.subscribe_partitions IS 'works like outbox.subscribe(), for all partitions of a route that another database has';

CREATE FUNCTION outbox.partition_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'subscription_stopped', format('subscription %s/%s does not read %s, where its route leads now', g.name, g.durable, string_agg(s, ', ' ORDER BY s)),
               CASE WHEN g.partitioned AND min(s) <> g.name AND g.durable NOT IN (SELECT q.name FROM outbox.queue q)
                    THEN 'Wait until the subscription has caught up, then repeat the call that created it, with any '
                         'options that you have changed since.'
                    WHEN g.durable IN (SELECT q.name FROM outbox.queue q)
                    THEN 'Wait until the subscription has caught up, then unsubscribe and subscribe again '
                         'without from_now.'
                    ELSE 'Wait until the subscription has caught up, then unsubscribe and subscribe again '
                         'without from_now. In the same transaction, restore any options that you have set with '
                         'alter_subscription().' END
        FROM (SELECT DISTINCT coalesce(t.route, t.stream) AS name, t.durable, t.route IS NOT NULL AS partitioned FROM outbox.subscription t
              WHERE t.handler IS NOT NULL OR t.durable IN (SELECT q.name FROM outbox.queue q)) g,
             unnest(outbox.routed_streams(g.name)) s
        WHERE NOT EXISTS (SELECT FROM outbox.subscription t WHERE t.stream = s COLLATE "C" AND t.durable = g.durable)
        GROUP BY g.name, g.durable, g.partitioned;
END $$;
COMMENT ON FUNCTION outbox.partition_findings() IS 'subscriptions that have not followed a change of partitions, for outbox.health()';

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('consumer', 'EXECUTE', 'subscribe_partitions', '1.1.0');
