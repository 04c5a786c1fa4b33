-- For each default privilege of $role, a statement that gives it to the current role, and one that takes it away.
SELECT concat(CASE WHEN is_public_by_default THEN format('%s REVOKE ALL ON %s FROM PUBLIC;', start, kind) END,
        (SELECT string_agg(format('%s GRANT %s ON %s TO %s;', start, a.privilege_type, kind,
            coalesce(nullif(a.grantee, 0)::regrole::text, 'PUBLIC')), '')
        FROM aclexplode(defaclacl) AS a WHERE a.grantee <> defaclrole)) AS give,
    concat((SELECT string_agg(DISTINCT format('%s REVOKE ALL ON %s FROM %s;', start, kind,
            coalesce(nullif(a.grantee, 0)::regrole::text, 'PUBLIC')), '')
        FROM aclexplode(defaclacl) AS a WHERE a.grantee <> defaclrole),
        CASE WHEN is_public_by_default THEN format('%s GRANT ALL ON %s TO PUBLIC;', start, kind) END) AS take
FROM pg_default_acl
    JOIN (VALUES ('r', 'TABLES'), ('S', 'SEQUENCES'), ('f', 'FUNCTIONS'), ('T', 'TYPES'), ('n', 'SCHEMAS')) AS k (code, kind)
        ON code = defaclobjtype::text,
    LATERAL (SELECT concat('ALTER DEFAULT PRIVILEGES', ' IN SCHEMA ' || nullif(defaclnamespace, 0)::regnamespace::text),
        defaclnamespace = 0 AND code IN ('f', 'T')) AS d (start, is_public_by_default)
WHERE defaclrole = $role::regrole AND defaclnamespace <> '_reeve'::regnamespace
