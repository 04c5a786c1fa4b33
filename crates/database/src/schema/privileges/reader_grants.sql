-- The statements that let a tenant's reader role read what its application can, and nothing more. There are none if the
-- tenant has no reader role.
--
-- SECURITY DEFINER functions run with their owner's privileges, so they could write. The reader gets no volatile one,
-- and no aggregate that calls a volatile one. It gets one that mentions a volatile function only if a row policy or a
-- view needs it.
--
-- If the channel maps a role name to the reader, only the migration files decide which schemas and tables it can read.
WITH roles AS MATERIALIZED (
    SELECT to_regrole(id || '_read')::oid AS reader, to_regrole(id)::oid AS app FROM (SELECT {this_tenant}) AS own (id)
), schemas AS (
    SELECT oid, nspname, nspowner, nspacl, reader, app, $state -> 'reader' IS DISTINCT FROM 'true' AS follows_app
    FROM pg_namespace, roles
    WHERE reader IS NOT NULL AND nspname <> 'information_schema' AND NOT starts_with(nspname, 'pg_')
), restricted AS (
    -- The tables with a restrictive policy for the application. The reader gets no access, because that policy would
    -- not apply to it.
    SELECT polrelid FROM pg_policy
    WHERE NOT polpermissive AND polcmd IN ('r', '*') AND (SELECT app FROM roles) = ANY (polroles)
), routines AS (
    SELECT f.oid, f.proowner, f.proacl, f.prosecdef, s.follows_app, s.reader, s.app, f.prosecdef AND (f.provolatile = 'v' OR EXISTS (
            SELECT FROM pg_proc called WHERE called.provolatile = 'v' AND (called.oid >= 16384 OR called.proname IN ('nextval', 'setval'))
                AND strpos(translate(lower(concat(f.prosrc, pg_get_function_sqlbody(f.oid))), '" ', ''), lower(called.proname) || '(') > 0)
        AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = f.oid
            AND d.classid IN ('pg_policy'::regclass, 'pg_rewrite'::regclass))
    ) OR f.prokind = 'a' AND EXISTS (
        SELECT FROM pg_depend d JOIN pg_proc called ON called.oid = d.refobjid AND called.prosecdef AND called.provolatile = 'v'
        WHERE d.classid = 'pg_proc'::regclass AND d.objid = f.oid AND d.refclassid = 'pg_proc'::regclass) AS writes_as_owner
    FROM pg_proc f JOIN schemas s ON s.oid = f.pronamespace
    WHERE f.proacl IS NOT NULL AND NOT EXISTS (
        SELECT FROM pg_depend d WHERE d.classid = 'pg_proc'::regclass AND d.objid = f.oid AND d.deptype = 'e')
), changes (statement, owner) AS (
    SELECT format('GRANT USAGE ON SCHEMA %I TO %s', nspname, reader::regrole), nspowner FROM schemas
    WHERE (follows_app OR nspname IN ('public', '_reeve'))
        AND has_schema_privilege(app, oid, 'USAGE') AND NOT has_schema_privilege(reader, oid, 'USAGE')
    UNION ALL
    SELECT format('REVOKE USAGE ON SCHEMA %I FROM %s', nspname, reader::regrole), nspowner FROM schemas
    WHERE follows_app AND reader IN (SELECT grantee FROM aclexplode(nspacl)) AND NOT has_schema_privilege(app, oid, 'USAGE')
    UNION ALL
    SELECT format('GRANT SELECT ON %I.%I TO %s', s.nspname, c.relname, s.reader::regrole), c.relowner
    FROM pg_class c JOIN schemas s ON s.oid = c.relnamespace
    WHERE s.follows_app AND c.relkind IN ('r', 'p', 'v', 'm', 'S') AND c.oid NOT IN (TABLE restricted)
        AND has_table_privilege(s.app, c.oid, 'SELECT') AND NOT has_table_privilege(s.reader, c.oid, 'SELECT')
    UNION ALL
    SELECT format('REVOKE SELECT ON %I.%I FROM %s', s.nspname, c.relname, s.reader::regrole), c.relowner
    FROM pg_class c JOIN schemas s ON s.oid = c.relnamespace
    WHERE s.follows_app AND s.reader IN (SELECT grantee FROM aclexplode(c.relacl))
        AND (NOT has_table_privilege(s.app, c.oid, 'SELECT') OR c.oid IN (TABLE restricted))
    UNION ALL
    SELECT format(CASE WHEN should THEN 'GRANT SELECT (%I) ON %I.%I TO %s' ELSE 'REVOKE SELECT (%I) ON %I.%I FROM %s' END,
        attname, s.nspname, c.relname, s.reader::regrole), c.relowner
    FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN schemas s ON s.oid = c.relnamespace,
        LATERAL (SELECT attacl @> makeaclitem(s.app, c.relowner, 'SELECT', false) AND c.oid NOT IN (TABLE restricted)) AS a (should)
    WHERE s.follows_app AND NOT attisdropped AND should <> (attacl @> makeaclitem(s.reader, c.relowner, 'SELECT', false))
    UNION ALL
    SELECT format('GRANT EXECUTE ON ROUTINE %s TO %s', oid::regprocedure, reader::regrole), proowner FROM routines
    WHERE NOT writes_as_owner AND (follows_app OR NOT prosecdef OR reader NOT IN ($shared_roles) AND oid IN (
            SELECT refobjid FROM pg_depend WHERE classid IN ('pg_policy'::regclass, 'pg_rewrite'::regclass)))
        AND has_function_privilege(app, oid, 'EXECUTE') AND NOT has_function_privilege(reader, oid, 'EXECUTE')
    UNION ALL
    SELECT format('REVOKE ALL ON ROUTINE %s FROM %s', oid::regprocedure, reader::regrole), proowner FROM routines
    WHERE (writes_as_owner OR follows_app AND NOT has_function_privilege(app, oid, 'EXECUTE')) AND reader IN (SELECT grantee FROM aclexplode(proacl))
)
SELECT statement FROM changes WHERE pg_has_role(owner, 'USAGE')
