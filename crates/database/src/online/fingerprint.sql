-- Lists the definitions to hash, each with its kind and the catalog and OID of its object. `fingerprint.rs` appends the
-- final SELECT. `$1`: the move's publication. It reads the catalogs directly, because the functions that print
-- definitions would lock the tables.
--
-- It hashes the catalogs' values, so that DDL without any effect does not count. Some DDL can change a table's rows
-- unseen by logical decoding, and then be reverted. To detect that, the catalog row's xmin or OID is hashed too.
-- Indexes are identified by name, because REINDEX CONCURRENTLY changes their OID.
WITH schemas AS MATERIALIZED (
    SELECT oid, nspname, nspowner, nspacl FROM pg_namespace
    WHERE nspname NOT IN ('information_schema', '_reeve_agent') AND NOT starts_with(nspname, 'pg_')
), relations AS MATERIALIZED (
    SELECT * FROM pg_class WHERE relnamespace IN (SELECT oid FROM schemas) AND relkind NOT IN ('i', 'I')
), indexes AS MATERIALIZED (
    SELECT i.*, c.relname, c.relam, c.reloptions FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
    WHERE c.relnamespace IN (SELECT oid FROM schemas) AND (i.indisvalid OR c.relkind = 'I')
), types AS MATERIALIZED (
    SELECT * FROM pg_type WHERE typnamespace IN (SELECT oid FROM schemas) AND typrelid = 0 AND typcategory <> 'A'
        OR typnamespace IN (SELECT oid FROM schemas) AND typtype = 'd'
), functions AS MATERIALIZED (
    SELECT * FROM pg_proc WHERE pronamespace IN (SELECT oid FROM schemas)
), constraints AS MATERIALIZED (
    SELECT * FROM pg_constraint WHERE connamespace IN (SELECT oid FROM schemas)
), triggers AS MATERIALIZED (
    -- Skip the quota triggers, which the agent may add at any time.
    SELECT * FROM pg_trigger WHERE tgrelid IN (SELECT oid FROM relations) AND tgfoid NOT IN (
        SELECT f.oid FROM pg_proc f JOIN pg_namespace n ON n.oid = f.pronamespace WHERE n.nspname = '_reeve_agent')
), privileges (catalog, object, id, part, acl) AS (
    SELECT 'pg_namespace'::regclass::oid, oid, oid, 'n', coalesce(nspacl, acldefault('n', nspowner)) FROM schemas
    UNION ALL SELECT 'pg_class'::regclass, oid, oid, 'r',
        coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner)) FROM relations
    UNION ALL SELECT 'pg_proc'::regclass, oid, oid, 'f', coalesce(proacl, acldefault('f', proowner)) FROM functions
    UNION ALL SELECT 'pg_type'::regclass, oid, oid, 't', coalesce(typacl, acldefault('T', typowner)) FROM types
    UNION ALL SELECT 'pg_class'::regclass, attrelid, attrelid, attnum::text, attacl FROM pg_attribute
        WHERE attacl IS NOT NULL AND attrelid IN (SELECT oid FROM relations)
    UNION ALL SELECT tableoid, oid, defaclrole, concat(defaclnamespace, defaclobjtype), defaclacl FROM pg_default_acl
), definitions (kind, catalog, id, definition) AS (
    SELECT 'a schema', 'pg_namespace'::regclass::oid, oid, ROW(oid, nspname, nspowner)::text FROM schemas
    UNION ALL SELECT 'a table, view or sequence', 'pg_class'::regclass, oid,
        ROW(oid, relname, relnamespace, relkind, relowner, relpersistence, relreplident,
        relrowsecurity, relforcerowsecurity, reloptions, relpartbound)::text FROM relations
    UNION ALL SELECT 'a table, view or sequence', 'pg_class'::regclass, seqrelid,
        s::text FROM pg_sequence s WHERE seqrelid IN (SELECT oid FROM relations)
    UNION ALL SELECT 'a table, view or sequence', 'pg_class'::regclass, ftrelid, f::text FROM pg_foreign_table f
    -- ALTER COLUMN TYPE with USING rewrites values, even if the type stays the same. It shows as a new OID of the
    -- column's default, or as a new xmin. The OID is preferred, because VACUUM FULL also changes the xmin of a column
    -- that was added with a default.
    UNION ALL SELECT 'a column', 'pg_class'::regclass, attrelid,
        concat_ws(' ', attrelid, attnum, attname, atttypid, atttypmod, attcollation, attnotnull,
        attidentity, attgenerated, attstorage, attstattarget, attoptions, coalesce(d.oid::text, a.xmin::text))
        FROM pg_attribute a LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
        WHERE attnum > 0 AND attrelid IN (SELECT oid FROM relations WHERE relkind <> 'v')
    UNION ALL SELECT 'a partition', 'pg_class'::regclass, inhrelid,
        ROW(inhrelid, inhparent, xmin)::text FROM pg_inherits WHERE inhrelid IN (SELECT oid FROM relations)
    UNION ALL SELECT 'an index', 'pg_class'::regclass, indrelid,
        ROW(relname, relam, reloptions, indrelid, indisunique, indisreplident, indkey, indclass,
        indcollation, indoption,
        -- Remove the source-text positions from expressions, because REINDEX CONCURRENTLY changes them.
        regexp_replace(concat(indexprs, indpred), ':location -?\d+', '', 'g'))::text FROM indexes
    UNION ALL SELECT 'a constraint', 'pg_constraint'::regclass, oid,
        ROW(oid, conname, condeferrable, condeferred, convalidated)::text FROM constraints
    UNION ALL SELECT 'a trigger', 'pg_class'::regclass, tgrelid,
        ROW(oid, tgname, tgenabled, tgfoid, tgtype, tgattr, tgargs, tgqual)::text FROM triggers
    UNION ALL SELECT 'a view or rule', 'pg_class'::regclass, ev_class,
        ROW(ev_class, rulename, ev_type, ev_enabled, is_instead, ev_qual, ev_action)::text
        FROM pg_rewrite WHERE ev_class IN (SELECT oid FROM relations)
    UNION ALL SELECT 'a view or rule', 'pg_class'::regclass, attrelid,
        ROW(attrelid, attnum, attname, atthasdef)::text FROM pg_attribute
        WHERE attrelid IN (SELECT oid FROM relations WHERE relkind = 'v')
    UNION ALL SELECT 'a policy', 'pg_class'::regclass, polrelid,
        p::text FROM pg_policy p WHERE polrelid IN (SELECT oid FROM relations)
    UNION ALL SELECT 'a function', 'pg_proc'::regclass, oid,
        ROW(oid, proname, pronamespace, proowner, prolang, procost, prorows, prosecdef, proleakproof,
        proisstrict, provolatile, proparallel, proargnames, proargdefaults, prosrc, proconfig,
        -- Read prosqlbody through JSON, because PostgreSQL 13 lacks the column.
        CASE WHEN prosrc = '' THEN to_jsonb(f) -> 'prosqlbody' END)::text FROM functions f
    UNION ALL SELECT 'a type', 'pg_type'::regclass, oid,
        ROW(oid, typname, typnamespace, typowner, typnotnull, typdefaultbin)::text FROM types
    UNION ALL SELECT 'a type', 'pg_type'::regclass, enumtypid,
        ROW(oid, xmin)::text FROM pg_enum WHERE enumtypid IN (SELECT oid FROM types)
    UNION ALL SELECT 'an extension', 'pg_extension'::regclass, oid,
        ROW(oid, extnamespace, extversion, extconfig, extcondition)::text FROM pg_extension
    UNION ALL SELECT 'another object', tableoid, oid, o::text FROM pg_operator o WHERE oprnamespace IN (SELECT oid FROM schemas)
    UNION ALL SELECT 'another object', tableoid, oid, o::text FROM pg_opclass o WHERE opcnamespace IN (SELECT oid FROM schemas)
    UNION ALL SELECT 'another object', tableoid, oid, o::text FROM pg_cast o WHERE oid >= 16384
    UNION ALL SELECT 'another object', tableoid, oid,
        o::text FROM pg_collation o WHERE collnamespace IN (SELECT oid FROM schemas)
    UNION ALL SELECT 'another object', tableoid, oid,
        o::text FROM pg_ts_config o WHERE cfgnamespace IN (SELECT oid FROM schemas)
    UNION ALL SELECT 'another object', 'pg_ts_config'::regclass, mapcfg, o::text FROM pg_ts_config_map o
        WHERE mapcfg IN (SELECT oid FROM pg_ts_config WHERE cfgnamespace IN (SELECT oid FROM schemas))
    UNION ALL SELECT 'another object', tableoid, oid, o::text FROM pg_ts_dict o WHERE dictnamespace IN (SELECT oid FROM schemas)
    UNION ALL SELECT 'another object', tableoid, oid,
        o::text FROM pg_statistic_ext o WHERE stxrelid IN (SELECT oid FROM relations)
    UNION ALL SELECT 'another object', tableoid, oid, o::text FROM pg_foreign_server o
    -- Skip the reader role's privileges. The agent grants them whenever the tenant's first personal login is created.
    UNION ALL SELECT 'a privilege', catalog, object, concat_ws(' ', id, part, item) FROM privileges, unnest(acl::text[]) AS item
        WHERE item !~ '^t_[0-9a-f]{12}_read='
    UNION ALL SELECT 'a comment', d.classoid, d.objoid,
        concat_ws(' ', d.classoid, coalesce(i.relname::text, d.objoid::text), d.objsubid, d.description)
        FROM pg_description d LEFT JOIN indexes i ON d.classoid = 'pg_class'::regclass AND i.indexrelid = d.objoid
        WHERE i.relname IS NOT NULL OR (d.classoid, d.objoid) IN (
            SELECT 'pg_namespace'::regclass::oid, oid FROM schemas
            UNION ALL SELECT 'pg_class'::regclass::oid, oid FROM relations
            UNION ALL SELECT 'pg_type'::regclass::oid, oid FROM types
            UNION ALL SELECT 'pg_proc'::regclass::oid, oid FROM functions
            UNION ALL SELECT 'pg_constraint'::regclass::oid, oid FROM constraints
            UNION ALL SELECT 'pg_trigger'::regclass::oid, oid FROM triggers
            UNION ALL SELECT tableoid, oid FROM pg_policy WHERE polrelid IN (SELECT oid FROM relations))
    -- Skip default_transaction_read_only, which an import itself sets on its source.
    UNION ALL SELECT 'a setting of the database', 'pg_database'::regclass, setdatabase,
        setting FROM pg_db_role_setting, unnest(setconfig) AS setting
        WHERE setrole = 0 AND setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database())
            AND NOT starts_with(setting, 'default_transaction_read_only=')
    -- The tenant's own publications. Their tables and schemas are read from pg_depend, which every version has.
    UNION ALL SELECT 'a publication', p.tableoid, p.oid, concat(p::text, ARRAY(
            SELECT objid FROM pg_depend WHERE (refclassid, refobjid) = (p.tableoid, p.oid) ORDER BY 1))
        FROM pg_publication p WHERE pubname !~ '^reeve_(cdc|move)_'
    UNION ALL SELECT 'the publication', 'pg_publication'::regclass, oid,
        ROW(oid, xmin)::text FROM pg_publication WHERE pubname = $1
    UNION ALL SELECT 'the publication', 'pg_class'::regclass, m.prrelid,
        m.oid::text FROM pg_publication_rel m JOIN pg_publication p ON p.oid = m.prpubid
        WHERE p.pubname = $1
)
