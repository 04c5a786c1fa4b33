-- The statements that keep the tenant's logins from bypassing a table's policies or privileges by naming one of its
-- partitions or inheritance children. A descendant with row security of its own decides for itself which rows it shows.
WITH RECURSIVE roles AS MATERIALIZED (
    SELECT to_regrole(id)::oid AS app, to_regrole(id || '_read')::oid AS reader FROM (SELECT {this_tenant}) AS own (id)
), parents AS MATERIALIZED (
    $parents
), descendants AS (
    SELECT inhrelid AS id, hides_rows, privileges FROM parents JOIN pg_inherits ON inhparent = id
    UNION
    SELECT inhrelid, hides_rows, privileges FROM descendants JOIN pg_inherits ON inhparent = id
)
SELECT format('REVOKE %s ON %s FROM %s CASCADE', string_agg(DISTINCT a.privilege_type, ', '), c.oid::regclass,
    coalesce(nullif(a.grantee, 0)::regrole::text, 'PUBLIC')) AS statement
FROM roles, descendants d JOIN pg_class c ON c.oid = d.id,
    LATERAL (SELECT c.relacl UNION ALL SELECT attacl FROM pg_attribute
        WHERE d.hides_rows AND attrelid = c.oid AND attnum > 0 AND attacl IS NOT NULL AND NOT attisdropped) AS part (acl),
    aclexplode(part.acl) AS a
WHERE c.relpersistence <> 't' AND pg_has_role(c.relowner, 'USAGE')
    AND a.privilege_type = ANY (d.privileges) AND a.grantor = c.relowner AND a.grantee <> c.relowner
    AND CASE WHEN NOT d.hides_rows THEN a.grantee = app
        ELSE a.grantee IN (0, app, reader) AND d.id NOT IN (SELECT id FROM parents WHERE hides_rows) END
GROUP BY c.oid, a.grantee
