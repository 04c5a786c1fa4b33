-- One row for each column of each table whose rows a dump holds, or one without a column for a table that has none.
WITH RECURSIVE tables AS (
    SELECT c.oid, n.nspname::text AS schema, c.relname::text AS name, coalesce(pg_partition_root(c.oid)::oid, c.oid) AS root
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.relkind IN ('r', 'p') AND n.nspname <> 'information_schema' AND NOT starts_with(n.nspname, 'pg_')
        AND (c.oid IN (SELECT unnest(extconfig) FROM pg_extension) OR NOT EXISTS (
            SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e'))
), steps AS (
    -- Follows domains, and one array, down to the base type.
    SELECT a.attrelid, a.attnum, a.atttypid AS type, a.atttypmod AS modifier, a.attnotnull AS not_null,
        false AS is_array, '{}'::text[] AS checks, 0 AS depth
    FROM tables t JOIN pg_attribute a ON a.attrelid = t.oid AND a.attnum > 0 AND NOT a.attisdropped
    UNION ALL
    SELECT s.attrelid, s.attnum, CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.typelem END,
        CASE t.typtype WHEN 'd' THEN t.typtypmod ELSE s.modifier END, s.not_null OR (t.typnotnull AND NOT s.is_array),
        s.is_array OR t.typtype <> 'd',
        s.checks || ARRAY(SELECT pg_get_constraintdef(c.oid) FROM pg_constraint c WHERE c.contypid = t.oid AND c.contype = 'c'),
        s.depth + 1
    FROM steps s JOIN pg_type t ON t.oid = s.type
    WHERE t.typtype = 'd' OR (t.typcategory = 'A' AND t.typelem <> 0 AND t.typstorage <> 'p' AND NOT s.is_array)
), bases AS (
    SELECT DISTINCT ON (attrelid, attnum) * FROM steps ORDER BY attrelid, attnum, depth DESC
), viewed (id, attnum) AS (
    -- What materialized views read, also through other views. 0 stands for the whole row.
    SELECT oid, 0 FROM pg_class WHERE relkind = 'm'
    UNION SELECT d.refobjid, d.refobjsubid FROM viewed v JOIN pg_rewrite w ON w.ev_class = v.id AND w.ev_type = '1'
        JOIN pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.objid = w.oid AND d.refclassid = 'pg_class'::regclass
), sources AS (
    SELECT f.adrelid, f.adnum, s.attnum, s.attname::text AS name
    FROM pg_attrdef f JOIN pg_depend d ON d.classid = 'pg_attrdef'::regclass AND d.objid = f.oid
        AND d.refclassid = 'pg_class'::regclass AND d.refobjid = f.adrelid AND d.refobjsubid <> f.adnum
    JOIN pg_attribute s ON s.attrelid = f.adrelid AND s.attnum = d.refobjsubid
), inputs (id, attnum) AS (
    TABLE viewed
    UNION SELECT adrelid, attnum FROM sources
    UNION SELECT d.refobjid, d.refobjsubid FROM pg_index i JOIN pg_depend d ON d.classid = 'pg_class'::regclass
        AND d.objid = i.indexrelid AND d.refclassid = 'pg_class'::regclass AND d.refobjsubid > 0 WHERE i.indexprs IS NOT NULL
)
SELECT t.schema, t.name, r.schema, r.name, a.attname::text,
    coalesce(format_type(b.type, b.modifier) || CASE WHEN b.is_array THEN '[]' ELSE '' END, ''),
    coalesce(b.not_null, false), coalesce(a.attgenerated <> '', false), coalesce(y.typtype = 'e', false),
    coalesce(y.typnamespace = 'pg_catalog'::regnamespace, false),
    coalesce(b.checks <> '{}', false)
        OR EXISTS (SELECT FROM pg_constraint c WHERE c.conrelid = t.oid AND c.contype IN ('c', 'x') AND a.attnum = ANY (c.conkey))
        OR EXISTS (SELECT FROM pg_partitioned_table p WHERE p.partrelid = t.oid AND p.partstrat <> 'h'
            AND (a.attnum = ANY (p.partattrs) OR p.partexprs IS NOT NULL)),
    ARRAY(SELECT n.nspname || '.' || s.relname FROM (
            SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND refclassid = 'pg_class'::regclass
                AND refobjid = t.oid AND refobjsubid = a.attnum
            UNION SELECT d.refobjid FROM pg_attrdef f JOIN pg_depend d ON d.classid = 'pg_attrdef'::regclass AND d.objid = f.oid
                WHERE f.adrelid = t.oid AND f.adnum = a.attnum AND d.refclassid = 'pg_class'::regclass) AS used (id)
        JOIN pg_class s ON s.oid = used.id AND s.relkind = 'S' JOIN pg_namespace n ON n.oid = s.relnamespace),
    coalesce((t.oid, a.attnum::int) IN (TABLE inputs) OR (t.oid, 0) IN (TABLE inputs), false),
    CASE WHEN a.attgenerated <> '' THEN ARRAY(SELECT s.name FROM sources s WHERE (s.adrelid, s.adnum) = (t.oid, a.attnum))
        ELSE '{}' END,
    b.checks || ARRAY(SELECT pg_get_constraintdef(c.oid) FROM pg_constraint c
        WHERE c.conrelid = t.oid AND c.contype = 'c' AND c.conkey = ARRAY[a.attnum])
FROM tables t JOIN tables r ON r.oid = t.root
LEFT JOIN bases b ON b.attrelid = t.oid
LEFT JOIN pg_attribute a ON (a.attrelid, a.attnum) = (b.attrelid, b.attnum)
LEFT JOIN pg_type y ON y.oid = b.type
ORDER BY t.oid <> t.root, t.schema, t.name, a.attnum
