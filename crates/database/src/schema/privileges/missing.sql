WITH schemas AS (
    SELECT oid, nspname, nspowner FROM pg_namespace
    WHERE nspname NOT IN ('information_schema', '_reeve', '_reeve_agent') AND NOT starts_with(nspname, 'pg_')
), missing (class, id, target, privilege, owner) AS (
    SELECT 'pg_namespace'::regclass, s.oid, format('SCHEMA %I', s.nspname), 'USAGE', s.nspowner
    FROM schemas s
    WHERE NOT has_schema_privilege($role, s.oid, 'USAGE')
    UNION ALL
    SELECT 'pg_class'::regclass, c.oid,
        format('%s %I.%I', CASE c.relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, s.nspname, c.relname),
        p.privilege, c.relowner
    FROM pg_class c JOIN schemas s ON s.oid = c.relnamespace, unnest(CASE
        WHEN c.relkind = 'm' OR c.oid = ANY ($history) THEN ARRAY['SELECT']
        WHEN c.relkind = 'S' THEN ARRAY['USAGE', 'SELECT', 'UPDATE']
        WHEN c.relkind IN ('r', 'p', 'v') THEN ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']
    END) AS p (privilege)
    WHERE NOT CASE c.relkind
        WHEN 'S' THEN has_sequence_privilege($role, c.oid, p.privilege)
        ELSE has_table_privilege($role, c.oid, p.privilege)
    END
    UNION ALL
    SELECT 'pg_proc'::regclass, f.oid, format('ROUTINE %s', f.oid::regprocedure), 'EXECUTE', f.proowner
    FROM pg_proc f JOIN schemas s ON s.oid = f.pronamespace
    WHERE f.proacl IS NOT NULL AND NOT has_function_privilege($role, f.oid, 'EXECUTE')
    UNION ALL
    SELECT 'pg_type'::regclass, t.oid, format('TYPE %I.%I', s.nspname, t.typname), 'USAGE', t.typowner
    FROM pg_type t JOIN schemas s ON s.oid = t.typnamespace
    WHERE t.typacl IS NOT NULL AND NOT has_type_privilege($role, t.oid, 'USAGE')
)
-- An extension decides for itself who may use its objects.
SELECT target, privilege, owner FROM missing m
WHERE NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = m.class AND d.objid = m.id AND d.deptype = 'e')
