-- The relations of old logins that the session's role cannot read, and those that could not be restored without them.
-- The tenant's own tables and the former owners' are never listed.
WITH RECURSIVE others AS MATERIALIZED (
    SELECT c.oid, relkind, relnamespace FROM pg_class c
    WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'S') AND relpersistence <> 't' AND NOT pg_has_role(relowner, 'USAGE')
        AND relowner NOT IN (SELECT member FROM pg_auth_members WHERE roleid = (SELECT to_regrole({this_tenant} || '_ddl')::oid))
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))
), needs (id, needed) AS (
    SELECT coalesce(r.ev_class, a.adrelid, k.conrelid, d.objid), d.refobjid FROM pg_depend d
        LEFT JOIN pg_rewrite r ON (r.tableoid, r.oid) = (d.classid, d.objid)
        LEFT JOIN pg_attrdef a ON (a.tableoid, a.oid) = (d.classid, d.objid)
        LEFT JOIN pg_constraint k ON (k.tableoid, k.oid) = (d.classid, d.objid)
    WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid IN (SELECT oid FROM others)
    -- The table of an identity column.
    UNION ALL SELECT refobjid, objid FROM pg_depend
    WHERE (classid, refclassid, deptype) = ('pg_class'::regclass, 'pg_class'::regclass, 'i') AND objid IN (SELECT oid FROM others)
), left_out (id) AS (
    SELECT oid FROM others WHERE relkind <> 'v'
        AND NOT (has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT') AND NOT row_security_active(oid))
    UNION SELECT n.id FROM left_out l JOIN needs n ON n.needed = l.id WHERE n.id IN (SELECT oid FROM others)
)
SELECT c.oid::bigint, n.nspname::text, c.relname::text
FROM left_out JOIN pg_class c ON c.oid = id JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY 2, 3
