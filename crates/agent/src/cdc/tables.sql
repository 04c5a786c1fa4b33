-- Describes the tables that can hold a tenant's rows. It reads only catalogs, and locks no table.
WITH RECURSIVE roots (id, root) AS (
    SELECT oid, oid FROM pg_class WHERE relkind = 'p' AND NOT relispartition
    UNION ALL
    SELECT i.inhrelid, r.root FROM roots r JOIN pg_inherits i ON i.inhparent = r.id
), ancestors (id, ancestor) AS (
    SELECT i.inhrelid, i.inhparent FROM pg_inherits i JOIN pg_class p ON p.oid = i.inhparent WHERE p.relkind IN ('r', 'f')
    UNION
    SELECT a.id, i.inhparent FROM ancestors a JOIN pg_inherits i ON i.inhrelid = a.ancestor
), inherited AS (
    SELECT a.id, jsonb_agg(jsonb_build_object('schema', n.nspname, 'table', p.relname) ORDER BY p.oid) AS inherits
    FROM ancestors a JOIN pg_class p ON p.oid = a.ancestor JOIN pg_namespace n ON n.oid = p.relnamespace GROUP BY a.id
), bases (id, base, modifier) AS (
    SELECT oid, typbasetype, typtypmod FROM pg_type WHERE typtype = 'd'
    UNION ALL
    SELECT b.id, t.typbasetype, t.typtypmod FROM bases b JOIN pg_type t ON t.oid = b.base WHERE t.typtype = 'd'
), domains AS (
    SELECT b.* FROM bases b JOIN pg_type t ON t.oid = b.base WHERE t.typtype <> 'd'
), tables AS (
    SELECT c.oid AS id, n.nspname, c.relname, k.names AS key, a.stored, a.generated,
        (SELECT jsonb_build_object('schema', pn.nspname, 'table', p.relname) FROM roots r JOIN pg_class p ON p.oid = r.root
            JOIN pg_namespace pn ON pn.oid = p.relnamespace WHERE r.id = c.oid) AS root,
        CASE
            WHEN c.relpersistence = 'u' THEN 'it is unlogged'
            -- PostgreSQL 18 would refuse its updates.
            WHEN c.relreplident = 'f' AND a.generated IS NOT NULL AND current_setting('server_version_num')::integer >= 180000
                THEN 'it has REPLICA IDENTITY FULL and a generated column'
            WHEN c.relreplident = 'f' THEN NULL
            WHEN c.relreplident = 'n' THEN 'it has REPLICA IDENTITY NOTHING'
            WHEN k.names IS NULL THEN 'it has no primary key'
            WHEN NOT k.indimmediate THEN 'its primary key is deferrable'
            WHEN k.is_generated THEN 'its key has a generated column'
            -- DROP INDEX CONCURRENTLY would remove the identity long before an event trigger could react.
            WHEN NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = c.oid AND conindid = k.indexrelid AND contype IN ('p', 'u'))
                THEN 'its replica identity is a plain unique index; the index of a UNIQUE constraint works'
        END AS problem
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        CROSS JOIN LATERAL (
            SELECT jsonb_agg(jsonb_build_object('number', a.attnum, 'name', a.attname, 'type_id', a.atttypid::bigint,
                    'type', format_type(coalesce(d.base, a.atttypid), coalesce(d.modifier, a.atttypmod)),
                    'is_filled', a.atthasmissing) ORDER BY a.attnum) FILTER (WHERE a.attgenerated = '') AS stored,
                jsonb_agg(a.attname ORDER BY a.attnum) FILTER (WHERE a.attgenerated <> '') AS generated
            FROM pg_attribute a LEFT JOIN domains d ON d.id = a.atttypid
            WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped) a
        LEFT JOIN LATERAL (
            SELECT i.indexrelid, i.indimmediate, jsonb_agg(a.attname ORDER BY a.attnum) AS names,
                bool_or(a.attgenerated <> '') AS is_generated
            FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey[0:i.indnkeyatts - 1])
            WHERE i.indrelid = c.oid AND i.indisvalid
                AND CASE c.relreplident WHEN 'i' THEN i.indisreplident ELSE i.indisprimary END
            GROUP BY i.indexrelid, i.indimmediate) k ON true
    WHERE c.relkind = 'r' AND c.relpersistence <> 't' AND c.oid >= 16384 AND NOT starts_with(n.nspname, 'pg_')
        AND n.nspname NOT IN ('information_schema', '_reeve')
)
SELECT id, problem,
    id IN (SELECT prrelid FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid
        WHERE pubname = 'reeve_cdc_updates') AS is_published,
    jsonb_build_object('id', id::bigint, 'schema', nspname, 'table', relname, 'partition_of', root,
        'inherits', coalesce(inherits, '[]'), 'key', coalesce(key, '[]'), 'columns', coalesce(stored, '[]'),
        'generated', coalesce(generated, '[]'), 'problem', problem) AS description
FROM tables LEFT JOIN inherited USING (id)
