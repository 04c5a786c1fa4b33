-- A psql script that prints a line `STATE|TABLE` for each table. Any committed write changes a table's state, because
-- a new row version has a new xmin and a deletion changes the count. It needs no privilege that pg_dump does not need.
BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY;
SET LOCAL search_path = pg_catalog;
SET LOCAL statement_timeout = 0;
SELECT CASE
        WHEN c.relpersistence = 'u' AND pg_is_in_recovery() THEN format('SELECT ''unreadable'', %L', c.oid::regclass)
        -- A transaction holds this lock from its first write to the table until it ends.
        WHEN c.oid IN (
            SELECT relation FROM pg_locks JOIN pg_database d ON d.oid = database
            WHERE datname = current_database() AND mode = 'RowExclusiveLock'
        ) THEN format('SELECT ''writing'', %L', c.oid::regclass)
        ELSE format('SELECT concat(count(*), '' '', sum(hashint8(xmin::text::int8))), %1$L FROM ONLY %1$s', c.oid::regclass)
    END
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind = 'r' AND c.relpersistence <> 't' AND n.nspname NOT IN ('pg_catalog', 'information_schema')
    AND has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE')
UNION ALL
-- Only a superuser can read pg_largeobject, so hash the contents, in pieces of 1 MB.
SELECT $$
    WITH RECURSIVE piece (id, start, size, hash) AS (
        SELECT oid, -1048576::int8, 1048576, 0 FROM pg_largeobject_metadata
        UNION ALL
        SELECT id, start + size, length(bytes), hashtext(concat(id, ' ', start, ' ', md5(bytes)))
        FROM piece, lo_get(id, start + size, 1048576) AS bytes WHERE size = 1048576
    )
    SELECT sum(hash), 'large objects' FROM piece $$
WHERE EXISTS (SELECT 1 FROM pg_largeobject_metadata)
\gexec
COMMIT;
