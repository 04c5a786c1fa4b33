-- Lists the objects of a tenant's schema as (name, parent, definition). A definition holds nothing that differs between
-- two databases built from the same files. Partitions are left out, because applications create them as time passes.
WITH extension_members AS (
    SELECT classid, objid FROM pg_depend WHERE deptype = 'e'
), schemas AS (
    SELECT oid, 'schema ' || quote_ident(nspname) AS name FROM pg_namespace
    WHERE nspname NOT IN ('information_schema', '_reeve') AND NOT starts_with(nspname, 'pg_')
        AND (tableoid, oid) NOT IN (TABLE extension_members)
), relations AS (
    SELECT c.*, s.name AS schema, c.oid::regclass::text AS qualified,
        CASE c.relkind WHEN 'v' THEN 'view ' WHEN 'm' THEN 'materialized view ' WHEN 'S' THEN 'sequence '
            WHEN 'c' THEN 'type ' ELSE 'table ' END || c.oid::regclass::text AS name
    FROM pg_class c JOIN schemas s ON s.oid = c.relnamespace
    WHERE c.relkind IN ('r', 'p', 'f', 'v', 'm', 'S', 'c') AND NOT c.relispartition
        AND (c.tableoid, c.oid) NOT IN (TABLE extension_members)
        AND ('pg_type'::regclass::oid, c.reltype) NOT IN (TABLE extension_members)
        AND NOT EXISTS (SELECT FROM unnest($1::text[]) AS history WHERE to_regclass(history) = c.oid)
)
SELECT name, '', '' FROM schemas
UNION ALL
SELECT 'extension ' || quote_ident(extname), '', '' FROM pg_extension
UNION ALL
-- The sequence of a serial or identity column belongs to its table.
SELECT r.name, coalesce((SELECT t.name FROM pg_depend d JOIN relations t ON t.oid = d.refobjid
        WHERE r.relkind = 'S' AND (d.classid, d.objid, d.refclassid) = ('pg_class'::regclass, r.oid, 'pg_class'::regclass)
        LIMIT 1), r.schema),
    concat_ws('|', r.relpersistence, r.relrowsecurity, r.relforcerowsecurity,
    CASE WHEN r.relkind IN ('v', 'm') THEN pg_get_viewdef(r.oid, true) END,
    CASE WHEN r.relkind = 'v' THEN r.reloptions END,
    CASE WHEN r.relkind = 'p' THEN pg_get_partkeydef(r.oid) END,
    (SELECT concat_ws('|', format_type(seqtypid, NULL), seqincrement, seqmin, seqmax, seqcycle)
        FROM pg_sequence WHERE seqrelid = r.oid))
FROM relations r
UNION ALL
SELECT format('column %s.%I', r.qualified, a.attname), r.name,
    concat_ws('|', format_type(a.atttypid, a.atttypmod), a.attnotnull, a.attidentity, a.attgenerated,
        nullif(a.attcollation, 0)::regcollation, pg_get_expr(d.adbin, d.adrelid, true))
FROM relations r JOIN pg_attribute a ON a.attrelid = r.oid AND a.attnum > 0 AND NOT a.attisdropped
    LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (r.oid, a.attnum)
WHERE r.relkind IN ('r', 'p', 'f', 'c')
UNION ALL
-- Skip NOT NULL constraints, which PostgreSQL 18 also lists here. The column's entry covers them.
SELECT format('constraint %I on %s', c.conname, r.qualified), r.name, pg_get_constraintdef(c.oid, true)
FROM relations r JOIN pg_constraint c ON c.conrelid = r.oid WHERE c.contype NOT IN ('n', 't') AND c.conparentid = 0
UNION ALL
SELECT 'index ' || i.indexrelid::regclass::text, r.name, concat_ws('|', pg_get_indexdef(i.indexrelid, 0, true), i.indisvalid)
FROM relations r JOIN pg_index i ON i.indrelid = r.oid
WHERE NOT EXISTS (SELECT FROM pg_constraint WHERE conindid = i.indexrelid AND contype IN ('p', 'u', 'x'))
    -- Skip the leftovers of an interrupted reindex. The next `reeve maintain reindex` drops them.
    AND NOT EXISTS (SELECT FROM pg_description WHERE (classoid, objoid) = ('pg_class'::regclass, i.indexrelid)
        AND description = 'reeve: left by an interrupted reindex')
