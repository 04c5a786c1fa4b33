-- The largest tables of the session's database. If $1 is false, all sizes are estimates from pg_class.
WITH tables AS MATERIALIZED (
    SELECT oid, reltoastrelid, reltuples FROM pg_class
    WHERE relkind IN ('r', 'm') AND relpersistence <> 't' AND NOT relisshared),
heaps AS (
    SELECT oid AS owner, oid AS part FROM tables
    UNION ALL SELECT oid, reltoastrelid FROM tables WHERE reltoastrelid <> 0),
parts AS (
    SELECT owner, part FROM heaps
    UNION ALL SELECT owner, indexrelid FROM heaps JOIN pg_index ON indrelid = part),
estimates AS (
    SELECT owner, sum(relpages) * current_setting('block_size')::bigint AS bytes,
        sum(pg_stat_get_live_tuples(part) + pg_stat_get_dead_tuples(part)) FILTER (WHERE relkind <> 'i') AS tuples,
        bool_or(part IN (
            SELECT relation FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND relation IS NOT NULL
                AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))) AS is_locked
    FROM parts JOIN pg_class ON oid = part GROUP BY owner),
-- Measuring a table locks it and reads its files' sizes, so only those that may be among the largest are measured.
-- The counts of tuples find a table that has grown since pg_class was updated.
chosen AS (
    SELECT owner, bytes, $1 AND NOT is_locked AND least(
        row_number() OVER (ORDER BY bytes DESC, owner DESC),
        row_number() OVER (ORDER BY tuples DESC, bytes DESC, owner DESC)) <= 250 AS is_measured
    FROM estimates),
-- Partitions count towards their table.
sizes AS MATERIALIZED (
    SELECT coalesce(pg_partition_root(oid)::oid, oid) AS root, NOT bool_and(is_measured) AS is_estimate,
        sum(CASE WHEN is_measured THEN pg_total_relation_size(oid) ELSE bytes END)::bigint AS bytes,
        (sum(reltuples::float8) FILTER (WHERE reltuples >= 0))::bigint AS estimated_rows
    FROM tables JOIN chosen ON owner = oid GROUP BY 1)
SELECT format('%I.%I', nspname, relname), bytes, is_estimate, estimated_rows, count(*) OVER ()
FROM sizes JOIN pg_class c ON c.oid = root JOIN pg_namespace n ON n.oid = relnamespace
-- PostgreSQL's and Reeve's own tables matter only when they have grown, as pg_largeobject can.
WHERE bytes IS NOT NULL AND (root >= 16384 AND nspname !~ '^_reeve(_|$)' OR bytes > 16 * 1024 * 1024)
ORDER BY bytes DESC, is_estimate, nspname, relname LIMIT 20
