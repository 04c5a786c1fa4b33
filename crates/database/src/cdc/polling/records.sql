-- Each table as the journal records it. It reads only catalogs and locks no table.
SELECT jsonb_build_object(
    'table', CASE WHEN pg_has_role({account}, c.relowner, 'USAGE') THEN description
        ELSE description || '{"problem": "the account cannot act as its owner"}' END,
    'membership', (SELECT m.oid::bigint FROM pg_publication_rel m JOIN pg_publication p ON p.oid = m.prpubid
        WHERE m.prrelid = c.oid AND p.pubname = 'reeve_cdc_tables'),
    'file', c.relfilenode::bigint,
    'attributes', (SELECT coalesce(sum(xmin::text::bigint), 0) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0),
    'types', (
        WITH RECURSIVE used (type) AS (
            SELECT atttypid FROM pg_attribute WHERE attrelid = c.oid AND atttypid >= 16384
            UNION
            SELECT part FROM used, LATERAL (
                SELECT unnest(ARRAY[typelem, typbasetype]) FROM pg_type WHERE oid = type
                UNION ALL SELECT atttypid FROM pg_type t JOIN pg_attribute ON attrelid = typrelid WHERE t.oid = type
                UNION ALL SELECT rngsubtype FROM pg_range WHERE type IN (rngtypid, rngmultitypid)) AS parts (part)
            WHERE part >= 16384
        )
        SELECT coalesce(jsonb_object_agg(name, hashtextextended(content, 0)), '{}') FROM used, LATERAL (
            SELECT 'label ' || oid, enumlabel::text FROM pg_enum WHERE enumtypid = type
            UNION ALL SELECT 'composite ' || type, string_agg(attnum || ' ' || atttypid, ',' ORDER BY attnum)
                FROM pg_type t JOIN pg_attribute ON attrelid = typrelid WHERE t.oid = type AND attnum > 0 HAVING count(*) > 0
        ) AS parts (name, content)))::text
FROM ({tables} OFFSET 0) AS described JOIN pg_class c ON c.oid = described.id
WHERE has_rows
