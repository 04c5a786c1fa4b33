-- One JSON object for everything in the database that has an owner, grants or a policy's roles. Members of extensions
-- and Reeve's own objects are left out, and so are a pooler's lookup functions and a schema that holds nothing else.
-- $1: also list the built-in objects whose privileges Reeve revokes.
WITH lookups AS MATERIALIZED (
{lookups}
), schemas AS (
    SELECT tableoid, * FROM pg_namespace
    WHERE nspname NOT IN ('information_schema', '_reeve', '_reeve_agent') AND NOT starts_with(nspname, 'pg_')
        AND NOT (nspname <> 'public' AND oid IN (SELECT pronamespace FROM lookups) AND NOT EXISTS (
            SELECT FROM pg_depend d WHERE (d.refclassid, d.refobjid) = (pg_namespace.tableoid, pg_namespace.oid)
                AND NOT (d.classid = 'pg_proc'::regclass AND d.objid IN (SELECT oid FROM lookups))))
), owned (kind, class, id, schema, owner, acl) AS (
    SELECT 'schema', tableoid, oid, oid, nspowner, coalesce(nspacl, acldefault('n', nspowner)) FROM schemas
    UNION ALL
    SELECT CASE WHEN relkind IN ('r', 'p', 'f') THEN 'table' WHEN relkind = 'S' THEN 'sequence' ELSE 'view' END,
        tableoid, oid, relnamespace, relowner,
        coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))
    FROM pg_class WHERE relkind IN ('r', 'p', 'f', 'S', 'v', 'm') AND oid >= 16384
    UNION ALL
    SELECT 'routine', tableoid, oid, pronamespace, proowner, coalesce(proacl, acldefault('f', proowner))
    FROM pg_proc p WHERE oid >= 16384 AND oid NOT IN (SELECT oid FROM lookups)
        -- The constructors of a range type belong to the bootstrap superuser.
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'i'))
    UNION ALL
    SELECT 'type', t.tableoid, t.oid, typnamespace, typowner, coalesce(typacl, acldefault('T', typowner))
    FROM pg_type t LEFT JOIN pg_class c ON c.oid = t.typrelid
    WHERE t.oid >= 16384 AND coalesce(c.relkind, 'c') = 'c'
        AND NOT (t.typelem <> 0 AND t.typsubscript = 'array_subscript_handler'::regproc)
        -- Since PostgreSQL 17, a multirange type follows its range type.
        AND (t.typtype <> 'm' OR current_setting('server_version_num')::integer < 170000)
    UNION ALL SELECT 'other', tableoid, oid, collnamespace, collowner, NULL FROM pg_collation WHERE oid >= 16384
    UNION ALL SELECT 'other', tableoid, oid, connamespace, conowner, NULL FROM pg_conversion WHERE oid >= 16384
    UNION ALL SELECT 'other', tableoid, oid, oprnamespace, oprowner, NULL FROM pg_operator WHERE oid >= 16384
    UNION ALL SELECT 'other', tableoid, oid, opcnamespace, opcowner, NULL FROM pg_opclass WHERE oid >= 16384
    UNION ALL SELECT 'other', tableoid, oid, opfnamespace, opfowner, NULL FROM pg_opfamily WHERE oid >= 16384
    UNION ALL SELECT 'other', tableoid, oid, cfgnamespace, cfgowner, NULL FROM pg_ts_config WHERE oid >= 16384
    UNION ALL SELECT 'other', tableoid, oid, dictnamespace, dictowner, NULL FROM pg_ts_dict WHERE oid >= 16384
    UNION ALL SELECT 'other', tableoid, oid, stxnamespace, stxowner, NULL FROM pg_statistic_ext
), listed (kind, class, id, owner, acl) AS (
    SELECT kind, class, id, owner, acl FROM owned o WHERE schema IN (SELECT oid FROM schemas)
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (o.class, o.id, 'e'))
    UNION ALL
    SELECT 'database', tableoid, oid, datdba, coalesce(datacl, acldefault('d', datdba))
    FROM pg_database WHERE datname = current_database()
    UNION ALL
    SELECT 'built_in', tableoid, oid, lanowner, coalesce(lanacl, acldefault('l', lanowner))
    FROM pg_language WHERE $1 AND lanname = 'plpgsql'
    UNION ALL
    SELECT 'built_in', tableoid, oid, proowner, coalesce(proacl, acldefault('f', proowner)) FROM pg_proc
    WHERE $1 AND oid IN ('lo_create(oid)'::regprocedure, 'lo_creat(integer)'::regprocedure, 'lo_from_bytea(oid, bytea)'::regprocedure)
)
SELECT json_build_object('kind', o.kind, 'name', i.identity, 'short_name', coalesce(c.relname, p.proname, ''),
    'keyword', CASE WHEN p.oid IS NOT NULL THEN 'ROUTINE' WHEN i.type = 'statistics object' THEN 'STATISTICS' ELSE upper(i.type) END,
    'access', json_build_object('owner', pg_get_userbyid(o.owner), 'grants', coalesce(g.grants, '[]')),
    'has_other_grantor', coalesce(g.has_other_grantor, false),
    'follows_table', c.relkind IS NOT DISTINCT FROM 'S' AND EXISTS (SELECT FROM pg_depend
        WHERE (classid, objid, refclassid) = (o.class, o.id, o.class) AND deptype IN ('a', 'i')),
    'is_partition', coalesce(c.relispartition, false),
    'has_rules', o.kind = 'table' AND EXISTS (SELECT FROM pg_rewrite WHERE ev_class = c.oid),
    'has_row_security', coalesce(c.relrowsecurity, false),
    'forces_row_security', coalesce(c.relrowsecurity AND c.relforcerowsecurity, false),
    'runs_as_owner', coalesce(p.prosecdef, false),
    'is_trigger', coalesce(p.prorettype = 'trigger'::regtype, false),
    'writes_as_owner', coalesce(p.prosecdef AND p.provolatile = 'v' AND p.prorettype <> 'trigger'::regtype, false))::text
