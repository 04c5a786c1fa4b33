-- One JSON object for each publication that meets the condition.
SELECT json_build_object('name', pubname, 'owner', pg_get_userbyid(pubowner),
    'comment', obj_description(p.oid, 'pg_publication'),
    'actions', concat_ws(', ', CASE WHEN pubinsert THEN 'insert' END, CASE WHEN pubupdate THEN 'update' END,
        CASE WHEN pubdelete THEN 'delete' END, CASE WHEN pubtruncate THEN 'truncate' END),
    'is_via_root', pubviaroot, 'has_all_tables', puballtables,
    -- Read through JSON, because PostgreSQL has this column only since version 18.
    'has_generated_columns', to_jsonb(p) ->> 'pubgencols' = 's',
    'schemas', ARRAY(SELECT pnnspid::regnamespace::text FROM pg_publication_namespace WHERE pnpubid = p.oid),
    'tables', (SELECT coalesce(json_object_agg(prrelid::regclass::text, json_build_object(
            'columns', (SELECT array_agg(quote_ident(attname)) FROM pg_attribute
                WHERE attrelid = prrelid AND attnum = ANY (prattrs)),
            'filter', pg_get_expr(prqual, prrelid),
            'filter_columns', ARRAY(SELECT quote_ident(attname) FROM pg_attribute
                WHERE attrelid = prrelid AND strpos(prqual::text, ':varattno ' || attnum || ' ') > 0))), '{}')
        FROM pg_publication_rel WHERE prpubid = p.oid))::text
FROM pg_publication p WHERE {condition} ORDER BY pubname
