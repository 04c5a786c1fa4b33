-- Sets the default privileges that the channel asks for, and records its options in the comment on schema _reeve.
DO $reeve$
DECLARE
    app text := {this_tenant};
    wanted jsonb := $wanted;
    state jsonb := $state;
    is_stated boolean := wanted ->> 'grants' = 'stated';
    one record;
BEGIN
    -- Keep the reader option once it is set. Grants and policies may still name the reader after the role map no longer
    -- does.
    IF state -> 'reader' = 'true' THEN wanted := wanted || '{"reader": true}'; END IF;
    IF state @> wanted THEN RETURN; END IF;
    IF wanted ? 'had_policies' AND state ? 'had_policies' THEN
        wanted := wanted || jsonb_build_object('had_policies', state -> 'had_policies');
    END IF;
    IF state IS NULL THEN
        -- No options are recorded: the database is new, imported, or from a release that granted everything after each
        -- file.
        FOR one IN SELECT target, string_agg(privilege, ', ') AS privileges FROM ($missing) AS m
            WHERE pg_has_role(owner, 'USAGE') GROUP BY target
        LOOP
            EXECUTE format('GRANT %s ON %s TO %I', one.privileges, one.target, app);
        END LOOP;
    END IF;
    FOR one IN SELECT * FROM (VALUES ('TABLES', 'SELECT, INSERT, UPDATE, DELETE'), ('SEQUENCES', 'ALL'),
        ('FUNCTIONS', 'EXECUTE'), ('TYPES', 'USAGE'), ('SCHEMAS', 'USAGE')) AS usual (kind, privileges)
        WHERE is_stated IS DISTINCT FROM (state ->> 'grants' = 'stated')
    LOOP
        IF state IS NULL AND one.kind NOT IN ('TYPES', 'SCHEMAS') AND to_regnamespace('public') IS NOT NULL THEN
            EXECUTE format('ALTER DEFAULT PRIVILEGES IN SCHEMA public REVOKE ALL ON %s FROM %I', one.kind, app);
        END IF;
        EXECUTE format('ALTER DEFAULT PRIVILEGES '
            || CASE WHEN is_stated THEN 'REVOKE %s ON %s FROM %I' ELSE 'GRANT %s ON %s TO %I' END, one.privileges, one.kind, app);
        IF one.kind = 'FUNCTIONS' AND is_stated THEN
            -- Restore PostgreSQL's own default, which files with explicit grants assume.
            ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON FUNCTIONS TO PUBLIC;
        ELSIF one.kind = 'FUNCTIONS' AND to_regrole(app || '_former') IS NULL THEN
            -- An adopted database keeps that default, on which its other roles may rely.
            ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;
        END IF;
    END LOOP;
    -- after.sql mirrors only the owner's revocations that are not yet in owner_lacks. With default grants, list the
    -- existing ones here, so that the application keeps those privileges until an operator chooses the channel's
    -- grants.
    EXECUTE format('COMMENT ON SCHEMA _reeve IS %L', wanted || jsonb_build_object('owner_lacks', CASE
        WHEN state -> 'grants' = wanted -> 'grants' THEN state -> 'owner_lacks'
        WHEN wanted ->> 'grants' = 'default' THEN to_jsonb(ARRAY($owner_lacks))
        ELSE '[]' END));
END $reeve$
