-- Grants, health(), flush() and repairs over all nodes. Run this on the coordinator, as a superuser.

CREATE SCHEMA all_nodes;

-- Disabled nodes are included, because they may still have events. So is a coordinator that is not registered.
CREATE FUNCTION all_nodes.list(OUT id integer, OUT host text, OUT port integer) RETURNS SETOF record LANGUAGE sql AS $$
    SELECT groupid, nodename, nodeport FROM pg_dist_node WHERE noderole = 'primary'
    UNION ALL
    SELECT 0, current_setting('citus.local_hostname'), current_setting('port')::integer
    WHERE NOT EXISTS (SELECT FROM pg_dist_node WHERE noderole = 'primary' AND groupid = 0)
$$;

-- The command runs and commits in a session of its own. It may return one value.
CREATE FUNCTION all_nodes.run_on(host text, port integer, command text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    answer record;
BEGIN
    SELECT * INTO STRICT answer FROM master_run_on_worker(ARRAY[host], ARRAY[port], ARRAY[command], false);
    IF answer.success IS NOT TRUE THEN
        RAISE 'node %:%: %', host, port, answer.result;
    END IF;
    RETURN answer.result;
END $$;

CREATE FUNCTION all_nodes.run(command text, OUT node text, OUT success boolean, OUT result text)
RETURNS SETOF record LANGUAGE sql AS $$
    SELECT r.node_name || ':' || r.node_port, r.success, r.result
    FROM (SELECT array_agg(host), array_agg(port), array_agg(command) FROM all_nodes.list()) n (hosts, ports, commands),
         master_run_on_worker(n.hosts, n.ports, n.commands, true) r
$$;

-- Gives each node a source of its own, and the role its rights. Citus must not pass these commands on.
CREATE FUNCTION all_nodes.prepare(producer name, source text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM all_nodes.run_on(n.host, n.port, format('DO %L', format(
        'BEGIN SET LOCAL citus.enable_ddl_propagation = off; PERFORM outbox.grant_producer(%L);
               ALTER DATABASE %I SET outbox.cloudevents_source = %L; END',
        producer, current_database(), source || '/' || n.id)))
    FROM all_nodes.list() n;
END $$;

CREATE FUNCTION all_nodes.health(OUT node text, OUT verdict text, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE sql AS $$
    SELECT r.node, h.*
    FROM all_nodes.run('SELECT jsonb_agg(h) FROM outbox.health() h') r,
         jsonb_to_recordset(CASE WHEN r.success THEN r.result::jsonb ELSE jsonb_build_array(
             jsonb_build_object('verdict', 'critical', 'reason', 'no_answer', 'detail', r.result)) END)
         h (verdict text, reason text, detail text, remedy text)
$$;

CREATE FUNCTION all_nodes.flush(timeout interval DEFAULT '30 s') RETURNS boolean LANGUAGE sql AS $$
    SELECT bool_and(success AND result = 't') FROM all_nodes.run(format('SELECT outbox.flush(%L)', timeout))
$$;

CREATE FUNCTION all_nodes.repair(OUT node text, OUT success boolean, OUT result text)
RETURNS SETOF record LANGUAGE sql AS $$
    SELECT * FROM all_nodes.run('SELECT jsonb_agg(v) FROM outbox.verify(repair => true) v')
$$;
