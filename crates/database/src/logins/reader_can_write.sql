-- The first privilege with which the role $1 could change data. A migration may have granted it to PUBLIC.
SELECT format('%s has %s on %s', CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE $1 END, a.privilege_type, o.name)
FROM (
    SELECT 'relation ' || oid::regclass, relacl, 'SELECT' FROM pg_class WHERE oid >= 16384 AND relacl IS NOT NULL
    UNION ALL
    SELECT format('column %s.%I', attrelid::regclass, attname), attacl, 'SELECT' FROM pg_attribute
    WHERE attrelid >= 16384 AND attacl IS NOT NULL AND NOT attisdropped
    UNION ALL
    SELECT format('schema %I', nspname), nspacl, 'USAGE' FROM pg_namespace
    UNION ALL
    SELECT 'the database', datacl, 'CONNECT' FROM pg_database WHERE datname = current_database()
    UNION ALL
    SELECT 'large object ' || oid, lomacl, 'SELECT' FROM pg_largeobject_metadata WHERE lomacl IS NOT NULL
    UNION ALL
    SELECT format('function %s, which runs as its owner', f.oid::regprocedure), coalesce(f.proacl, acldefault('f', f.proowner)), ''
    FROM pg_proc f
    WHERE f.oid >= 16384 AND f.prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype)
        AND (f.prosecdef AND f.provolatile = 'v' OR f.prokind = 'a' AND EXISTS (
            SELECT FROM pg_depend d JOIN pg_proc called ON called.oid = d.refobjid AND called.prosecdef AND called.provolatile = 'v'
            WHERE d.classid = 'pg_proc'::regclass AND d.objid = f.oid AND d.refclassid = 'pg_proc'::regclass))
) AS o (name, acl, harmless), aclexplode(o.acl) AS a
WHERE a.privilege_type <> o.harmless AND (a.grantee = 0 OR a.grantee = to_regrole($1))
ORDER BY 1 LIMIT 1
