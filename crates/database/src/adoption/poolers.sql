-- The logins with which a pooler looks up passwords in this database, each with whether it can also use a table.
SELECT rolname::text, EXISTS (
        SELECT FROM pg_class c WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm')
            AND has_any_column_privilege(r.oid, c.oid, 'SELECT, INSERT, UPDATE')
            AND NOT has_any_column_privilege('public', c.oid, 'SELECT, INSERT, UPDATE'))
FROM pg_roles r, pg_database d
WHERE datname = current_database() AND rolcanlogin AND NOT rolsuper AND rolname !~ '^(t_[0-9a-f]{12}|ctl_)'
    AND NOT pg_has_role(r.oid, session_user, 'MEMBER')
    AND (r.oid IN (SELECT login.oid FROM pg_shdepend s, pg_roles login
            WHERE s.dbid = d.oid AND s.classid = 'pg_class'::regclass AND s.objid IN ('pg_authid'::regclass, 'pg_shadow'::regclass)
                AND pg_has_role(login.oid, s.refobjid, 'USAGE'))
        OR EXISTS (SELECT FROM ({lookups}) AS f WHERE NOT is_open
            AND has_function_privilege(r.oid, f.oid, 'EXECUTE') AND has_schema_privilege(r.oid, f.pronamespace, 'USAGE')
            -- These roles may use every schema.
            AND NOT pg_has_role(r.oid, 'pg_read_all_data', 'USAGE') AND NOT pg_has_role(r.oid, 'pg_write_all_data', 'USAGE')))
    -- No old role has CONNECT while the tenant is suspended.
    AND (has_database_privilege(r.oid, d.oid, 'CONNECT') OR pg_has_role(r.oid, to_regrole({this_tenant} || '_former')::oid, 'MEMBER'))
ORDER BY 1
