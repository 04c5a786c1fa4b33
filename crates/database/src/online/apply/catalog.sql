-- Each table of the copy as JSON, with the fields of `catalog::Definition`.
WITH RECURSIVE domains (id, base) AS (
    SELECT oid, typbasetype FROM pg_type WHERE typtype = 'd'
    UNION ALL SELECT id, typbasetype FROM domains JOIN pg_type t ON t.oid = base AND typtype = 'd'
), bases AS MATERIALIZED (
    SELECT id, base FROM domains JOIN pg_type t ON t.oid = base AND typtype <> 'd'
), referencing AS MATERIALIZED (
    SELECT confrelid AS id, array_agg(DISTINCT conrelid::bigint) AS tables FROM pg_constraint WHERE contype = 'f' GROUP BY 1
)
SELECT json_build_object(
    'oid', c.oid::bigint, 'schema', nspname, 'name', relname, 'label', c.oid::regclass::text,
    'referenced_by', coalesce(referencing.tables, '{}'),
    'has_reading_check', EXISTS (
        SELECT FROM pg_constraint k JOIN pg_depend d ON (d.classid, d.objid) = (k.tableoid, k.oid)
        JOIN pg_proc f ON (f.tableoid, f.oid) = (d.refclassid, d.refobjid)
        WHERE k.conrelid = c.oid AND k.contype = 'c' AND k.convalidated AND f.provolatile <> 'i'),
    'columns', ARRAY(
        SELECT json_build_object('name', attname, 'type_name', format_type(atttypid, atttypmod),
            'is_generated', attgenerated <> '', 'is_always_identity', attidentity = 'a',
            'is_cheap', atttypid = ANY ('{int4, int8, uuid, timestamp, timestamptz, date}'::regtype[]))
        FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum),
    'indexes', ARRAY(
        SELECT json_build_object('is_unique', indisunique OR indisexclusion, 'keys', ARRAY(
            SELECT CASE WHEN attname IS NOT NULL AND equals IS NOT NULL THEN json_build_object('column', attname,
                -- Use a domain's base type, because the operators for anyenum do not accept a domain.
                'type_name', format_type(coalesce((SELECT base FROM bases WHERE id = atttypid), atttypid), -1),
                'collation', nullif(indcollation[n], 0)::regcollation::text, 'equals', equals) END
            FROM generate_series(0, indnkeyatts - 1) AS n
            LEFT JOIN pg_attribute ON attrelid = c.oid AND attnum = indkey[n]
            LEFT JOIN LATERAL (
                SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname)
                FROM pg_opclass k JOIN pg_am m ON m.oid = opcmethod
                JOIN pg_amop ON (amopfamily, amoplefttype, amoprighttype) = (opcfamily, opcintype, opcintype)
                JOIN pg_operator o ON o.oid = amopopr
                WHERE k.oid = indclass[n] AND CASE amname WHEN 'btree' THEN amopstrategy = 3 ELSE indisunique AND oprname = '=' END
                LIMIT 1) AS operator (equals) ON true
            WHERE indisvalid AND indpred IS NULL ORDER BY n))
        FROM pg_index WHERE indrelid = c.oid ORDER BY indisreplident DESC, indisprimary DESC, indexrelid)
)::text
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace LEFT JOIN referencing ON referencing.id = c.oid
WHERE relkind = 'r' AND relpersistence <> 't' AND c.oid >= 16384 AND nspname <> '_reeve_move'
