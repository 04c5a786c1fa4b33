-- Undoes set_aside.sql, and makes the new extensions safe and usable for the tenant.
DO $reeve$
DECLARE
    tenant text := $tenant;
    earlier oid[] := current_setting('reeve.extensions');
    one record;
BEGIN
    FOR one IN
        WITH aside AS (
            SELECT a.oid, home.oid::regnamespace AS home
            FROM pg_namespace a JOIN pg_namespace home ON a.nspname = '_reeve_aside_' || home.oid
            WHERE a.nspowner = current_user::regrole
        ), members AS (
            SELECT classid, objid, extconfig FROM pg_depend JOIN pg_extension e ON e.oid = refobjid
            WHERE deptype = 'e' AND e.oid <> ALL (earlier)
        )
        SELECT format('ALTER ROUTINE %s SET SCHEMA %s', f.oid::regprocedure, home) AS change
        FROM pg_proc f JOIN aside ON aside.oid = pronamespace
        UNION ALL
        SELECT format('ALTER OPERATOR %s SET SCHEMA %s', o.oid::regoperator, home)
        FROM pg_operator o JOIN aside ON aside.oid = oprnamespace
        UNION ALL
        SELECT format('DROP SCHEMA %s', oid::regnamespace) FROM aside
        UNION ALL
        -- Turn off SECURITY DEFINER, or a tenant could run the extension's functions as the superuser.
        SELECT format('ALTER ROUTINE %s SECURITY INVOKER', f.oid::regprocedure)
        FROM pg_proc f JOIN members ON (classid, objid) = (f.tableoid, f.oid) WHERE prosecdef AND pg_has_role(proowner, 'USAGE')
        UNION ALL
        -- Let migrations fill the extension's configuration tables. Views are included because pg_partman reads one of
        -- its own.
        SELECT format('GRANT %s ON %s TO %I', CASE relkind WHEN 'r' THEN 'SELECT, INSERT, UPDATE, DELETE' WHEN 'S' THEN 'ALL'
            ELSE 'SELECT' END, c.oid::regclass, tenant || '_ddl')
        FROM pg_class c JOIN members ON (classid, objid) = (c.tableoid, c.oid)
        WHERE relkind IN ('r', 'S', 'v') AND extconfig IS NOT NULL AND has_table_privilege(c.oid, 'SELECT WITH GRANT OPTION')
        ORDER BY 1
    LOOP
        EXECUTE one.change;
    END LOOP;
END $reeve$
