-- Repeats for the tenant's roles the grants and policies that the team's tool gives to mapped roles, whenever the tool
-- writes its history table. The argument has the mapped roles' names, by the suffix of the tenant's role. The function
-- has only the tool's own privileges.
CREATE OR REPLACE FUNCTION _reeve.share_grants() RETURNS trigger LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp SET jit = off SET lock_timeout = '1s' AS $share$
DECLARE
    own_id text := {this_tenant};
    change text;
BEGIN
    IF starts_with(session_user, own_id) OR to_regrole(own_id || '_former') IS NULL THEN RETURN NULL; END IF;
    FOR change IN WITH targets AS MATERIALIZED (
            SELECT target, suffix = '' AS writes, ARRAY(SELECT oid FROM pg_roles WHERE names ? rolname) AS mapped,
                -- The old roles that get whatever the tenant's role gets.
                ARRAY(SELECT member FROM pg_auth_members
                    WHERE roleid = target AND pg_get_userbyid(member) !~ '^(t_[0-9a-f]{12}|ctl_)'
                    GROUP BY member HAVING NOT bool_or(admin_option)) AS members
            FROM jsonb_each(TG_ARGV[0]::jsonb) AS a (suffix, names), CAST(to_regrole(own_id || suffix) AS oid) AS target
            WHERE target IS NOT NULL
        ), policies AS MATERIALIZED (
            SELECT polname, polrelid, polroles, target,
                -- With forced row security, a policy for the group role applies to the owners too.
                EXISTS (SELECT FROM unnest(members || CASE WHEN writes AND relforcerowsecurity THEN ARRAY[relowner] END) AS member
                    WHERE NOT EXISTS (SELECT FROM unnest(polroles) AS named WHERE pg_has_role(member, named, 'USAGE'))) AS is_gain
            FROM targets, pg_policy JOIN pg_class c ON c.oid = polrelid
            WHERE polroles && mapped AND target <> ALL (polroles) AND pg_has_role(relowner, 'USAGE')
        ), objects (name, part, relation, owner, acl, for_writers, for_readers) AS (
            SELECT c.oid::regclass::text, part, c.oid, relowner, acl, CASE
                WHEN relkind = 'm' OR c.oid = TG_RELID THEN '{SELECT}'::text[] ELSE '{SELECT,INSERT,UPDATE,DELETE,USAGE}' END,
                '{SELECT}'::text[]
            FROM pg_class c, LATERAL (SELECT '', relacl UNION ALL SELECT format('(%I)', attname), attacl FROM pg_attribute
                WHERE attrelid = c.oid AND attacl IS NOT NULL AND NOT attisdropped) AS p (part, acl)
            WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'S') AND relpersistence <> 't'
            UNION ALL SELECT format('SCHEMA %I', nspname), '', 0, nspowner, nspacl, '{USAGE}', '{USAGE}' FROM pg_namespace
            UNION ALL SELECT 'ROUTINE ' || oid::regprocedure, '', 0, proowner, proacl, '{EXECUTE}',
                CASE WHEN NOT prosecdef AND prokind <> 'a' THEN '{EXECUTE}'::text[] END
            FROM pg_proc WHERE oid >= 16384
        ), grants AS (
            SELECT format('%s %s ON %s', privilege_type, part, name) AS what, relation, owner, target, members,
                bool_or(grantee = target) AS is_shared,
                bool_or(CASE WHEN grantee = ANY (mapped) THEN NOT pg_has_role(grantee, owner, 'USAGE') ELSE false END) AS is_wanted,
                owner || array_agg(grantee) FILTER (WHERE NOT starts_with(pg_get_userbyid(grantee), own_id)) AS holders
            FROM targets, objects, aclexplode(acl)
            WHERE pg_has_role(owner, 'USAGE') AND privilege_type = ANY (CASE WHEN writes THEN for_writers ELSE for_readers END)
            GROUP BY 1, 2, 3, 4, 5
        )
        SELECT format('ALTER POLICY %I ON %s TO %s', polname, polrelid::regclass,
            array_to_string((polroles || array_agg(target))::regrole[], ', '))
        FROM policies WHERE NOT is_gain GROUP BY polname, polrelid, polroles
        UNION ALL
        SELECT format(CASE WHEN is_shared THEN 'REVOKE %s FROM %s' ELSE 'GRANT %s TO %s' END, what, target::regrole)
        FROM grants, LATERAL (SELECT 0 <> ALL (holders) AND EXISTS (SELECT FROM unnest(members) AS member WHERE NOT EXISTS (
            SELECT FROM unnest(holders) AS holder WHERE pg_has_role(member, nullif(holder, 0), 'USAGE')))) AS g (is_gain)
        WHERE CASE WHEN NOT is_shared
            THEN is_wanted AND NOT is_gain AND (relation, target) NOT IN (SELECT polrelid, target FROM policies p WHERE p.is_gain)
            -- Until an object is taken over, the tool's REVOKE from a mapped role shows in its grants.
            ELSE NOT starts_with(pg_get_userbyid(owner), own_id) AND is_gain
                AND NOT EXISTS (SELECT FROM pg_default_acl, aclexplode(defaclacl) WHERE defaclrole = owner AND grantee = target) END
    LOOP EXECUTE change; END LOOP;
    $partitions;
    $reader;
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'the tenant''s logins get the grants of this migration only with the next backup or migration: %', SQLERRM;
    RETURN NULL;
END $share$
