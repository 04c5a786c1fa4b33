-- What adoption must know of the database $1 and of the server's roles, as one JSON object. Runs in any database.
WITH RECURSIVE others AS (
    SELECT * FROM pg_roles WHERE rolname !~ '^(t_[0-9a-f]{12}(_|$)|ctl_)'
), memberships (member, role) AS (
    SELECT member, roleid FROM pg_auth_members
    WHERE member IN (SELECT oid FROM others WHERE rolname <> session_user) AND roleid IN (SELECT oid FROM others)
    UNION SELECT m.member, a.roleid FROM memberships m JOIN pg_auth_members a ON a.member = m.role
    WHERE a.roleid IN (SELECT oid FROM others) AND pg_get_userbyid(m.role) <> session_user
), settings (role, name, setdatabase) AS (
    SELECT s.setrole, split_part(one, '=', 1), s.setdatabase
    FROM pg_db_role_setting s, unnest(s.setconfig) AS one
)
SELECT json_build_object(
    'owner', pg_get_userbyid(d.datdba),
    'is_template', d.datistemplate, 'allows_connections', d.datallowconn AND d.datconnlimit <> -2,
    'is_open_to_public', has_database_privilege('public', d.oid, 'CONNECT'),
    'is_open_to_account', has_database_privilege(d.oid, 'CONNECT'),
    'roles', (SELECT json_object_agg(r.rolname, json_build_object(
            'can_log_in', r.rolcanlogin, 'is_superuser', r.rolsuper, 'is_account', r.rolname = session_user,
            'can_replicate', r.rolreplication,
            'is_named_here', r.oid IN (SELECT refobjid FROM pg_shdepend WHERE dbid = d.oid),
            'is_named_elsewhere', r.oid IN (SELECT datdba FROM pg_database)
                OR EXISTS (SELECT FROM pg_shdepend WHERE (refclassid, refobjid) = ('pg_authid'::regclass, r.oid) AND dbid <> 0
                    AND dbid IS DISTINCT FROM (SELECT oid FROM pg_database WHERE datname = 'postgres'))
                OR EXISTS (SELECT FROM pg_auth_members
                    WHERE member = r.oid AND pg_get_userbyid(roleid) ~ '^t_[0-9a-f]{12}(_ddl|_read)?$'),
            'bypasses_row_security', r.rolsuper OR r.rolbypassrls, 'inherits', r.rolinherit,
            'can_connect', has_database_privilege(r.oid, d.oid, 'CONNECT'),
            'has_session', r.oid IN (SELECT usesysid FROM pg_stat_activity WHERE datid = d.oid AND usesysid IS NOT NULL),
            'is_usable', pg_has_role(r.oid, 'USAGE') AND pg_has_role(r.oid,
                CASE WHEN current_setting('server_version_num')::integer >= 160000 THEN 'SET' ELSE 'MEMBER' END),
            'settings', ARRAY(SELECT name FROM settings s WHERE s.role = r.oid AND s.setdatabase IN (0, d.oid)),
            'member_of', coalesce(m.roles, '{}')))
        FROM others r LEFT JOIN (SELECT member, array_agg(pg_get_userbyid(role)) AS roles FROM memberships GROUP BY 1) m
            ON m.member = r.oid))::text
FROM pg_database d WHERE d.datname = $1