UNION ALL
SELECT format('trigger %I on %s', t.tgname, r.qualified), r.name, concat_ws('|', pg_get_triggerdef(t.oid, true), t.tgenabled)
FROM relations r JOIN pg_trigger t ON t.tgrelid = r.oid WHERE NOT t.tgisinternal
    -- Skip the triggers that the agent adds for a freeze or a quota. See agent_schema.rs.
    AND t.tgfoid NOT IN (SELECT objid FROM pg_depend d JOIN pg_extension e ON (e.tableoid, e.oid) = (d.refclassid, d.refobjid)
        WHERE e.extname = 'plpgsql' AND d.classid = 'pg_proc'::regclass AND d.deptype = 'e')
UNION ALL
SELECT format('rule %I on %s', w.rulename, r.qualified), r.name, pg_get_ruledef(w.oid, true)
FROM relations r JOIN pg_rewrite w ON w.ev_class = r.oid WHERE w.rulename <> '_RETURN'
UNION ALL
SELECT format('policy %I on %s', p.polname, r.qualified), r.name,
    concat(p.polcmd, p.polpermissive,
        ARRAY(SELECT DISTINCT coalesce($2::text::jsonb ->> pg_get_userbyid(role), role::regrole::text)
            FROM unnest(p.polroles) AS role ORDER BY 1),
        pg_get_expr(p.polqual, r.oid, true), '|',
        pg_get_expr(p.polwithcheck, r.oid, true))
FROM relations r JOIN pg_policy p ON p.polrelid = r.oid WHERE p.polname <> 'reeve_all_rows'
UNION ALL
SELECT 'publication ' || quote_ident(p.pubname), '',
    concat_ws('|', p.puballtables, p.pubinsert, p.pubupdate, p.pubdelete, p.pubtruncate, p.pubviaroot,
        ARRAY(SELECT concat_ws('|', r.qualified, pg_get_expr(m.prqual, r.oid, true),
                ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = r.oid AND attnum = ANY (m.prattrs) ORDER BY 1))
            FROM pg_publication_rel m JOIN relations r ON r.oid = m.prrelid WHERE m.prpubid = p.oid
            ORDER BY r.qualified COLLATE "C"))
FROM pg_publication p WHERE p.pubname !~ '^reeve_(cdc|move)_'
UNION ALL
SELECT 'function ' || f.oid::regprocedure::text, s.name,
    concat_ws('|', f.prokind, f.provolatile, f.prosecdef, f.proisstrict, f.proconfig, pg_get_function_arguments(f.oid),
        pg_get_function_result(f.oid), pg_get_function_sqlbody(f.oid),
        sha256(convert_to(replace(f.prosrc, E'\r\n', E'\n'), 'UTF8')))
FROM pg_proc f JOIN schemas s ON s.oid = f.pronamespace WHERE (f.tableoid, f.oid) NOT IN (TABLE extension_members)
UNION ALL
SELECT 'type ' || t.oid::regtype::text, s.name,
    concat_ws('|', t.typtype, format_type(t.typbasetype, t.typtypmod), t.typnotnull, pg_get_expr(t.typdefaultbin, 0, true),
        ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder),
        ARRAY(SELECT pg_get_constraintdef(oid, true) FROM pg_constraint WHERE contypid = t.oid AND contype = 'c' ORDER BY conname))
FROM pg_type t JOIN schemas s ON s.oid = t.typnamespace
WHERE t.typtype IN ('e', 'd', 'r') AND (t.tableoid, t.oid) NOT IN (TABLE extension_members)
