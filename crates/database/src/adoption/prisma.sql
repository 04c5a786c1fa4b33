-- Lets Prisma run each file as the owner of the history table, which owns the tenant's other tables too. Prisma
-- adds the file's row before it runs the file, and updates the row afterwards.
CREATE OR REPLACE FUNCTION _reeve.act_as_owner() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $reeve$
BEGIN
    IF TG_OP = 'UPDATE' THEN
        IF current_setting('reeve.acts_as_owner', true) = 'on' THEN
            RESET ROLE;
            PERFORM set_config('reeve.acts_as_owner', 'off', false);
        END IF;
    ELSIF NEW.finished_at IS NULL THEN
        -- A login with more privileges than those of an owner may need them for the file, so it keeps its role.
        PERFORM set_config('reeve.acts_as_owner', 'on', false), set_config('role', pg_get_userbyid(c.relowner), false)
        FROM pg_class c, pg_roles r
        WHERE c.oid = TG_RELID AND r.rolname = current_user AND r.rolname !~ '^t_[0-9a-f]{12}'
            AND NOT (r.rolsuper OR r.rolcreaterole OR r.rolbypassrls)
            AND c.relowner IN (SELECT roleid FROM pg_auth_members WHERE member = r.oid)
            AND NOT EXISTS (SELECT FROM pg_auth_members WHERE member = r.oid AND pg_get_userbyid(roleid) !~ '^t_[0-9a-f]{12}')
            AND NOT EXISTS (SELECT FROM pg_publication WHERE pubowner = r.oid)
            AND NOT EXISTS (SELECT FROM pg_tablespace t
                WHERE has_tablespace_privilege(r.oid, t.oid, 'CREATE') AND NOT has_tablespace_privilege(c.relowner, t.oid, 'CREATE'))
            AND NOT EXISTS (SELECT FROM pg_parameter_acl
                WHERE has_parameter_privilege(r.oid, parname, 'SET') AND NOT has_parameter_privilege(c.relowner, parname, 'SET'));
    END IF;
    RETURN NULL;
END $reeve$;
CREATE OR REPLACE TRIGGER reeve_act_as_owner AFTER INSERT OR UPDATE ON $history
    FOR EACH ROW EXECUTE FUNCTION _reeve.act_as_owner()
