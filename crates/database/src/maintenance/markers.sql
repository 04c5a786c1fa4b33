-- For the relation named $1 and each of its partitions, a value that a maintenance statement changes. $2 chooses the
-- value: the file, the last analyze time or the last vacuum time. The relation is given by name, because a concurrent
-- reindex changes the OID. The partitions come from pg_inherits, because pg_partition_tree would lock them.
WITH RECURSIVE tree (oid) AS (
    SELECT $1::text::regclass::oid
    UNION SELECT c.oid FROM tree JOIN pg_catalog.pg_inherits i ON i.inhparent = tree.oid
        JOIN pg_catalog.pg_class c ON c.oid = i.inhrelid
    WHERE c.relispartition AND (c.relkind = 'r' OR c.relkind = 'p' AND c.relhassubclass)
)
SELECT pg_catalog.format('%I.%I', n.nspname, c.relname), CASE $2
    WHEN 'file' THEN c.relfilenode::text
    WHEN 'analyze' THEN pg_catalog.pg_stat_get_last_analyze_time(c.oid)::text
    ELSE pg_catalog.pg_stat_get_last_vacuum_time(c.oid)::text END
FROM tree JOIN pg_catalog.pg_class c USING (oid) JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
