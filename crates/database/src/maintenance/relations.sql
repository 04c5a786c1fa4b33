-- The relations to maintain. $1: the OIDs of the named tables, or none for all that the tenant's roles own. $2: the kind.
WITH RECURSIVE named (oid) AS (
    SELECT n::oid FROM pg_catalog.unnest($1::bigint[]) n
    UNION SELECT i.inhrelid FROM named JOIN pg_catalog.pg_inherits i ON i.inhparent = named.oid
        JOIN pg_catalog.pg_class child ON child.oid = i.inhrelid AND child.relispartition
), tables AS (
    SELECT c.oid, c.relkind, c.relispartition, c.relhassubclass FROM pg_catalog.pg_class c
    WHERE c.relkind IN ('r', 'm', 'p') AND c.relpersistence <> 't' AND CASE pg_catalog.cardinality($1::bigint[])
        WHEN 0 THEN pg_catalog.starts_with(pg_catalog.pg_get_userbyid(c.relowner), pg_catalog.current_database())
        ELSE c.oid IN (SELECT oid FROM named) END
), chosen (oid, is_valid, is_exclusion) AS (
    SELECT oid, true, false FROM tables WHERE $2 = 'vacuum' AND relkind <> 'p'
    UNION ALL
    -- ANALYZE of a partitioned table covers its partitions. Autovacuum never analyzes the parent.
    SELECT oid, true, false FROM tables t WHERE $2 = 'analyze' AND (relkind <> 'p' OR relhassubclass)
        AND NOT (relispartition AND t.oid IN (
            SELECT inhrelid FROM pg_catalog.pg_inherits WHERE inhparent IN (SELECT oid FROM tables)))
    UNION ALL
    SELECT i.indexrelid, i.indisvalid, i.indisexclusion FROM pg_catalog.pg_index i JOIN tables t ON t.oid = i.indrelid
    WHERE $2 = 'reindex' AND t.relkind <> 'p'
)
SELECT pg_catalog.format('%I.%I', n.nspname, c.relname), is_valid, is_exclusion
FROM chosen JOIN pg_catalog.pg_class c USING (oid) JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
ORDER BY 1
