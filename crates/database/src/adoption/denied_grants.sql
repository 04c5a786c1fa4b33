-- For each grant in $1, the result of old_grants.sql, that this database denies: its description, and the statements
-- that take it back. If this database allows some of a table's columns, the grant is narrowed to those.
SELECT format('%s ON %s FROM %s', what, relation, whom),
    format('REVOKE %s ON %s FROM %s CASCADE', what, relation, whom)
        || CASE WHEN of_column IS NULL AND allowed IS NOT NULL
            THEN format('; GRANT %s (%s) ON %s TO %s', privilege, allowed, relation, whom) ELSE '' END
FROM json_to_recordset($1::text::json) AS t (relation text, columns text[], grants json)
    JOIN pg_class c ON c.oid::regclass::text = relation AND c.relkind IN ('r', 'p', 'v', 'm'),
    json_to_recordset(grants) AS g (grantee name, privilege text, of_column text),
    concat(privilege, ' (' || quote_ident(of_column) || ')') AS what, quote_ident(grantee) AS whom,
    LATERAL (SELECT string_agg(quote_ident(attname), ', ') FILTER (WHERE is_allowed),
            bool_or(attname = of_column AND NOT is_allowed)
        FROM pg_attribute, has_column_privilege(grantee, attrelid, attnum,
            CASE WHEN privilege IN ('SELECT', 'INSERT', 'UPDATE', 'REFERENCES') THEN privilege END) AS is_allowed
        WHERE attrelid = c.oid AND attname::text = ANY (columns)) AS a (allowed, is_column_denied)
WHERE NOT has_table_privilege(grantee, c.oid, privilege) AND (of_column IS NULL OR is_column_denied)
ORDER BY 1
