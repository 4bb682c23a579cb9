-- ------------------------------------- the columns of known outbox tables

-- A preset finds its columns by name, whatever their case and underscores: "OccurredOnUtc" is occurred_on_utc.
CREATE FUNCTION outbox.adoption_column("table" regclass, VARIADIC names text[])
RETURNS text LANGUAGE sql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
    SELECT quote_ident(a.attname)
    FROM unnest($2) WITH ORDINALITY n(name, nr)
    JOIN pg_attribute a ON replace(lower(a.attname), '_', '') = n.name
    WHERE a.attrelid = $1 AND a.attnum > 0 AND NOT a.attisdropped
    ORDER BY n.nr, a.attnum LIMIT 1;
$$;
COMMENT ON FUNCTION outbox.adoption_column(regclass, text[]) IS
'the table''s first column with one of these names, which are in lower case without underscores, quoted; NULL if there is none';

-- Spring Modulith writes a row for each listener of an event. The one that externalizes is DelegatingEventExternalizer,
-- or EventExternalizerModuleListener from 2.1 on.
CREATE FUNCTION outbox.adoption_spring_listener("table" regclass)
RETURNS text LANGUAGE sql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
    SELECT outbox.adoption_column($1, 'listenerid')
           || ' LIKE ''org.springframework.modulith.events.support.%Externalizer%.externalize(%''';
$$;
COMMENT ON FUNCTION outbox.adoption_spring_listener(regclass) IS
'part of outbox.adopt(): the condition for the rows that Spring Modulith externalizes';

-- What each project's rows mean, as expressions over the columns; NULL: not known from the row.
CREATE FUNCTION outbox.adoption_preset(
    "table" regclass, preset text,
    OUT aggregate_type text, OUT aggregate_id text, OUT event_type text, OUT payload text, OUT event_id text, OUT occurred_at text,
    OUT not_before text, OUT content_type text, OUT condition text, OUT sort text, OUT mark text, OUT required text[], OUT sure boolean)
LANGUAGE plpgsql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    processed text;
    completion text;
    locked text;
    id text := outbox.adoption_column("table", 'id');
    message_id text := outbox.adoption_column("table", 'messageid');
    id_type regtype;
    id_sequence text;
    name text := quote_literal((SELECT c.relname FROM pg_class c WHERE c.oid = "table"));
