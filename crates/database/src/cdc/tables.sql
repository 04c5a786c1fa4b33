-- Describes the tables that can hold a tenant's rows, and their parents. It reads only catalogs and locks no table. With a
-- condition on `id`, its cost does not depend on the other tables.
SELECT c.oid AS id, c.relkind = 'r' AS has_rows, coalesce(r.ancestors, '{}') AS ancestors,
    EXISTS (SELECT FROM pg_publication_rel m JOIN pg_publication p ON p.oid = m.prpubid
        WHERE m.prrelid = c.oid AND p.pubname = 'reeve_cdc_updates') AS is_published,
    jsonb_build_object('id', c.oid::bigint, 'has_rows', c.relkind = 'r', 'schema', n.nspname, 'table', c.relname,
        'partition_of', r.roots -> 0, 'inherits', coalesce(r.inherits, '[]'),
        'columns', coalesce(a.stored, '[]'), 'generated', coalesce(a.generated, '[]'),
        -- Two rows can have the same deferrable key in the middle of a transaction, so it identifies neither.
        'key', CASE WHEN k.indimmediate THEN k.names ELSE '[]' END,
        'problem', CASE
            WHEN c.relpersistence = 'u' THEN 'it is unlogged'
            -- PostgreSQL 18 would refuse its updates.
            WHEN own.kind = 'f' AND a.generated IS NOT NULL AND current_setting('server_version_num')::integer >= 180000
                THEN 'it has REPLICA IDENTITY FULL and a generated column'
            WHEN own.kind = 'f' THEN NULL
            WHEN own.kind = 'n' THEN 'it has REPLICA IDENTITY NOTHING'
            WHEN k.names IS NULL THEN 'it has no primary key'
            WHEN NOT k.indimmediate THEN 'its primary key is deferrable'
            WHEN k.is_generated THEN 'its key has a generated column'
            -- DROP INDEX CONCURRENTLY would remove the identity long before an event trigger could react.
            WHEN own.kind = 'i' AND NOT EXISTS (
                SELECT FROM pg_constraint WHERE conrelid = c.oid AND conindid = k.indexrelid AND contype IN ('p', 'u'))
                THEN 'its replica identity is a plain unique index; the index of a UNIQUE constraint works'
        END) AS description
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    CROSS JOIN LATERAL (
        WITH RECURSIVE parents (parent) AS (
            SELECT inhparent FROM pg_inherits WHERE inhrelid = c.oid
            UNION
            SELECT unnest(ARRAY(SELECT inhparent FROM pg_inherits WHERE inhrelid = parent)) FROM parents
        )
        SELECT array_agg(parent ORDER BY parent) AS ancestors,
            jsonb_agg(p.name) FILTER (WHERE p.relkind = 'p' AND NOT p.relispartition) AS roots,
            jsonb_agg(p.name ORDER BY parent) FILTER (WHERE p.relkind <> 'p') AS inherits
        FROM parents, LATERAL (
            SELECT relkind, relispartition,
                jsonb_build_object('schema', (SELECT nspname FROM pg_namespace WHERE oid = relnamespace), 'table', relname) AS name
            FROM pg_class WHERE oid = parent OFFSET 0) p) r
    CROSS JOIN LATERAL (
        SELECT jsonb_agg(jsonb_build_object('number', a.attnum, 'name', a.attname, 'type_id', a.atttypid::bigint,
                -- The built-in types include no domain.
                'type', coalesce(CASE WHEN a.atttypid >= 10000 THEN (
                    WITH RECURSIVE bases (base, modifier, depth) AS (
                        SELECT typbasetype, typtypmod, 1 FROM pg_type WHERE oid = a.atttypid AND typtype = 'd'
                        UNION ALL
                        SELECT t.typbasetype, t.typtypmod, depth + 1 FROM bases, LATERAL (
                            SELECT typbasetype, typtypmod FROM pg_type WHERE oid = base AND typtype = 'd' OFFSET 0) t
                    )
                    SELECT format_type(base, modifier) FROM bases ORDER BY depth DESC LIMIT 1
                ) END, format_type(a.atttypid, a.atttypmod)),
                'is_filled', a.atthasmissing) ORDER BY a.attnum) FILTER (WHERE a.attgenerated = '') AS stored,
            jsonb_agg(a.attname ORDER BY a.attnum) FILTER (WHERE a.attgenerated <> '') AS generated
        FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped) a
    -- A move gives REPLICA IDENTITY FULL to tables without a usable key, and lists their own identities in the comment on
    -- its publication. Streams use a table's own identity, so that a move does not change which tables they send.
    CROSS JOIN LATERAL (
        SELECT CASE WHEN c.relreplident = 'f' THEN (
            SELECT jsonb_object_agg(entry ->> 'oid', entry)
            FROM pg_publication p JOIN pg_description d ON (d.classoid, d.objoid) = (p.tableoid, p.oid),
                jsonb_array_elements(CASE WHEN starts_with(p.pubname, 'reeve_move_') AND starts_with(d.description, '{"version":1,')
                    AND pg_get_userbyid(p.pubowner) !~ '^t_[0-9a-f]{12}' THEN d.description::jsonb -> 'identities' END) AS entry
        ) -> c.oid::text END AS replaced OFFSET 0) moved
    CROSS JOIN LATERAL (
        SELECT CASE WHEN moved.replaced IS NULL THEN c.relreplident::text WHEN moved.replaced ->> 'index' <> '' THEN 'i'
            WHEN moved.replaced ->> 'kind' = 'nothing' THEN 'n' ELSE 'd' END AS kind) own
    LEFT JOIN LATERAL (
        SELECT i.indexrelid, i.indimmediate, columns.names, columns.is_generated
        FROM pg_index i, LATERAL (
            SELECT jsonb_agg(attname ORDER BY attnum) AS names, bool_or(attgenerated <> '') AS is_generated FROM pg_attribute
            WHERE attrelid = i.indrelid AND attnum = ANY (i.indkey[0:i.indnkeyatts - 1])) columns
        WHERE i.indrelid = c.oid AND i.indisvalid AND CASE own.kind
            WHEN 'i' THEN i.indisreplident OR moved.replaced ->> 'index' = (SELECT relname FROM pg_class WHERE oid = i.indexrelid)
            ELSE i.indisprimary END
        LIMIT 1) k ON true
WHERE c.relkind IN ('r', 'p', 'f') AND c.relpersistence <> 't' AND c.oid >= 16384 AND NOT starts_with(n.nspname, 'pg_')
    AND n.nspname NOT IN ('information_schema', '_reeve', '_reeve_agent')
