-- Runs after a migration file, and adjusts the privileges that default privileges cannot express. It never grants what
-- a file has revoked.
DO $reeve$
DECLARE
    app text := {this_tenant};
    state jsonb := $state;
    is_automatic boolean := state ->> 'grants' <> 'stated';
    lacked text[] := ARRAY(SELECT jsonb_array_elements_text(state -> 'owner_lacks'));
    lacks text[] := ARRAY($owner_lacks);
    had_policies jsonb;
    change text;
BEGIN
    -- Files written for a single database role restrict the application by revoking from CURRENT_USER. Mirror such
    -- changes of the owner role's privileges on the application's role.
    IF is_automatic AND NOT (lacks @> lacked AND lacks <@ lacked) THEN
        FOREACH change IN ARRAY lacks || lacked LOOP
            BEGIN
                IF change <> ALL (lacked) THEN EXECUTE format('REVOKE %s FROM %I', change, app); END IF;
                IF change <> ALL (lacks) THEN EXECUTE format('GRANT %s TO %I', change, app); END IF;
            EXCEPTION WHEN undefined_table OR undefined_function OR undefined_object OR invalid_schema_name THEN
                -- The object was dropped or renamed.
            END;
        END LOOP;
        state := state || jsonb_build_object('owner_lacks', lacks);
        EXECUTE format('COMMENT ON SCHEMA _reeve IS %L', state);
    END IF;
    IF is_automatic AND lacks <> '{}' THEN
        FOR change IN SELECT format('GRANT %s (%I) ON %s TO %I', a.privilege_type, attname, attrelid::regclass, app)
            FROM pg_attribute, aclexplode(attacl) AS a
            WHERE attrelid >= 16384 AND NOT attisdropped AND a.grantee = current_user::regrole
                AND NOT has_column_privilege(app, attrelid, attnum, a.privilege_type)
        LOOP EXECUTE change; END LOOP;
    END IF;

    FOR change IN
        -- The application may only read the migration history tables. In an adopted database, old logins share its
        -- role, so it reads the tool's table only if it could before.
        SELECT format('REVOKE ALL ON %1$s FROM %2$I; GRANT SELECT ON %1$s TO %2$I; GRANT USAGE ON SCHEMA %3$s TO %2$I',
            c.oid::regclass, app, c.relnamespace::regnamespace)
        FROM pg_class c
        WHERE c.oid >= 16384 AND c.relkind = 'r' AND c.relowner = current_user::regrole
            AND (c.relnamespace = '_reeve'::regnamespace OR c.oid = ANY ($history))
            AND (has_table_privilege(app, c.oid, 'INSERT, UPDATE, DELETE, TRUNCATE') OR NOT has_table_privilege(app, c.oid, 'SELECT')
                AND (c.relnamespace = '_reeve'::regnamespace OR to_regrole(app || '_former') IS NULL))
        UNION ALL
        -- In an adopted database, PUBLIC may call new functions. A read-only login must not call one that can write as
        -- the owner, so the application and the old logins take PUBLIC's place.
        SELECT format('GRANT EXECUTE ON ROUTINE %1$s TO %2$I, %3$I; REVOKE EXECUTE ON ROUTINE %1$s FROM PUBLIC',
            oid::regprocedure, app || '_former', app)
        FROM pg_proc
        WHERE to_regrole(app || '_former') IS NOT NULL AND oid >= 16384 AND proowner = current_user::regrole AND prosecdef
            AND provolatile = 'v' AND prorettype <> 'trigger'::regtype AND has_function_privilege('public', oid, 'EXECUTE')
        UNION ALL
        -- Only migrations create objects.
        SELECT format('REVOKE CREATE ON SCHEMA %I FROM %s CASCADE', nspname, a.grantee::regrole)
        FROM pg_namespace, aclexplode(nspacl) AS a
        WHERE state -> 'roles' = 'true' AND nspowner = current_user::regrole AND a.privilege_type = 'CREATE'
            AND pg_get_userbyid(a.grantee) IN (app, app || '_read')
    LOOP EXECUTE change; END LOOP;

    -- Remember the tables that have had a policy, so that dropping the last one does not open the rows that it hid.
    IF state -> 'all_rows' = 'true' THEN
        SELECT coalesce(jsonb_agg(name ORDER BY name), '[]') INTO had_policies
        FROM pg_class c, CAST(c.oid::regclass AS text) AS name
        WHERE c.relrowsecurity AND (c.oid IN (SELECT polrelid FROM pg_policy WHERE polname <> 'reeve_all_rows')
            OR name IN (SELECT jsonb_array_elements_text(state -> 'had_policies')));
        IF had_policies IS DISTINCT FROM state -> 'had_policies' THEN
            EXECUTE format('COMMENT ON SCHEMA _reeve IS %L', state || jsonb_build_object('had_policies', had_policies));
        END IF;
    END IF;
    IF state -> 'all_rows' = 'true' OR EXISTS (SELECT FROM pg_policy WHERE polname = 'reeve_all_rows') THEN
        FOR change IN SELECT statement FROM ($all_rows) AS changes LOOP EXECUTE change; END LOOP;
    END IF;
END $reeve$
