-- Lists the tables, partition trees and populated materialized views that hold a tenant's rows. See `Relation`.
WITH members AS (
    SELECT c.oid, c.relkind, coalesce(pg_partition_root(c.oid)::oid, c.oid) AS root, format('%I.%I', n.nspname, c.relname) AS name
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE (c.relkind IN ('r', 'p') OR c.relkind = 'm' AND c.relispopulated)
        AND n.nspname <> 'information_schema' AND NOT starts_with(n.nspname, 'pg_')
        AND NOT EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = (c.tableoid, c.oid, 'e'))
), trees AS (
    SELECT root, array_agg(oid::bigint ORDER BY oid) FILTER (WHERE relkind <> 'p') AS oids,
        array_agg(name ORDER BY oid) FILTER (WHERE relkind <> 'p') AS names
    FROM members GROUP BY root
), generated AS (
    -- can_change: a generated column uses a user-defined object. Built-in functions always give the same value again,
    -- but a tenant can replace its own functions, or wrongly declare them immutable.
    SELECT m.root, array_agg(a.attname) AS names, array_agg(a.attname) FILTER (WHERE a.attgenerated <> 's') AS virtual,
        bool_or(a.attgenerated = 's' AND EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid) = (e.tableoid, e.oid)
            AND d.refclassid <> 'pg_class'::regclass AND d.refobjid >= 16384)) AS can_change
    FROM members m JOIN pg_attribute a ON a.attrelid = m.oid AND a.attgenerated <> '' AND NOT a.attisdropped
        JOIN pg_attrdef e ON (e.adrelid, e.adnum) = (a.attrelid, a.attnum)
    GROUP BY m.root
)
SELECT r.name, r.relkind = 'm', r.relkind = 'm' OR coalesce(g.can_change, false), t.oids, t.names,
    ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = r.oid AND attnum > 0 AND NOT attisdropped
        AND attname <> ALL (coalesce(g.names, '{}')) ORDER BY attnum),
    ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = r.oid AND attnum > 0 AND NOT attisdropped
        AND attname <> ALL (coalesce(g.virtual, '{}')) ORDER BY attnum)
FROM trees t JOIN members r ON r.oid = t.root LEFT JOIN generated g ON g.root = t.root
WHERE t.oids IS NOT NULL
ORDER BY r.name COLLATE "C"
