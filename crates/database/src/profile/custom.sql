-- Which of the names $1, and of those that the catalogs have for the whole server, belong to no extension.
SELECT DISTINCT lower(name) FROM (
    SELECT unnest($1::text[])
    UNION ALL SELECT split_part(one, '=', 1) FROM pg_db_role_setting, unnest(setconfig) AS one
        WHERE setdatabase = 0 AND setrole = 0
    UNION ALL SELECT parname FROM pg_parameter_acl) AS known (name)
WHERE strpos(name, '.') > 0 AND lower(split_part(name, '.', 1)) NOT IN (
    SELECT lower(e.name) FROM pg_available_extensions e
    UNION ALL SELECT lower(split_part(s.name, '.', 1)) FROM pg_settings s WHERE strpos(s.name, '.') > 0)
ORDER BY 1
