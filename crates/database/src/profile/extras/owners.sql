-- The objects whose owner the account cannot act for: that owner, whether it is a superuser, the object, and the
-- statements that give it back. Those that act with their owner's privileges come first.
SELECT rolname::text, rolsuper, concat(i.type, ' ', i.identity),
    format('ALTER %1$s %2$s OWNER TO %3$I' || mending, upper(i.type), i.identity, rolname)
FROM (
    SELECT tableoid, oid, pronamespace, proowner, CASE WHEN prosecdef THEN '; ALTER %1$s %2$s SECURITY DEFINER' ELSE '' END
    FROM pg_proc WHERE oid >= 16384
    UNION ALL SELECT tableoid, oid, relnamespace, relowner, CASE
        WHEN relkind = 'm' THEN '; REFRESH %1$s %2$s'
        WHEN relkind = 'v' AND concat(reloptions) !~ 'security_invoker' THEN '; ALTER %1$s %2$s RESET (security_invoker)'
        ELSE '' END
    FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p', 'S', 'v', 'm')
    UNION ALL SELECT tableoid, oid, typnamespace, typowner, '' FROM pg_type WHERE oid >= 16384 AND typtype IN ('d', 'e', 'r')
    UNION ALL SELECT tableoid, oid, oid, nspowner, '' FROM pg_namespace WHERE oid >= 16384
) AS o (class, id, schema, owner, mending)
    JOIN pg_roles r ON r.oid = owner JOIN pg_namespace n ON n.oid = schema, pg_identify_object(class, id, 0) i
WHERE rolname !~ '^(t_[0-9a-f]{12}|ctl_|pg_)' AND nspname !~ '^pg_(toast_)?temp_'
    AND NOT (pg_has_role(owner, 'USAGE') AND pg_has_role(owner,
        CASE WHEN current_setting('server_version_num')::integer >= 160000 THEN 'SET' ELSE 'MEMBER' END))
    -- These come with an extension or another object, or are the sequence of a table's column.
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, objsubid) = (class, id, 0)
        AND (deptype IN ('e', 'i') OR deptype = 'a' AND refobjsubid > 0))
ORDER BY mending = '', 3
