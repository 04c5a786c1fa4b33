-- Follows the names in a statement through functions, views and triggers, to tables with forced row security. See `Facts`.
WITH RECURSIVE objects (name, kind, body) AS MATERIALIZED (
    SELECT proname, CASE WHEN prosecdef THEN 'as owner' ELSE 'function' END,
        concat(prosrc, pg_get_function_sqlbody(oid), ' set ' || array_to_string(proconfig, ' set '))
    FROM pg_proc WHERE oid >= 16384 AND pg_has_role(proowner, 'USAGE')
    UNION ALL
    SELECT v.relname, CASE v.relkind WHEN 'm' THEN 'stored' ELSE 'as owner' END, string_agg(DISTINCT used.relname::text, ' ')
    FROM pg_rewrite r JOIN pg_class v ON v.oid = r.ev_class JOIN pg_depend d ON (d.classid, d.objid) = (r.tableoid, r.oid)
        JOIN pg_class used ON (used.tableoid, used.oid) = (d.refclassid, d.refobjid) AND used.oid <> v.oid
    WHERE v.oid >= 16384 GROUP BY v.oid
    UNION ALL
    SELECT relname, 'trigger', tgfoid::regproc::text FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid WHERE NOT tgisinternal
), reached (is_own, as_owner, is_stored, body) AS (
    SELECT is_own, false, false, lower(sql) COLLATE "C" FROM (VALUES $texts) AS given (is_own, sql)
    UNION
    SELECT is_own, as_owner OR kind = 'as owner', is_stored OR kind = 'stored', lower(o.body) COLLATE "C"
    FROM reached r, regexp_split_to_table(r.body, '[][[:space:]"''(),.;:=<>|*+-]+') AS word, objects o
    WHERE lower(o.name) = word AND (kind <> 'trigger' OR r.body ~ '(insert|update|delete|merge|copy)[[:space:]]')
), forced AS (
    SELECT c.oid AS id, c.oid::regclass::text AS name, as_owner, is_stored
    FROM reached r, regexp_split_to_table(r.body, '[][[:space:]"''(),.;:=<>|*+-]+') AS word, pg_class c
    -- A statement that uses EXECUTE may build any name, so it counts as reaching every table.
    WHERE is_own AND relforcerowsecurity AND relrowsecurity AND word IN (lower(relname), 'execute')
        AND current_setting('row_security') = 'off'
), forced_meanwhile AS (
    -- One block may force row security and then use the table.
    SELECT as_owner, relforcerowsecurity
    FROM reached r, regexp_split_to_table(r.body, '[][[:space:]"''(),.;:=<>|*+-]+') AS word, pg_class c
    WHERE is_own AND relkind IN ('r', 'p') AND pg_has_role(relowner, 'USAGE') AND word IN (lower(relname), 'execute')
        AND current_setting('row_security') = 'off'
        AND EXISTS (SELECT FROM reached WHERE is_own AND body ~ E'(force|enable)\\s+row\\s')
        AND EXISTS (SELECT FROM reached WHERE is_own AND body ~ E'\\m(update|from|into)\\s')
), written_meanwhile AS (
    -- A match here can make the statement fail, so require a write. Blocks that only define policies do not match.
    SELECT as_owner FROM forced_meanwhile
    WHERE (relforcerowsecurity OR EXISTS (SELECT FROM reached WHERE is_own AND body ~ E'(?<!\\mno\\s+)force\\s+row\\s'))
        AND EXISTS (SELECT FROM reached WHERE is_own
            AND body ~ E'\\m(update\\s[^;]*\\sset\\s|delete\\s+from\\s|(insert|merge)\\s+into\\s|create\\s+table\\s[^;]*\\sas\\s)')
)
SELECT current_user ~ '_ddl$',
    EXISTS (SELECT FROM reached WHERE body ~ E'set_config\\s*\\(\\s*(?!''search_path)|\\mset\\s+((local|session)\\s+)?\\W?\\w+\\W?\\.'),
    EXISTS (SELECT FROM reached WHERE is_own AND body ~ E'(when|or)\\s+(others|insufficient_privilege|sqlstate\\s+.42(501|000))'),
    (SELECT min(name) FROM forced), (SELECT min(name) FROM forced WHERE as_owner), (SELECT min(name) FROM forced WHERE is_stored),
    EXISTS (SELECT FROM forced_meanwhile), (SELECT bool_or(as_owner) FROM written_meanwhile),
    ARRAY(SELECT DISTINCT id FROM forced)::text
