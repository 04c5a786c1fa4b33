-- The tenant's roles that an old login has joined in place of a mapped role. An automatic grant would reach that login.
SELECT roleid FROM (SELECT {this_tenant}) AS tenant (id), pg_auth_members
WHERE to_regrole(id || '_former') IS NOT NULL AND roleid IN (to_regrole(id)::oid, to_regrole(id || '_read')::oid)
    AND NOT starts_with(pg_get_userbyid(member), id) AND NOT pg_has_role(member, to_regrole(id || '_ddl')::oid, 'MEMBER')
