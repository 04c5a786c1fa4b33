-- Since PostgreSQL 16, a membership ends when its grantor loses the role. So what the accounts have granted is granted
-- again first. The columns for its options are read as JSON, because PostgreSQL 15 lacks them.
WITH accounts AS (SELECT oid FROM pg_roles WHERE rolname::text = ANY ($1)),
memberships AS MATERIALIZED (
    SELECT roleid, member, grantor, admin_option, (to_jsonb(m) ->> 'inherit_option')::boolean AS inherits,
        (to_jsonb(m) ->> 'set_option')::boolean AS may_set, current_setting('server_version_num')::integer >= 160000 AS has_grantors
    FROM pg_auth_members m WHERE EXISTS (TABLE accounts) AND (roleid IN {our_roles}) IS TRUE)
SELECT statement FROM (
    SELECT 1, format('GRANT %s TO %s WITH ADMIN %s, INHERIT %s, SET %s', roleid::regrole, member::regrole,
        bool_or(admin_option)::text, bool_or(inherits)::text, bool_or(may_set)::text)
    FROM memberships WHERE has_grantors AND member NOT IN (TABLE accounts)
    GROUP BY roleid, member HAVING bool_or(grantor IN (TABLE accounts))
    UNION ALL
    SELECT 2, format('REVOKE %s FROM %s%s CASCADE', roleid::regrole, member::regrole,
        CASE WHEN has_grantors THEN ' GRANTED BY ' || grantor::regrole::text END)
    FROM memberships WHERE member IN (TABLE accounts)
    UNION ALL
    SELECT 3, format('REVOKE CONNECT ON DATABASE %I FROM %s', datname, a.grantee::regrole)
    FROM pg_database, aclexplode(datacl) a
    WHERE oid IN {our_databases} AND a.privilege_type = 'CONNECT' AND a.grantee IN (TABLE accounts)
) AS statements (rank, statement) ORDER BY rank