BEGIN
    IF preset IS NULL THEN
        RETURN;
    END IF;
    -- whether a row that is there tells by itself that nobody has published it
    sure := true;
    event_id := id;
    SELECT a.atttypid, pg_get_serial_sequence("table"::text, a.attname) INTO id_type, id_sequence
    FROM pg_attribute a WHERE a.attrelid = "table" AND quote_ident(a.attname) = id;
    -- Where a row tells no aggregate, each is its own: writers of one aggregate wait for each other until they commit,
    -- which an application that never had that doesn't expect.
    CASE preset
    WHEN 'debezium' THEN
        aggregate_type := outbox.adoption_column("table", 'aggregatetype');
        aggregate_id := outbox.adoption_column("table", 'aggregateid');
        event_type := outbox.adoption_column("table", 'type', 'eventtype');
        payload := outbox.adoption_column("table", 'payload');
        occurred_at := outbox.adoption_column("table", 'timestamp', 'createdat');
        sure := false;
        required := ARRAY['aggregatetype', 'aggregateid', 'type', 'payload'];
    WHEN 'ef-core' THEN
        aggregate_type := name;
        aggregate_id := id;
        -- Rows with the same event id make one event, so MessageId counts only if it cannot repeat.
        IF id_type IS DISTINCT FROM 'uuid'::regtype AND EXISTS (
            SELECT FROM pg_index i
            JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0]
            WHERE i.indrelid = "table" AND quote_ident(a.attname) = message_id
              AND i.indisunique AND i.indisvalid AND i.indnkeyatts = 1 AND i.indpred IS NULL)
        THEN
            event_id := message_id;
        END IF;
        event_type := outbox.adoption_column("table", 'type', 'eventtype');
        payload := outbox.adoption_column("table", 'content', 'payload', 'data', 'eventdata');
        occurred_at := outbox.adoption_column("table", 'occurredonutc', 'occurredon', 'occurredatutc', 'occurredat', 'createdonutc', 'createdatutc',
                                              'createdutc', 'createdat', 'creationdate');
        processed := outbox.adoption_column("table", 'processedonutc', 'processedon', 'processedatutc', 'processedat', 'processeddate', 'sentutc', 'sentat');
        required := ARRAY['id', 'type', 'content', 'processed_on_utc'];
    WHEN 'masstransit' THEN
        aggregate_type := name;
        -- the unit in which MassTransit keeps the order
        aggregate_id := 'coalesce(' || outbox.adoption_column("table", 'outboxid') || ', ' || outbox.adoption_column("table", 'inboxmessageid') || ')';
        event_type := 'left(split_part(' || outbox.adoption_column("table", 'messagetype') || ', '';'', 1), 255)';
        payload := outbox.adoption_column("table", 'body');
        content_type := outbox.adoption_column("table", 'contenttype');
        event_id := message_id;
        occurred_at := outbox.adoption_column("table", 'senttime');
        not_before := outbox.adoption_column("table", 'enqueuetime');
        -- A scheduled message must not hold up the others of its transaction.
        IF num_nulls(not_before, aggregate_id, event_id) = 0 THEN
            aggregate_id := format('CASE WHEN %s IS NULL THEN (%s)::text ELSE %s::text END',
                                   not_before, aggregate_id, event_id);
        END IF;
        -- A consumer's response is awaited on the bus. The consumer sends it even if the delivery service is off.
        condition := outbox.adoption_column("table", 'inboxmessageid') || ' IS NULL OR '
                     || outbox.adoption_column("table", 'requestid') || ' IS NULL';
        sort := outbox.adoption_column("table", 'sequencenumber');
        mark := 'delete';
        required := ARRAY['outbox_id', 'inbox_message_id', 'message_type', 'body'];
    WHEN 'wolverine' THEN
        aggregate_type := name;
        aggregate_id := event_id;
        event_type := outbox.adoption_column("table", 'messagetype');
        payload := outbox.adoption_column("table", 'body');
        -- An envelope begins with the time at which it was sent: eight bytes, the lowest first.
        SELECT string_agg(format('substr(%s, %s, 1)', payload, byte), ' || ' ORDER BY byte DESC) || ', ctid' INTO sort
        FROM pg_attribute a, generate_series(1, 8) byte
        WHERE a.attrelid = "table" AND quote_ident(a.attname) = payload AND a.atttypid = 'bytea'::regtype;
        mark := 'delete';
        required := ARRAY['id', 'message_type', 'body'];
    WHEN 'spring-modulith' THEN
        aggregate_type := name;
        aggregate_id := event_id;
        event_type := outbox.adoption_column("table", 'eventtype');
        payload := outbox.adoption_column("table", 'serializedevent');
        occurred_at := outbox.adoption_column("table", 'publicationdate');
        processed := outbox.adoption_column("table", 'completiondate');
        condition := outbox.adoption_spring_listener("table");
        -- From 2.0 on, a row counts as incomplete until its status says otherwise.
        SELECT quote_ident(a.attname) || ' = ''COMPLETED''' INTO completion
        FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
        WHERE a.attrelid = "table" AND lower(a.attname) = 'status' AND t.typcategory IN ('S', 'E');
        required := ARRAY['id', 'listener_id', 'event_type', 'serialized_event', 'completion_date'];
    WHEN 'pg-transactional-outbox' THEN
        aggregate_type := outbox.adoption_column("table", 'aggregatetype');
        aggregate_id := outbox.adoption_column("table", 'aggregateid');
        event_type := outbox.adoption_column("table", 'messagetype');
        payload := outbox.adoption_column("table", 'payload');
        occurred_at := outbox.adoption_column("table", 'createdat');
        processed := outbox.adoption_column("table", 'processedat');
        condition := outbox.adoption_column("table", 'abandonedat') || ' IS NULL';
        -- A row that is not scheduled has a time in 1970.
        locked := outbox.adoption_column("table", 'lockeduntil');
        not_before := 'CASE WHEN ' || locked || ' > clock_timestamp() THEN ' || locked || ' END';
        required := ARRAY['aggregate_type', 'aggregate_id', 'message_type', 'payload', 'processed_at'];
    ELSE
        RAISE invalid_parameter_value USING MESSAGE = format('there is no preset "%s"', preset),
            HINT = 'Presets are debezium, ef-core, masstransit, wolverine, spring-modulith and pg-transactional-outbox; or map the columns yourself.';
    END CASE;
    -- The time comes first: a key that was added later has numbered the older rows in their physical order.
    -- Writers may take numbers without a sequence in blocks, so these only settle equal times.
    sort := CASE
        WHEN sort IS NOT NULL THEN sort
        WHEN id_sequence IS NOT NULL THEN concat_ws(', ', occurred_at, id)
        WHEN id_type IN ('integer'::regtype, 'bigint'::regtype) AND occurred_at IS NOT NULL
            THEN concat_ws(', ', occurred_at, id)
        ELSE concat_ws(', ', occurred_at, 'ctid') END;
    IF preset IN ('ef-core', 'spring-modulith', 'pg-transactional-outbox') THEN
        condition := concat_ws(' AND ', processed || ' IS NULL', condition);
        mark := processed || ' = pg_catalog.clock_timestamp()' || coalesce(', ' || completion, '');
        sure := processed IS NOT NULL;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.adoption_preset(regclass, text) IS
