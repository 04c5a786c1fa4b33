-- The views that show rows past a table's row security, and that the application can use although PUBLIC cannot.
WITH RECURSIVE secured (id, is_forced) AS (
    SELECT oid, relforcerowsecurity FROM pg_class
    WHERE relrowsecurity AND oid NOT IN (SELECT polrelid FROM pg_policy WHERE polname = 'reeve_all_rows')
    UNION
    -- A parent's policies do not apply to a query that names a partition.
    SELECT inhrelid, false FROM secured JOIN pg_inherits ON inhparent = id JOIN pg_class c ON c.oid = inhrelid
    WHERE NOT c.relrowsecurity
), uses AS MATERIALIZED (
    SELECT DISTINCT v.oid AS id, d.refobjid AS used, v.relowner AS owner, v.relkind = 'm' AS is_stored,
        EXISTS (SELECT FROM pg_options_to_table(v.reloptions)
            WHERE CASE option_name WHEN 'security_invoker' THEN option_value::boolean END) AS is_invoker
    FROM pg_class v JOIN pg_rewrite r ON r.ev_class = v.oid JOIN pg_depend d ON (d.classid, d.objid) = (r.tableoid, r.oid)
    WHERE v.oid >= 16384 AND v.relkind IN ('v', 'm') AND d.refclassid = 'pg_class'::regclass AND d.refobjid <> v.oid
), readers (id) AS (
    SELECT id FROM secured UNION SELECT u.id FROM readers r JOIN uses u ON u.used = r.id
), bypassing (id) AS (
    -- A materialized view shows the same rows to everyone. A view with security_invoker applies the caller's
    -- privileges and policies, even below another view.
    SELECT id FROM uses u WHERE is_stored AND used IN (TABLE readers) OR NOT is_invoker AND EXISTS (
        SELECT FROM secured s JOIN pg_class t ON t.oid = s.id
        WHERE s.id = u.used AND NOT s.is_forced AND (NOT t.relrowsecurity OR pg_has_role(u.owner, t.relowner, 'USAGE')))
    UNION
    SELECT u.id FROM bypassing b JOIN uses u ON u.used = b.id WHERE NOT u.is_invoker
)
SELECT c.oid::regclass::text, c.relname::text FROM bypassing JOIN pg_class c ON c.oid = id
WHERE EXISTS (SELECT FROM aclexplode(c.relacl) WHERE grantee = to_regrole({this_tenant})::oid)
    AND NOT has_table_privilege('public', c.oid, 'SELECT')
    AND NOT EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = (c.tableoid, c.oid, 'e'))
ORDER BY 1
