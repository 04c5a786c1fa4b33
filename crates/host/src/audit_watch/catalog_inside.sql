-- The database's OID, and a hash of its objects and their privileges. Maintenance such as VACUUM or REINDEX does not
-- change the hash. The query locks none of the objects.
WITH spaces AS MATERIALIZED (
    SELECT oid, nspname, nspowner, nspacl FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname NOT IN ('information_schema', '_reeve_agent')
), relations AS MATERIALIZED (
    SELECT c.oid, relname, relnamespace, relkind, relowner, relacl, relrowsecurity, relforcerowsecurity
    FROM pg_class c JOIN spaces s ON s.oid = c.relnamespace
    WHERE NOT (relkind = 'i' AND relname ~ '_cc(new|old)[0-9]*$')
), tables AS MATERIALIZED (
    SELECT oid FROM relations WHERE relkind NOT IN ('i', 'I')
), entries (entry) AS (
    SELECT s::text FROM spaces s
    UNION ALL
    SELECT ROW(relname, relnamespace, relkind, relowner, relacl, relrowsecurity, relforcerowsecurity)::text FROM relations
    UNION ALL
    SELECT ROW(attrelid, attnum, attname, atttypid, atttypmod, attnotnull, attacl)::text
    FROM pg_attribute JOIN tables t ON t.oid = attrelid WHERE attnum > 0
    UNION ALL
    SELECT ROW(conrelid, conname, contype)::text FROM pg_constraint JOIN tables t ON t.oid = conrelid
    UNION ALL
    SELECT ROW(tgrelid, tgname, tgfoid, tgenabled)::text FROM pg_trigger JOIN tables t ON t.oid = tgrelid
    UNION ALL
    SELECT ROW(polrelid, polname, polcmd, polroles, polqual, polwithcheck)::text FROM pg_policy JOIN tables t ON t.oid = polrelid
    UNION ALL
    SELECT ROW(ev_class, rulename, ev_enabled, ev_action)::text FROM pg_rewrite JOIN tables t ON t.oid = ev_class
    UNION ALL
    SELECT ROW(p.oid, proname, proowner, proacl, prosecdef, proconfig, prosrc)::text
    FROM pg_proc p JOIN spaces s ON s.oid = p.pronamespace
)
SELECT (SELECT oid::int8 FROM pg_database WHERE datname = current_database()), coalesce(sum(hashtextextended(entry, 0)), 0)::text
FROM entries
