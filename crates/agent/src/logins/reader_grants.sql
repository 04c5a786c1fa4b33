-- The statements that let a tenant's reader role read what its application can, and nothing more. None if it has no such role.
-- A SECURITY DEFINER function runs with its owner's privileges, and so do those that an aggregate calls.
-- Only volatile ones are withheld: row policies and views need the others, which are declared not to write.
WITH schemas AS (
    SELECT oid, nspname, nspowner, reader, app
    FROM pg_namespace, CAST(to_regrole(left(current_database(), 14) || '_read') AS oid) AS reader,
        CAST(to_regrole(left(current_database(), 14)) AS oid) AS app
    WHERE reader IS NOT NULL AND nspname <> 'information_schema' AND NOT starts_with(nspname, 'pg_')
), routines AS (
    SELECT f.oid, f.proowner, f.proacl, s.reader, s.app, f.prosecdef AND f.provolatile = 'v' OR f.prokind = 'a' AND EXISTS (
        SELECT FROM pg_depend d JOIN pg_proc called ON called.oid = d.refobjid AND called.prosecdef AND called.provolatile = 'v'
        WHERE d.classid = 'pg_proc'::regclass AND d.objid = f.oid AND d.refclassid = 'pg_proc'::regclass) AS writes_as_owner
    FROM pg_proc f JOIN schemas s ON s.oid = f.pronamespace
    WHERE f.proacl IS NOT NULL AND NOT EXISTS (
        SELECT FROM pg_depend d WHERE d.classid = 'pg_proc'::regclass AND d.objid = f.oid AND d.deptype = 'e')
), changes (statement, owner) AS (
    SELECT format('GRANT USAGE ON SCHEMA %I TO %s', nspname, reader::regrole), nspowner FROM schemas
    WHERE has_schema_privilege(app, oid, 'USAGE') AND NOT has_schema_privilege(reader, oid, 'USAGE')
    UNION ALL
    SELECT format('GRANT SELECT ON %I.%I TO %s', s.nspname, c.relname, s.reader::regrole), c.relowner
    FROM pg_class c JOIN schemas s ON s.oid = c.relnamespace
    WHERE c.relkind IN ('r', 'p', 'v', 'm', 'S')
        AND has_table_privilege(s.app, c.oid, 'SELECT') AND NOT has_table_privilege(s.reader, c.oid, 'SELECT')
    UNION ALL
    SELECT format('GRANT EXECUTE ON ROUTINE %s TO %s', oid::regprocedure, reader::regrole), proowner FROM routines
    WHERE NOT writes_as_owner AND has_function_privilege(app, oid, 'EXECUTE') AND NOT has_function_privilege(reader, oid, 'EXECUTE')
    UNION ALL
    SELECT format('REVOKE ALL ON ROUTINE %s FROM %s', oid::regprocedure, reader::regrole), proowner FROM routines
    WHERE writes_as_owner AND reader IN (SELECT grantee FROM aclexplode(proacl))
)
SELECT statement FROM changes WHERE pg_has_role(owner, 'USAGE')
