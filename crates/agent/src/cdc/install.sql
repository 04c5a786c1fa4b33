-- PostgreSQL rejects UPDATE and DELETE on a table without a replica identity if one of its publications publishes them.
-- So one publication has the inserts and truncates of all tables. The other has updates and deletes, and event triggers
-- add and remove its tables in the transaction that changes them.
--
-- pg_dump leaves out what is in pg_catalog, and the members of an extension. None of this runs a tenant's code.
CREATE PUBLICATION reeve_cdc_inserts FOR ALL TABLES WITH (publish = 'insert, truncate');
CREATE PUBLICATION reeve_cdc_updates WITH (publish = 'update, delete');
-- Unlike the superuser's objects, those of this role are listed in pg_shdepend.
ALTER PUBLICATION reeve_cdc_updates OWNER TO ctl_owner;

-- A row here reaches the streams in commit order. Any login could forge a logical decoding message instead.
SET LOCAL allow_system_table_mods = on;
CREATE TABLE pg_catalog.reeve_cdc_schema_changes (change text);
SET LOCAL allow_system_table_mods = off;
ALTER EXTENSION plpgsql ADD TABLE pg_catalog.reeve_cdc_schema_changes;

CREATE FUNCTION pg_catalog.reeve_cdc_tables() RETURNS TABLE (id oid, problem text, is_published boolean, description jsonb)
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
{tables}
$$;

-- Adds a table to the publication of updates, or removes it. The table may have changed before the lock was granted.
CREATE FUNCTION pg_catalog.reeve_cdc_publish(relation oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    action text;
BEGIN
    EXECUTE format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', relation::regclass);
    SELECT CASE WHEN is_published THEN 'DROP' ELSE 'ADD' END INTO action FROM reeve_cdc_tables()
    WHERE id = relation AND is_published <> (problem IS NULL);
    IF FOUND THEN
        EXECUTE format('ALTER PUBLICATION reeve_cdc_updates %s TABLE ONLY %s', action, relation::regclass);
    END IF;
END $$;

CREATE FUNCTION pg_catalog.reeve_cdc_follow_ddl() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    statement text;
    one record;
    earlier jsonb;
    later jsonb;
    rewritten oid[];
    misplaced oid[];
BEGIN
    IF tg_tag !~ '^(CREATE (TABLE|SCHEMA|EXTENSION)|SELECT INTO|ALTER|DROP)' OR tg_tag ~ 'PUBLICATION' THEN
        RETURN;
    END IF;
    -- Keeps the last stream's removal from dropping these objects in the middle of a migration.
    BEGIN
        LOCK TABLE reeve_cdc_schema_changes IN ACCESS SHARE MODE;
    EXCEPTION WHEN undefined_table THEN
        RETURN;
    END;
    -- The statement may be inside a function.
    GET DIAGNOSTICS statement = PG_CONTEXT;
    statement := lower(concat(current_query(), ' ', statement));

    -- The settings outlive a transaction, because statements with CONCURRENTLY commit on their way. Those also refuse
    -- to start in a transaction that has written.
    IF tg_event = 'table_rewrite' THEN
        PERFORM set_config('reeve_cdc.rewritten',
            concat_ws(',', nullif(current_setting('reeve_cdc.rewritten', true), ''), pg_event_trigger_table_rewrite_oid()), false);
        RETURN;
    ELSIF tg_event = 'ddl_command_start' THEN
        PERFORM set_config('reeve_cdc.tables', coalesce(jsonb_object_agg(id, description), '{}')::text, false) FROM reeve_cdc_tables();
        -- PostgreSQL refuses SET UNLOGGED for a table that a publication lists, and does not say yet which table it is.
        IF tg_tag = 'ALTER TABLE' AND statement ~ '\munlogged\M' AND statement !~ 'detach\s+partition[^;]*concurrently' THEN
            FOR one IN SELECT id FROM reeve_cdc_tables()
                WHERE is_published AND strpos(statement, lower(replace(description ->> 'table', '"', '""'))) > 0
            LOOP
                EXECUTE format('ALTER PUBLICATION reeve_cdc_updates DROP TABLE ONLY %s', one.id::regclass);
            END LOOP;
        END IF;
        RETURN;
    END IF;

    earlier := nullif(current_setting('reeve_cdc.tables', true), '');
    rewritten := string_to_array(coalesce(current_setting('reeve_cdc.rewritten', true), ''), ',');
    SELECT coalesce(jsonb_object_agg(id, description), '{}'), array_agg(id) FILTER (WHERE is_published <> (problem IS NULL))
    INTO later, misplaced FROM reeve_cdc_tables();
    PERFORM reeve_cdc_publish(id) FROM unnest(misplaced) AS id;
    -- Renaming an enum's value, or changing a composite type, changes values without touching a row.
    IF tg_tag = 'ALTER TYPE' AND statement ~ '\m(rename\s+value|attribute)\M' THEN
        rewritten := rewritten || ARRAY(SELECT attrelid FROM pg_attribute WHERE atttypid >= 16384 AND attnum > 0);
    END IF;
    INSERT INTO reeve_cdc_schema_changes
    SELECT jsonb_build_object('before', b.value, 'after', a.value, 'is_rewritten', key::oid = ANY (rewritten),
        'is_empty', coalesce(pg_relation_size(key::oid) = 0, false))::text
    FROM jsonb_each(coalesce(earlier, later)) b FULL JOIN jsonb_each(later) a USING (key)
    WHERE a.value IS DISTINCT FROM b.value OR key::oid = ANY (rewritten)
    ORDER BY key::oid;
    DELETE FROM reeve_cdc_schema_changes;
    -- For the statement that this one is nested in.
    PERFORM set_config('reeve_cdc.tables', later::text, false), set_config('reeve_cdc.rewritten', '', false);
END $$;

CREATE EVENT TRIGGER reeve_cdc_start ON ddl_command_start EXECUTE FUNCTION pg_catalog.reeve_cdc_follow_ddl();
CREATE EVENT TRIGGER reeve_cdc_rewrite ON table_rewrite EXECUTE FUNCTION pg_catalog.reeve_cdc_follow_ddl();
CREATE EVENT TRIGGER reeve_cdc_end ON ddl_command_end EXECUTE FUNCTION pg_catalog.reeve_cdc_follow_ddl();
ALTER EVENT TRIGGER reeve_cdc_start ENABLE ALWAYS;
ALTER EVENT TRIGGER reeve_cdc_rewrite ENABLE ALWAYS;
ALTER EVENT TRIGGER reeve_cdc_end ENABLE ALWAYS;
ALTER EXTENSION plpgsql ADD EVENT TRIGGER reeve_cdc_start;
ALTER EXTENSION plpgsql ADD EVENT TRIGGER reeve_cdc_rewrite;
ALTER EXTENSION plpgsql ADD EVENT TRIGGER reeve_cdc_end
