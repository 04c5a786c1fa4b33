-- One row for each role, membership and database, and for their privileges and settings. The columns are a description,
-- the names by which a statement can change the object, and a hash of its state.
SELECT 'role ' || rolname, ARRAY[rolname::text], hashtextextended(ROW(oid, rolsuper, rolinherit, rolcreaterole, rolcreatedb,
    rolcanlogin, rolreplication, rolbypassrls, rolconnlimit, rolpassword, extract(epoch FROM rolvaliduntil))::text, 0)
FROM pg_authid
UNION ALL
SELECT format('the membership of %s in %s', m.rolname, g.rolname), ARRAY[m.rolname::text, g.rolname::text], a.admin_option::int::int8
FROM pg_auth_members a JOIN pg_authid m ON m.oid = a.member JOIN pg_authid g ON g.oid = a.roleid
UNION ALL
SELECT 'database ' || datname, ARRAY[datname::text],
    hashtextextended(ROW(oid, datdba, datistemplate, datallowconn, datconnlimit)::text, 0)
FROM pg_database
UNION ALL
SELECT format('the privileges of %s on database %s', coalesce(r.rolname, 'PUBLIC'), d.datname),
    array_remove(ARRAY[d.datname::text, r.rolname::text], NULL), hashtextextended(ROW(p.privilege_type, p.is_grantable)::text, 0)
FROM pg_database d CROSS JOIN LATERAL aclexplode(d.datacl) p LEFT JOIN pg_authid r ON r.oid = p.grantee
UNION ALL
SELECT 'the settings of ' || concat_ws(' in ', coalesce('role ' || r.rolname, 'every role'), 'database ' || d.datname),
    array_remove(ARRAY[coalesce(r.rolname::text, d.datname::text, 'all'), d.datname::text], NULL), hashtextextended(s.setconfig::text, 0)
FROM pg_db_role_setting s LEFT JOIN pg_authid r ON r.oid = s.setrole LEFT JOIN pg_database d ON d.oid = s.setdatabase
