-- The records of a database's past.
ALTER TABLE outbox.archives ADD COLUMN adopted boolean;

SELECT outbox.record_earlier_lineage();

-- The origin 1 meant the first timeline of any cluster. It now names the cluster, so that pg_upgrade changes it.
SELECT pg_catalog.setval('outbox.origin',
                         pg_catalog.hashtextextended(i.system || ' 00000001', 0) & (2 ^ 48 - 1)::bigint)
FROM outbox.identity i, outbox.origin o
WHERE o.last_value = 1 AND outbox.not_armed_because() IS NULL;
