-- The privileges on PostgreSQL's own catalogs and functions that differ from what initdb gave, as JSON. Those of
-- Reeve's roles are left out, and so are the functions that create large objects, which Reeve manages.
WITH objects (object, part, owner, acl, initial) AS (
    SELECT 'TABLE ' || c.oid::regclass::text, '', relowner, relacl, initprivs
    FROM pg_class c LEFT JOIN pg_init_privs i ON (i.classoid, i.objoid, i.objsubid) = (c.tableoid, c.oid, 0)
    WHERE relnamespace = 'pg_catalog'::regnamespace AND c.oid < 16384 AND relacl IS DISTINCT FROM initprivs
    UNION ALL
    SELECT 'TABLE ' || c.oid::regclass::text, format(' (%I)', attname), relowner, attacl, initprivs
    FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
        LEFT JOIN pg_init_privs i ON (i.classoid, i.objoid, i.objsubid) = (c.tableoid, c.oid, attnum)
    WHERE relnamespace = 'pg_catalog'::regnamespace AND c.oid < 16384 AND attacl IS DISTINCT FROM initprivs
    UNION ALL
    SELECT 'ROUTINE ' || p.oid::regprocedure::text, '', proowner, proacl, coalesce(initprivs, acldefault('f', proowner))
    FROM pg_proc p LEFT JOIN pg_init_privs i ON (i.classoid, i.objoid, i.objsubid) = (p.tableoid, p.oid, 0)
    WHERE p.oid < 16384 AND proacl IS NOT NULL AND proname NOT IN ('lo_create', 'lo_creat', 'lo_from_bytea')
        -- A move's freeze revokes these for a while.
        AND NOT (proname IN ('nextval', 'setval', 'lo_put', 'lowrite', 'lo_truncate', 'lo_truncate64', 'lo_unlink')
            AND EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'reeve_freeze'))
)
SELECT json_build_object('object', object, 'privilege', privilege_type || part, 'role', pg_get_userbyid(nullif(grantee, 0)),
    'is_grantable', is_grantable, 'is_revoked', is_revoked)::text
FROM objects, LATERAL (
    (SELECT grantee, privilege_type, is_grantable, false FROM aclexplode(nullif(acl, '{}'))
        EXCEPT SELECT grantee, privilege_type, is_grantable, false FROM aclexplode(initial))
    UNION ALL (SELECT grantee, privilege_type, false, true FROM aclexplode(initial)
        EXCEPT SELECT grantee, privilege_type, false, true FROM aclexplode(nullif(acl, '{}')))
) AS changes (grantee, privilege_type, is_grantable, is_revoked)
WHERE grantee <> owner AND grantee NOT IN {our_roles}