FROM listed o CROSS JOIN LATERAL pg_identify_object(o.class, o.id, 0) i
    LEFT JOIN pg_class c ON (c.tableoid, c.oid) = (o.class, o.id)
    LEFT JOIN pg_proc p ON (p.tableoid, p.oid) = (o.class, o.id)
    CROSS JOIN LATERAL (
        SELECT json_agg(json_build_object('privilege', a.privilege_type || part, 'is_grantable', a.is_grantable, 'to',
                CASE a.grantee WHEN 0 THEN '"public"' WHEN o.owner THEN '"owner"'
                    ELSE json_build_object('role', pg_get_userbyid(a.grantee)) END) ORDER BY number, a.ordinality),
            bool_or(a.grantor <> o.owner)
        FROM (SELECT 0, '', o.acl
            UNION ALL SELECT attnum, format(' (%I)', attname), attacl FROM pg_attribute
            WHERE attrelid = c.oid AND attacl IS NOT NULL AND NOT attisdropped) AS parts (number, part, acl),
            aclexplode(nullif(parts.acl, '{}')) WITH ORDINALITY AS a
    ) AS g (grants, has_other_grantor)
WHERE i.identity IS NOT NULL
UNION ALL
SELECT json_build_object('kind', 'policy', 'keyword', 'POLICY', 'name', format('%I ON %s', polname, polrelid::regclass),
    'table', polrelid::regclass::text, 'is_permissive', polpermissive,
    'forces_row_security', (SELECT relrowsecurity AND relforcerowsecurity FROM pg_class WHERE oid = polrelid),
    'access', json_build_object('owner', '', 'grants', (SELECT json_agg(json_build_object('privilege', '', 'to',
        CASE role WHEN 0 THEN '"public"' ELSE json_build_object('role', pg_get_userbyid(role)) END)) FROM unnest(polroles) AS role)))::text
FROM pg_policy JOIN listed o ON (o.kind, o.id) = ('table', polrelid)
UNION ALL
SELECT json_build_object('kind', 'defaults', 'keyword', keyword,
    'name', coalesce('IN SCHEMA ' || nullif(defaclnamespace, 0)::regnamespace::text, ''),
    'access', json_build_object('owner', pg_get_userbyid(defaclrole), 'grants', coalesce((
        SELECT json_agg(json_build_object('privilege', a.privilege_type, 'is_grantable', a.is_grantable, 'to',
            CASE a.grantee WHEN 0 THEN '"public"' ELSE json_build_object('role', pg_get_userbyid(a.grantee)) END) ORDER BY a.ordinality)
        FROM aclexplode(nullif(defaclacl, '{}')) WITH ORDINALITY AS a WHERE a.grantee <> defaclrole), '[]')))::text
FROM pg_default_acl
    JOIN (VALUES ('r', 'TABLES'), ('S', 'SEQUENCES'), ('f', 'FUNCTIONS'), ('T', 'TYPES'), ('n', 'SCHEMAS')) AS k (code, keyword)
        ON code = defaclobjtype::text
WHERE defaclnamespace = 0 OR defaclnamespace IN (SELECT oid FROM schemas)
