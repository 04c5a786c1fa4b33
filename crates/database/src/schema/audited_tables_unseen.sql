/* The functions and foreign keys that can use an audited table without being logged. pgaudit skips whatever runs as a
   role of which the session role is not a member. */
WITH marked AS (
    SELECT DISTINCT c.oid, relname FROM pg_class c, aclexplode(relacl) WHERE grantee = to_regrole('ctl_audit')
)
SELECT 'function ' || p.oid::regprocedure
FROM pg_proc p
WHERE prosecdef AND pg_has_role(proowner, 'USAGE') AND ARRAY(SELECT lower(relname) FROM marked UNION SELECT 'execute')
    && regexp_split_to_array(lower(concat(prosrc, ' ', pg_get_function_sqlbody(p.oid))), '[^[:alnum:]_$]+')
UNION
SELECT format('foreign key %I of %s', conname, conrelid::regclass)
FROM pg_constraint
WHERE contype = 'f' AND conparentid = 0 AND (confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd'))
    AND conrelid IN (SELECT oid FROM marked) AND confrelid NOT IN (SELECT oid FROM marked)
ORDER BY 1
