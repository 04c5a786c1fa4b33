-- Lets the tenant's logins refresh materialized views.
--
-- PostgreSQL 17 has the privilege MAINTAIN for that. Before 17 only the owner may refresh, so the logins' group role is
-- made the owner. There are two exceptions, because a refresh would then behave differently. One is a view with a
-- unique index: the group cannot create the temporary tables that CONCURRENTLY needs. The other is a database with
-- row-level security, which would apply to the group. _reeve.refresh_materialized_view works in every case.
-- While old logins share the group role, it gets neither MAINTAIN nor the view.
DO $reeve$
DECLARE
    logins name := {this_tenant};
    matview record;
    has_row_security boolean := EXISTS (SELECT FROM pg_class WHERE relrowsecurity);
    is_shared boolean := to_regrole(logins)::oid IN ($shared_roles);
BEGIN
    FOR matview IN
        SELECT c.oid::regclass AS name, c.relnamespace::regnamespace AS schema, pg_get_userbyid(c.relowner) AS owner,
            EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisunique) AS has_unique_index
        FROM pg_class c WHERE c.relkind = 'm' AND pg_has_role(c.relowner, 'USAGE')
    LOOP
        IF NOT has_table_privilege(logins, matview.name, 'SELECT') THEN
            -- A file has revoked SELECT. Take ownership back too, or the logins could grant SELECT to themselves again.
            IF matview.owner = logins THEN
                EXECUTE format('ALTER MATERIALIZED VIEW %1$s OWNER TO CURRENT_USER; GRANT ALL ON %1$s TO CURRENT_USER', matview.name);
            END IF;
        ELSIF current_setting('server_version_num')::integer >= 170000 THEN
            IF NOT is_shared THEN EXECUTE format('GRANT MAINTAIN ON %s TO %I', matview.name, logins); END IF;
        ELSIF matview.has_unique_index OR has_row_security OR is_shared OR NOT pg_has_role(logins, 'USAGE') THEN
            EXECUTE format('ALTER MATERIALIZED VIEW %s OWNER TO CURRENT_USER', matview.name);
            EXECUTE format('GRANT SELECT ON %s TO %I', matview.name, logins);
        ELSIF matview.owner <> logins THEN
            EXECUTE format('GRANT CREATE ON SCHEMA %s TO %I', matview.schema, logins);
            EXECUTE format('ALTER MATERIALIZED VIEW %s OWNER TO %I', matview.name, logins);
            EXECUTE format('REVOKE CREATE ON SCHEMA %s FROM %I', matview.schema, logins);
        END IF;
    END LOOP;
    IF FOUND THEN
        CREATE OR REPLACE FUNCTION _reeve.refresh_materialized_view(name regclass, concurrent boolean DEFAULT false)
        RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, public, pg_temp AS $function$
        BEGIN
            EXECUTE 'REFRESH MATERIALIZED VIEW ' || CASE WHEN concurrent THEN 'CONCURRENTLY ' ELSE '' END || name::text;
        END $function$;
        REVOKE ALL ON FUNCTION _reeve.refresh_materialized_view FROM PUBLIC;
        EXECUTE format('GRANT EXECUTE ON FUNCTION _reeve.refresh_materialized_view TO %I', logins);
    END IF;
END $reeve$
