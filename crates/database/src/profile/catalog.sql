-- What the shared catalogs say about the database $1, as the JSON of a profile. Runs in any database. Leaves out the
-- settings of Reeve's own roles.
SELECT json_build_object(
    'encoding', pg_encoding_to_char(d.encoding), 'comment', shobj_description(d.oid, 'pg_database'),
    'connection_limit', d.datconnlimit, 'collate', d.datcollate, 'ctype', d.datctype, 'locale_provider', d.datlocprovider,
    'locale', coalesce(j ->> 'datlocale', j ->> 'daticulocale'), 'icu_rules', j ->> 'daticurules',
    'settings', ARRAY(
        SELECT json_build_object('role', r.rolname, 'name', n.name, 'value', substr(one, strpos(one, '=') + 1),
            'is_unprivileged', lower(n.name) IN (SELECT lower(name) FROM pg_settings WHERE context = 'user' UNION SELECT 'role'),
            'is_granted', has_parameter_privilege(n.name, 'SET'))
        FROM pg_db_role_setting s LEFT JOIN pg_roles r ON r.oid = s.setrole,
            unnest(s.setconfig) AS one, split_part(one, '=', 1) AS n (name)
        WHERE s.setdatabase = d.oid AND (s.setrole = 0 OR r.rolname !~ '^(t_[0-9a-f]{12}(_|$)|ctl_)')))::text
FROM pg_database d, to_jsonb(d) AS j WHERE d.datname = $1
