-- The functions with which a pooler looks up passwords. They need their owner's privileges, so they keep that owner.
SELECT oid, pronamespace,
    has_function_privilege('public', oid, 'EXECUTE') AND has_schema_privilege('public', pronamespace, 'USAGE') AS is_open
FROM pg_proc
WHERE oid >= 16384 AND prosecdef AND concat(prosrc, pg_get_function_sqlbody(oid)) ~* '[[:<:]]pg_(shadow|authid)[[:>:]]'
    AND (has_any_column_privilege(proowner, 'pg_catalog.pg_shadow', 'SELECT')
        OR has_any_column_privilege(proowner, 'pg_catalog.pg_authid', 'SELECT'))