'what outbox.adopt() takes a preset''s columns for: expressions over a row; required: columns that such a table has';

CREATE FUNCTION outbox.adoption_advise("table" regclass, preset text, has_preset_condition boolean)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    has_only_others boolean;
BEGIN
    IF preset = 'masstransit' THEN
        RAISE NOTICE 'MassTransit''s table OutboxState grows while its delivery service is off'
            USING HINT = 'Schedule the clean-up in docs/reference/frameworks.md, "MassTransit".';
    ELSIF preset = 'spring-modulith' AND has_preset_condition THEN
        EXECUTE format('SELECT EXISTS (SELECT FROM %1$s) AND NOT EXISTS (SELECT FROM %1$s WHERE %2$s)',
                       "table", coalesce(outbox.adoption_spring_listener("table"), 'true')) INTO has_only_others;
        IF has_only_others THEN
            RAISE WARNING 'no row of table % belongs to a listener that the preset forwards', "table" USING
                DETAIL = 'It forwards the rows of EventExternalizerModuleListener and DelegatingEventExternalizer.',
                HINT = 'Enable event externalization, or pass a condition that selects your listener''s open rows.';
        END IF;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.adoption_advise IS 'part of outbox.adopt(): tells the caller what a preset leaves undone';

CREATE FUNCTION outbox.adoption_advise_ef_core("table" regclass, has_preset_event_id boolean, has_aggregates boolean)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    message_id text := outbox.adoption_column("table", 'messageid');
    event_id text := (outbox.adoption_preset("table", 'ef-core')).event_id;
    uuid_columns text[] := ARRAY(
        SELECT quote_ident(a.attname) FROM pg_attribute a WHERE a.attrelid = "table" AND a.atttypid = 'uuid'::regtype);
BEGIN
    IF has_preset_event_id AND message_id = ANY (uuid_columns) AND (event_id = ANY (uuid_columns)) IS NOT TRUE THEN
        RAISE NOTICE 'column % of table % is not used as the event''s id', message_id, "table" USING
            DETAIL = 'It has no unique index of its own, and rows with the same id would make only one event.',
            HINT = format('If each row has its own value, add that index or pass event_id => %L, and adopt again. '
                          'See docs/migrating.md, "Change an adoption".', message_id);
    END IF;
    IF NOT has_aggregates THEN
        RETURN;
    END IF;
    IF EXISTS (SELECT FROM pg_constraint k
               JOIN pg_attribute a ON a.attrelid = k.conrelid AND a.attnum = k.conkey[1]
               WHERE k.conrelid = "table" AND k.contype = 'p' AND a.atttypid = 'uuid'::regtype) THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = format('the events of one save to table %s would be out of order', "table"),
            DETAIL = 'EF Core sorts its INSERTs by the primary key, which is a uuid.',
            HINT = 'Give the table a numeric key, as docs/migrating.md shows under "EF Core". '
                   'If the events need no order, leave out aggregate_id.';
    END IF;
    RAISE NOTICE 'writers of table % now lock aggregates, and can deadlock', "table" USING
        DETAIL = 'EF Core sorts the tables of a save by name, so it may lock an aggregate before its row.',
        HINT = 'Save the rows, and then the messages, in one transaction. See docs/migrating.md, "EF Core".';
END $$;
COMMENT ON FUNCTION outbox.adoption_advise_ef_core IS
'part of outbox.adopt(): refuses a key that shuffles events, and tells the caller of an unused MessageId and of deadlocks';

-- They run as their caller.
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{adoption_column, adoption_preset}'::name[]);
-- These are public, because a role may have got its privileges by hand under an earlier release.
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_spring_listener, adoption_advise}'::name[]), '1.4.0';
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'adoption_advise_ef_core', NULL, '1.5.0');
