-- For each object, the statements that copy its privileges to the object of the same name in another database.
WITH schemas AS (
    SELECT tableoid, oid, nspname, nspowner, nspacl FROM pg_namespace
    WHERE nspname NOT IN ('information_schema', '_reeve', '_reeve_agent') AND NOT starts_with(nspname, 'pg_')
), objects (class, id, target, owner, acl) AS (
    SELECT tableoid, oid, format('SCHEMA %I', nspname), NULL::oid, nspacl FROM schemas
    UNION ALL
    SELECT c.tableoid, c.oid, format('%s %I.%I', CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, nspname, relname),
        relowner, coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))
    FROM pg_class c JOIN schemas s ON s.oid = relnamespace WHERE relkind IN ('r', 'p', 'v', 'm', 'S')
    UNION ALL
    SELECT f.tableoid, f.oid, format('ROUTINE %s', f.oid::regprocedure), proowner, coalesce(proacl, acldefault('f', proowner))
    FROM pg_proc f JOIN schemas s ON s.oid = pronamespace
)
SELECT target, concat(format('REVOKE ALL ON %s FROM %s;', target, concat_ws(', ', app, ddl)), (
    SELECT string_agg(format('GRANT %s%s ON %s TO %s;', a.privilege_type, part.name, target,
        coalesce(nullif(a.grantee, 0)::regrole::text, 'PUBLIC')), '')
    FROM (SELECT '', o.acl UNION ALL SELECT format(' (%I)', attname), attacl FROM pg_attribute
            WHERE o.class = 'pg_class'::regclass AND attrelid = o.id AND NOT attisdropped) AS part (name, acl),
        aclexplode(part.acl) AS a
    WHERE a.grantee = 0 OR pg_get_userbyid(a.grantee) IN (app, ddl, app || '_read'))) AS statements
FROM objects o, CAST($tenant AS text) AS app,
    LATERAL (SELECT CASE pg_get_userbyid(o.owner) WHEN app || '_ddl' THEN app || '_ddl' END) AS own (ddl)
WHERE NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = o.class AND d.objid = o.id AND d.deptype = 'e')
