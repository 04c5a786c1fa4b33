-- Gives later objects automatic grants again, unless the dump has default privileges for the application's tables, or
-- withholds a privilege on a table.
DO $reeve$
DECLARE
    app text := left(current_database(), 14);
BEGIN
    IF EXISTS (SELECT FROM pg_default_acl, aclexplode(defaclacl) AS a
        WHERE defaclobjtype = 'r' AND defaclnamespace <> '_reeve'::regnamespace AND a.grantee = app::regrole)
    OR EXISTS (SELECT FROM pg_class c, unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) AS privilege
        WHERE c.relowner = current_user::regrole AND c.relkind IN ('r', 'p') AND NOT c.relispartition
            AND c.relnamespace <> '_reeve'::regnamespace AND (c.oid = ANY ($history)) IS NOT TRUE
            AND NOT has_table_privilege(app, c.oid, privilege))
    THEN RETURN; END IF;
    EXECUTE format('ALTER DEFAULT PRIVILEGES GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO %1$I;
        ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO %1$I;
        ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO %1$I', app);
END $reeve$
