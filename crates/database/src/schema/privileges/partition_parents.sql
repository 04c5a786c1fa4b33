-- The tables that restrict the application, and the privileges that their descendants must therefore not give.
SELECT c.oid AS id, true AS hides_rows, CASE
    -- With inheritance, a BEFORE INSERT row trigger may route rows to the children, with the caller's privileges.
    WHEN c.relkind = 'r' AND c.oid IN (SELECT tgrelid FROM pg_trigger WHERE tgtype & 7 = 7)
    THEN ARRAY['SELECT', 'UPDATE', 'DELETE'] ELSE ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE'] END AS privileges
FROM pg_class c
WHERE c.relrowsecurity AND c.oid NOT IN (SELECT polrelid FROM pg_policy WHERE polname = 'reeve_all_rows')
UNION ALL
SELECT c.oid, false, array_agg(p)
FROM pg_partitioned_table JOIN pg_class c ON c.oid = partrelid, unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS p
WHERE NOT c.relispartition AND (SELECT $state ->> 'grants' <> 'stated')
    AND NOT has_table_privilege((SELECT to_regrole({this_tenant})::oid), c.oid, p)
GROUP BY c.oid
