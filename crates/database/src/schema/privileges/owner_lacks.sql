-- The privileges that files have revoked from the role that runs them, as "PRIVILEGE ON OBJECT".
SELECT format('%s ON TABLE %s', p, c.oid::regclass)
FROM pg_class c, unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS p
WHERE c.oid >= 16384 AND c.relowner = current_user::regrole AND c.relkind IN ('r', 'p', 'v')
    AND NOT c.relacl @> makeaclitem(c.relowner, c.relowner, p, false)
UNION ALL
SELECT format('EXECUTE ON ROUTINE %s', f.oid::regprocedure) FROM pg_proc f
WHERE f.oid >= 16384 AND f.proowner = current_user::regrole
    AND NOT f.proacl @> makeaclitem(f.proowner, f.proowner, 'EXECUTE', false)
