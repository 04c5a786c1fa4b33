-- Lists the triggers, rules and NOT VALID checks that still apply under session_replication_role = replica. Each row
-- has the table's OID, the statements that disable and enable the object, and whether the object could affect a change
-- that the source has just accepted.
WITH RECURSIVE checks AS (
    SELECT conrelid, contypid, pg_get_constraintdef(oid) AS definition,
        format('ALTER %s DROP CONSTRAINT %I', target, conname) AS off,
        concat(format('ALTER %s ADD CONSTRAINT %I %s', target, conname, pg_get_constraintdef(oid)),
            (SELECT format('; COMMENT ON CONSTRAINT %I ON %s IS %L', conname, regexp_replace(target, '^TABLE ', ''), description)
            FROM pg_description WHERE (classoid, objoid) = (k.tableoid, k.oid))) AS on_again
    FROM pg_constraint k,
        coalesce('TABLE ' || nullif(conrelid, 0)::regclass::text, 'DOMAIN ' || contypid::regtype::text) AS target
    WHERE contype = 'c' AND NOT convalidated AND coninhcount = 0
        AND pg_has_role(coalesce((SELECT relowner FROM pg_class WHERE oid = conrelid),
            (SELECT typowner FROM pg_type WHERE oid = contypid)), 'USAGE')
), heirs (root, id) AS (
    SELECT conrelid, conrelid FROM checks WHERE conrelid <> 0
    UNION SELECT root, inhrelid FROM heirs JOIN pg_inherits ON inhparent = id
), containers (domain, id) AS (
    -- The types that contain a domain: other domains, arrays, ranges and row types. All tables with such a column
    -- count, because applying any update casts every value of the row.
    SELECT contypid, contypid FROM checks WHERE contypid <> 0
    UNION SELECT domain, coalesce(c.reltype, d.objid)
    FROM containers JOIN pg_depend d ON (d.refclassid, d.refobjid) = ('pg_type'::regclass, id)
    LEFT JOIN pg_class c ON (c.tableoid, c.oid) = (d.classid, d.objid)
    WHERE d.classid = 'pg_type'::regclass OR c.reltype <> 0
), objects (id, off, on_again, rejects_changes) AS (
    SELECT id, format('ALTER TABLE ONLY %s DISABLE %s', id::regclass, what),
        format('ALTER TABLE ONLY %s ENABLE %s %s', id::regclass, CASE mode WHEN 'A' THEN 'ALWAYS' ELSE 'REPLICA' END, what), true
    FROM (SELECT tgrelid, format('TRIGGER %I', tgname), tgenabled FROM pg_trigger
        UNION ALL SELECT ev_class, format('RULE %I', rulename), ev_enabled FROM pg_rewrite) AS firing (id, what, mode)
    WHERE mode IN ('A', 'R')
    UNION ALL
    -- A check that reads the clock or calls a tenant's function can pass on the source and fail here a moment later.
    SELECT id, off, on_again, definition ~* '(now|_timestamp)\(|current_|localtime|\.[^ ]+\('
    FROM checks JOIN heirs ON root = conrelid
    UNION ALL
    SELECT c.oid, off, on_again, true FROM checks JOIN containers ON domain = contypid JOIN pg_class c ON c.reltype = id
)
SELECT id::bigint, off, on_again, rejects_changes FROM objects
WHERE $1::text[] IS NULL OR id IN (SELECT tree FROM unnest($1::text[]) AS name,
    LATERAL (SELECT name::regclass UNION SELECT relid FROM pg_partition_tree(name::regclass)) AS t (tree))
