-- Carries out Citus's rebalancing plan, one move at a time. Run it with psql on the coordinator, as a superuser.
-- A move takes the colocated shards along, so only one table of each group is listed.

\set ON_ERROR_STOP on
SELECT format('SELECT all_nodes.move_shard(%s, %L, %s, %L, %s)',
              shardid, sourcename, sourceport, targetname, targetport)
FROM get_rebalance_table_shards_plan()
WHERE table_name::oid IN (SELECT min(logicalrelid::oid) FROM pg_dist_partition GROUP BY colocationid)
\gexec
