-- Lists a tenant's objects as (name, hash of the structure, hash of the SQL text). It calls none of the tenant's code.
--
-- The structure is the same in every version of PostgreSQL. It includes the functions and operators that an expression
-- uses, so the structure changes if a name resolves to a different function or operator. The text is PostgreSQL's
-- rendering of the expressions, without the casts, aliases and parentheses that a dump and restore can change.
--
-- Stored backups hold these hashes: see `contents::VERSION` before you change what goes into one. Where a dump loses a
-- detail that has no effect, the query reports what a restore will create. A restored database's hashes stay the same.
--
-- This file is a format string: definitions.rs names its parts. A move's hashes are not stored. They ignore what the
-- move changes or copies later, and what depends on the version of PostgreSQL.
WITH members AS (
    SELECT classid, objid FROM pg_depend WHERE deptype = 'e'
    -- The relations that a backup leaves out are skipped like the members of an extension.
    UNION ALL SELECT 'pg_class'::regclass::oid, unnest($1::bigint[])::oid
), schemas AS (
    SELECT tableoid, oid, nspname FROM pg_namespace
    WHERE nspname NOT IN ('information_schema', '_reeve', '_reeve_agent') AND NOT starts_with(nspname, 'pg_')
        AND NOT ({is_move} AND nspname = '_reeve_move')
), group_roles AS (
    SELECT oid FROM pg_roles WHERE rolname = (SELECT {group_role})
), relations AS (
    SELECT c.*, c.oid::regclass::text AS name,
        -- A dump omits a replica identity whose index was dropped.
        CASE WHEN c.relreplident = 'i' AND c.oid NOT IN (SELECT indrelid FROM pg_index WHERE indisreplident) THEN 'd'
            ELSE c.relreplident::text END AS replica_identity
    FROM pg_class c
    WHERE c.relkind IN ('r', 'p', 'v', 'm', 'S', 'c') AND c.relnamespace IN (SELECT oid FROM schemas)
        AND (c.tableoid, c.oid) NOT IN (TABLE members) AND ('pg_type'::regclass::oid, c.reltype) NOT IN (TABLE members)
), uses AS (
    SELECT classid, objid, array_agg(DISTINCT name ORDER BY name)::text AS names FROM (
        SELECT d.classid, d.objid, concat_ws(' ', n.nspname, f.proname, o.oprname, l.typname, r.typname) COLLATE "C" AS name
        FROM pg_depend d
            LEFT JOIN pg_proc f ON (f.tableoid, f.oid) = (d.refclassid, d.refobjid)
            LEFT JOIN pg_operator o ON (o.tableoid, o.oid) = (d.refclassid, d.refobjid)
            LEFT JOIN pg_type l ON l.oid = o.oprleft LEFT JOIN pg_type r ON r.oid = o.oprright
            JOIN pg_namespace n ON n.oid = coalesce(f.pronamespace, o.oprnamespace)
        WHERE d.deptype = 'n' AND d.refobjid >= 16384) AS used
    GROUP BY classid, objid
), columns AS (
    SELECT a.attrelid,
        string_agg(concat_ws(' ', a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull,
            -- Since PostgreSQL 17, a partition inherits identity columns. Ignore them if the source was older.
            CASE WHEN {as_before_17} AND current_setting('server_version_num')::integer >= 170000
                AND a.attrelid IN (SELECT oid FROM relations WHERE relispartition) THEN '' ELSE a.attidentity::text END,
            a.attgenerated, e.expression IS NOT NULL,
            nullif(a.attcollation, 0)::regcollation,
            CASE WHEN NOT {is_move} OR a.attgenerated = '' THEN u.names END), ', ' ORDER BY a.attname) AS structure,
        string_agg(e.expression, ', ' ORDER BY a.attname) AS text,
        array_agg(a.attname ORDER BY a.attnum)::text AS names
    FROM pg_attribute a LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
        LEFT JOIN uses u ON (u.classid, u.objid) = (d.tableoid, d.oid)
        -- PostgreSQL stores DEFAULT NULL for varchar(9), but not for varchar. ALTER TYPE leaves such a default behind.
        CROSS JOIN LATERAL (SELECT nullif(pg_get_expr(d.adbin, d.adrelid),
            CASE WHEN a.atttypmod = -1 AND a.attgenerated = '' THEN 'NULL::' || format_type(a.atttypid, -1) END)) AS e (expression)
    WHERE a.attrelid IN (SELECT oid FROM relations) AND a.attnum > 0 AND NOT a.attisdropped
    GROUP BY a.attrelid
), sequences AS (
    -- A restore gives an identity column's sequence the type of the column, which cannot hold a larger value anyway.
    SELECT s.seqrelid, concat_ws(' ', format_type(coalesce(a.atttypid, s.seqtypid), NULL), s.seqstart, s.seqincrement, s.seqmin,
        least(s.seqmax, CASE a.attlen WHEN 2 THEN 32767 WHEN 4 THEN 2147483647 END), s.seqcache, s.seqcycle) AS options
    FROM pg_sequence s LEFT JOIN pg_depend d ON (d.classid, d.objid, d.deptype) = ('pg_class'::regclass, s.seqrelid, 'i')
        LEFT JOIN pg_attribute a ON (a.attrelid, a.attnum) = (d.refobjid, d.refobjsubid)
), objects (class, id, name, structure, text) AS (
    SELECT tableoid, oid, 'schema ' || quote_ident(nspname), '', '' FROM schemas WHERE nspname <> 'public'
    UNION ALL
    SELECT tableoid, oid, 'extension ' || quote_ident(extname), extnamespace::regnamespace::text, ''
    FROM pg_extension WHERE extname <> 'pg_stat_statements'
    UNION ALL
    SELECT w.tableoid, w.oid,
        CASE r.relkind WHEN 'v' THEN 'view ' WHEN 'm' THEN 'materialized view ' WHEN 'S' THEN 'sequence '
            WHEN 'c' THEN 'type ' ELSE 'table ' END || r.name,
        concat_ws('|', r.relkind, c.structure, CASE WHEN r.oid NOT IN (SELECT inhrelid FROM pg_inherits) THEN c.names END,
            r.relrowsecurity, r.relforcerowsecurity,
            CASE WHEN r.relkind = 'r' THEN concat(r.relpersistence, CASE WHEN NOT {is_move} THEN r.replica_identity END) END,
            -- Who owns a materialized view depends on the version of PostgreSQL.
            CASE WHEN r.relkind = 'm' THEN r.relispopulated OR {is_move} ELSE r.relowner IN (TABLE group_roles) END,
            CASE WHEN r.relkind = 'v' THEN ARRAY(SELECT replace(o, '''', '') COLLATE "C" FROM unnest(r.reloptions) o ORDER BY 1) END,
            ARRAY(SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = r.oid ORDER BY inhseqno)::text[],
            (SELECT options FROM sequences WHERE seqrelid = r.oid)),
        concat_ws('|', c.text, pg_get_expr(r.relpartbound, r.oid),
            CASE WHEN r.relkind = 'p' THEN pg_get_partkeydef(r.oid)
                -- Only a NATURAL JOIN without a common column is printed with TRUE in upper case.
                WHEN w.oid IS NOT NULL THEN replace(pg_get_viewdef(r.oid), ' ON TRUE)', ' ON true)') END)
    FROM relations r LEFT JOIN columns c ON c.attrelid = r.oid
        LEFT JOIN pg_rewrite w ON w.ev_class = r.oid AND w.rulename = '_RETURN'
    UNION ALL
    -- A child table's column order is a separate entry, because a dump cannot preserve it after the parent has gained a
    -- column.
    SELECT NULL, NULL, '{column_order}' || r.name, c.names, ''
    FROM relations r JOIN columns c ON c.attrelid = r.oid WHERE r.oid IN (SELECT inhrelid FROM pg_inherits)
    UNION ALL
    -- Inherited constraints follow from their parents. PostgreSQL 18 also lists NOT NULL here.
    SELECT c.tableoid, c.oid, format('constraint %I on %s', c.conname, coalesce(r.name, c.contypid::regtype::text)),
        concat_ws('|', c.contype, c.convalidated, c.condeferrable, c.condeferred, nullif(c.confrelid, 0)::regclass,
            c.confupdtype, c.confdeltype, c.confmatchtype),
        pg_get_constraintdef(c.oid)
    FROM pg_constraint c LEFT JOIN relations r ON r.oid = c.conrelid
    WHERE c.contype NOT IN ('n', 't') AND c.conislocal AND c.conparentid = 0 AND (r.oid IS NOT NULL
        OR c.contypid <> 0 AND c.connamespace IN (SELECT oid FROM schemas)
            AND ('pg_type'::regclass::oid, c.contypid) NOT IN (TABLE members))
    UNION ALL
    -- Invalid indexes are skipped, because a dump omits them. A failed CREATE INDEX CONCURRENTLY leaves one behind.
    SELECT 'pg_class'::regclass::oid, i.indexrelid, 'index ' || i.indexrelid::regclass::text,
        concat_ws('|', r.name, i.indisunique, {nulls_not_distinct}, i.indpred IS NULL, i.indnkeyatts,
            ARRAY(SELECT a.attname FROM unnest(i.indkey::int2[]) WITH ORDINALITY AS k (number, place)
                LEFT JOIN pg_attribute a ON (a.attrelid, a.attnum) = (r.oid, k.number) ORDER BY k.place)),
        pg_get_indexdef(i.indexrelid)
    FROM relations r JOIN pg_index i ON i.indrelid = r.oid
    WHERE (i.indisvalid AND i.indisready OR r.relkind = 'p')
        AND i.indexrelid NOT IN (SELECT conindid FROM pg_constraint WHERE contype IN ('p', 'u', 'x') AND conparentid = 0)
    UNION ALL
    SELECT t.tableoid, t.oid, format('trigger %I on %s', t.tgname, r.name),
        concat_ws('|', t.tgtype, t.tgenabled, t.tgdeferrable, t.tginitdeferred, t.tgargs), pg_get_triggerdef(t.oid)
    FROM relations r JOIN pg_trigger t ON t.tgrelid = r.oid WHERE NOT t.tgisinternal
        AND NOT ({is_move} AND t.tgparentid <> 0)
        -- No dump has the triggers on an adopted database's history table.
        AND t.tgname NOT IN ('reeve_act_as_owner', 'reeve_share_grants')
        -- Skip the triggers that the agent adds for a freeze or a quota. See agent_schema.rs.
        AND t.tgfoid NOT IN (SELECT objid FROM pg_depend d JOIN pg_extension e ON (e.tableoid, e.oid) = (d.refclassid, d.refobjid)
            WHERE e.extname = 'plpgsql' AND d.classid = 'pg_proc'::regclass AND d.deptype = 'e')
    UNION ALL
    SELECT w.tableoid, w.oid, format('rule %I on %s', w.rulename, r.name),
        concat(w.ev_type, w.ev_enabled, w.is_instead), pg_get_ruledef(w.oid)
    FROM relations r JOIN pg_rewrite w ON w.ev_class = r.oid WHERE w.rulename <> '_RETURN'
    UNION ALL
    SELECT p.tableoid, p.oid, format('policy %I on %s', p.polname, r.name),
        concat(p.polcmd, p.polpermissive,
            CASE WHEN NOT {is_import} THEN ARRAY(SELECT DISTINCT unnest(p.polroles)::regrole::text COLLATE "C" ORDER BY 1) END),
        concat(pg_get_expr(p.polqual, r.oid), '|', pg_get_expr(p.polwithcheck, r.oid))
    FROM relations r JOIN pg_policy p ON p.polrelid = r.oid
    UNION ALL
    SELECT f.tableoid, f.oid,
        CASE f.prokind WHEN 'p' THEN 'procedure ' WHEN 'a' THEN 'aggregate ' ELSE 'function ' END || f.oid::regprocedure::text,
        concat_ws('|', f.provolatile, f.prosecdef, f.proisstrict, f.proretset, format_type(f.prorettype, NULL), f.proargnames,
            f.proargmodes, f.proowner IN (TABLE group_roles), f.prosrc, translate(lower(f.proconfig::text), ' \', ''),
            (SELECT concat(aggtransfn, aggfinalfn, agginitval) FROM pg_aggregate WHERE aggfnoid = f.oid)),
        concat(pg_get_function_arguments(f.oid), '|', {sql_body})
    FROM pg_proc f WHERE f.pronamespace IN (SELECT oid FROM schemas)
        -- PostgreSQL makes the constructors of a range type itself.
        AND f.prosrc !~ '^(multi)?range_constructor[0-3]$'
    UNION ALL
    SELECT t.tableoid, t.oid, CASE t.typtype WHEN 'd' THEN 'domain ' ELSE 'type ' END || t.oid::regtype::text,
        concat_ws('|', t.typtype, format_type(t.typbasetype, t.typtypmod), t.typnotnull, nullif(t.typcollation, 0)::regcollation,
            ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder),
            (SELECT rngsubtype::regtype FROM pg_range WHERE rngtypid = t.oid)),
        pg_get_expr(t.typdefaultbin, 0)
    FROM pg_type t WHERE t.typtype IN ('e', 'd', 'r') AND t.typnamespace IN (SELECT oid FROM schemas)
    UNION ALL
    SELECT tableoid, oid, 'operator ' || oid::regoperator::text, oprcode::regprocedure::text, ''
    FROM pg_operator WHERE oprnamespace IN (SELECT oid FROM schemas) AND oprcode <> 0
    UNION ALL
    SELECT tableoid, oid, format('cast (%s AS %s)', castsource::regtype, casttarget::regtype), concat(castcontext, castmethod), ''
    FROM pg_cast WHERE oid >= 16384
        AND NOT ({is_move} AND (tableoid, oid) IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'i'))
    UNION ALL
    SELECT tableoid, oid, 'collation ' || oid::regcollation::text, concat(collprovider, collisdeterministic), ''
    FROM pg_collation WHERE collnamespace IN (SELECT oid FROM schemas)
    UNION ALL
    SELECT c.tableoid, c.oid, 'text search configuration ' || c.oid::regconfig::text,
        ARRAY(SELECT concat(maptokentype, mapdict::regdictionary) FROM pg_ts_config_map WHERE mapcfg = c.oid
            ORDER BY maptokentype, mapseqno)::text, ''
    FROM pg_ts_config c WHERE c.cfgnamespace IN (SELECT oid FROM schemas)
)
SELECT o.name::text,
    left(encode(sha256(convert_to(regexp_replace(concat(o.structure, '|', u.names), '["\\]|t_[0-9a-f]{{12}}', '', 'g'), 'UTF8')), 'hex'), 16),
    left(encode(sha256(convert_to(regexp_replace(concat(o.text),
        '::("[^"]*"|[\w.])+( varying| precision| with(out)? time zone)?(\[\])*| AS ("[^"]*"|\w+)|[()''"\s]|t_[0-9a-f]{{12}}', '', 'g'),
        'UTF8')), 'hex'), 16)
FROM objects o LEFT JOIN uses u ON (u.classid, u.objid) = (o.class, o.id)
WHERE o.class IS NULL OR NOT EXISTS (SELECT FROM members m WHERE (m.classid, m.objid) = (o.class, o.id))
ORDER BY o.name COLLATE "C"
