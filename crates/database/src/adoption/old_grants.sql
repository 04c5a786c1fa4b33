-- A JSON array of the tables and views, each with its columns and with the grants that reach an old login.
WITH grants AS MATERIALIZED (
    SELECT c.oid AS id, a.grantee, a.privilege_type, part.name
    FROM pg_class c,
        LATERAL (SELECT NULL::text, c.relacl UNION ALL SELECT attname::text, attacl FROM pg_attribute
            WHERE attrelid = c.oid AND attacl IS NOT NULL AND NOT attisdropped) AS part (name, acl),
        aclexplode(nullif(part.acl, '{}')) AS a
    WHERE c.relkind IN ('r', 'p', 'v', 'm') AND c.oid >= 16384 AND c.relpersistence <> 't' AND a.grantee <> c.relowner
        AND pg_has_role(c.relowner, 'USAGE') AND has_schema_privilege(c.relnamespace, 'USAGE')
), others AS MATERIALIZED (
    SELECT oid FROM pg_roles WHERE NOT rolsuper AND rolname <> session_user AND oid NOT IN {our_roles}
), reaching AS MATERIALIZED (
    SELECT grantee FROM (SELECT DISTINCT grantee FROM grants) AS g
    WHERE CASE grantee WHEN 0 THEN true ELSE EXISTS (SELECT FROM others WHERE pg_has_role(others.oid, grantee, 'MEMBER')) END
)
SELECT coalesce(json_agg(one), '[]')::text FROM (
    SELECT id::regclass::text AS relation,
        ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = id AND attnum > 0 AND NOT attisdropped) AS columns,
        json_agg(json_build_object('grantee', CASE grantee WHEN 0 THEN 'public' ELSE pg_get_userbyid(grantee) END,
            'privilege', privilege_type, 'of_column', name)) AS grants
    FROM grants WHERE grantee IN (TABLE reaching) GROUP BY id) AS one
