-- The statements that add, drop and narrow the policy reeve_all_rows, each with whether it adds one.
--
-- In an adopted database the policy names the tenant's logins. PUBLIC would include the old logins, and so would the
-- group role, which the mapped ones join.
WITH own AS MATERIALIZED (
    SELECT to_regrole(id || '_ddl')::oid AS owner, $state AS options,
        CASE WHEN to_regrole(id || '_former') IS NULL OR to_regrole(id || '_login') IS NULL THEN 'PUBLIC'
            ELSE format('%I, %I, %I', id || '_a', id || '_b', id || '_login') END AS roles
    FROM (SELECT {this_tenant}) AS tenant (id)
), wanted AS (
    SELECT c.oid FROM own, pg_class c
    WHERE options -> 'all_rows' = 'true' AND c.relrowsecurity AND NOT c.relforcerowsecurity AND c.relowner = owner
        AND NOT EXISTS (SELECT FROM pg_policy WHERE polrelid IN (c.oid, pg_partition_root(c.oid)) AND polname <> 'reeve_all_rows')
        AND c.oid::regclass::text NOT IN (SELECT jsonb_array_elements_text(options -> 'had_policies'))
), present AS (
    SELECT polrelid AS oid, polroles FROM pg_policy JOIN pg_class c ON c.oid = polrelid
    WHERE polname = 'reeve_all_rows' AND pg_has_role(c.relowner, 'USAGE')
)
SELECT format('DROP POLICY reeve_all_rows ON %s', oid::regclass) AS statement, false AS adds
FROM present WHERE oid NOT IN (TABLE wanted)
UNION ALL
SELECT format('ALTER POLICY reeve_all_rows ON %s TO %s', oid::regclass, roles), false
FROM own, present WHERE oid IN (TABLE wanted) AND 0 = ANY (polroles) AND roles <> 'PUBLIC'
UNION ALL
SELECT format('CREATE POLICY reeve_all_rows ON %s TO %s USING (true)', oid::regclass, roles), true
FROM own, wanted WHERE oid NOT IN (SELECT oid FROM present)
