-- The functions of `install.sql`. This script also replaces those of an earlier release.

-- Each column's number, and the table and the name by which masking rules know it.
CREATE OR REPLACE FUNCTION _reeve_agent.cdc_names(description jsonb) RETURNS SETOF jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT jsonb_build_array(one -> 'number', concat(root ->> 'schema', '.', root ->> 'table'), one -> 'name')
    FROM jsonb_array_elements(description -> 'columns') AS one, coalesce(nullif(description -> 'partition_of', 'null'), description) AS root
$$;

-- Returns whether the table's description has changed.
CREATE OR REPLACE FUNCTION _reeve_agent.cdc_follow(relation oid, is_rewritten boolean) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off SET enable_seqscan = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    earlier record;
    later record;
    is_changed boolean;
    former jsonb[];
    message tid;
BEGIN
    SELECT * INTO earlier FROM _reeve_agent.cdc_tables WHERE id = relation;
    SELECT * INTO later FROM ({tables}) AS described WHERE id = relation;
    IF later.has_rows AND later.is_published <> (later.description ->> 'problem' IS NULL) THEN
        EXECUTE format('ALTER PUBLICATION reeve_cdc_updates %s TABLE ONLY %s',
            CASE WHEN later.is_published THEN 'DROP' ELSE 'ADD' END, relation::regclass);
    END IF;

    is_changed := (earlier.ancestors, earlier.description) IS DISTINCT FROM (later.ancestors, later.description);
    former := coalesce(earlier.former_names, '{}');
    IF is_changed AND later.id IS NULL THEN
        DELETE FROM _reeve_agent.cdc_tables WHERE id = relation;
    ELSIF is_changed THEN
        IF earlier.id IS NOT NULL THEN
            former := ARRAY(SELECT unnest(former) UNION (
                SELECT * FROM _reeve_agent.cdc_names(earlier.description) EXCEPT SELECT * FROM _reeve_agent.cdc_names(later.description)));
        END IF;
        INSERT INTO _reeve_agent.cdc_tables VALUES (relation, later.ancestors, later.description, former)
        ON CONFLICT (id) DO UPDATE SET ancestors = excluded.ancestors, description = excluded.description, former_names = former;
    END IF;
    IF (is_changed OR is_rewritten) AND coalesce(later.description, earlier.description) -> 'has_rows' = 'true' THEN
        INSERT INTO _reeve_agent.cdc_schema_changes
        VALUES (jsonb_build_object('before', earlier.description, 'after', later.description, 'is_rewritten', is_rewritten,
            'former_names', former, 'is_empty', coalesce(pg_relation_size(later.id) = 0, false))::text)
        RETURNING ctid INTO message;
        DELETE FROM _reeve_agent.cdc_schema_changes WHERE ctid = message;
    END IF;
    RETURN is_changed;
END $$;

-- The tables that hold values of these types, also inside arrays, domains, ranges and composite types.
CREATE OR REPLACE FUNCTION _reeve_agent.cdc_users_of(types oid[]) RETURNS oid[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN RETURN (
    WITH RECURSIVE users (type, relation) AS (
        SELECT unnest(types), NULL::oid
        UNION
        SELECT coalesce(c.reltype, d.objid), c.oid
        FROM users u JOIN pg_depend d ON d.refclassid = 'pg_type'::regclass AND d.refobjid = u.type
            LEFT JOIN pg_class c ON d.classid = 'pg_class'::regclass AND c.oid = d.objid
        WHERE d.classid = 'pg_type'::regclass OR c.reltype <> 0
    )
    SELECT ARRAY(SELECT relation FROM users WHERE relation IS NOT NULL));
END $$;

CREATE OR REPLACE FUNCTION _reeve_agent.cdc_follow_ddl() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    statement text;
    one oid;
    is_changed boolean;
    touched oid[];
    rewritten oid[];
    retyped oid[];
BEGIN
    IF tg_tag !~ '^(CREATE (TABLE|FOREIGN TABLE|SCHEMA|EXTENSION)|SELECT INTO|ALTER|DROP)' OR tg_tag ~ 'PUBLICATION' THEN
        RETURN;
    END IF;
    IF tg_event = 'ddl_command_start' OR tg_tag IN ('ALTER TYPE', 'ALTER EXTENSION') THEN
        -- The statement may be inside a function.
        GET DIAGNOSTICS statement = PG_CONTEXT;
        statement := concat(current_query(), ' ', statement);
        IF tg_event = 'ddl_command_start' AND lower(statement COLLATE "C") NOT LIKE ALL ('{%unlogged%,%expression%}') THEN
            RETURN;
        END IF;
        statement := lower(statement);
    END IF;
    -- Keeps the last stream's removal from dropping these objects in the middle of a migration.
    BEGIN
        LOCK TABLE _reeve_agent.cdc_schema_changes IN ACCESS SHARE MODE;
    EXCEPTION WHEN undefined_table OR invalid_schema_name THEN
        RETURN;
    END;

    -- What the earlier events of this statement found. The settings outlive a transaction, because statements with
    -- CONCURRENTLY commit on their way. Those also refuse to start in a transaction that has written.
    touched := coalesce(nullif(current_setting('reeve_cdc.unpublished_tables', true), ''), '{}');
    rewritten := coalesce(nullif(current_setting('reeve_cdc.rewritten_tables', true), ''), '{}');
    IF tg_event = 'table_rewrite' THEN
        PERFORM set_config('reeve_cdc.rewritten_tables', (rewritten || pg_event_trigger_table_rewrite_oid())::text, false);
        RETURN;
    ELSIF tg_event = 'ddl_command_start' THEN
        -- PostgreSQL refuses SET UNLOGGED, and SET EXPRESSION for a virtual column, in a table that a publication lists. It
        -- does not say yet which table it is.
        IF statement ~ '\mset\M[^;]*\m(unlogged|expression)\M' AND statement !~ 'detach\s+partition[^;]*concurrently' THEN
            FOR one IN SELECT c.oid FROM pg_publication_rel m JOIN pg_publication p ON p.oid = m.prpubid JOIN pg_class c ON c.oid = m.prrelid
                WHERE p.pubname = 'reeve_cdc_updates' AND strpos(statement, lower(replace(c.relname, '"', '""') COLLATE "default")) > 0
            LOOP
                EXECUTE format('ALTER PUBLICATION reeve_cdc_updates DROP TABLE ONLY %s', one::regclass);
                touched := touched || one;
            END LOOP;
            PERFORM set_config('reeve_cdc.unpublished_tables', touched::text, false);
        END IF;
        RETURN;
    ELSIF tg_event = 'sql_drop' THEN
        touched := touched || ARRAY(
            SELECT CASE WHEN object_type <> 'table constraint' THEN objid ELSE (
                SELECT c.oid FROM pg_class c WHERE c.relname = address_names[2]::name
                    AND c.relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = address_names[1]::name)) END
            FROM pg_event_trigger_dropped_objects()
            WHERE object_type IN ('table', 'foreign table', 'table column', 'table constraint') AND NOT is_temporary);
    ELSIF tg_tag = 'ALTER SCHEMA' OR tg_tag = 'ALTER EXTENSION' AND statement ~ '\mset\s+schema\M' THEN
        -- The names of types and parents can change in any table.
        touched := touched || ARRAY(SELECT id FROM ({tables}) AS described WHERE description IS DISTINCT FROM
            (SELECT known.description FROM _reeve_agent.cdc_tables known WHERE known.id = described.id));
    ELSIF tg_tag = 'ALTER TYPE' THEN
        retyped := _reeve_agent.cdc_users_of(ARRAY(
            SELECT coalesce((SELECT reltype FROM pg_class WHERE classid = 'pg_class'::regclass AND oid = objid), objid)
            FROM pg_event_trigger_ddl_commands()));
        touched := touched || retyped;
        -- Renaming an enum's value, or changing a composite type, changes values without touching a row.
        IF statement ~ '\m(rename\s+value|attribute)\M' THEN
            rewritten := rewritten || retyped;
        END IF;
    ELSE
        touched := touched || ARRAY(SELECT objid FROM pg_event_trigger_ddl_commands()
            WHERE classid = 'pg_class'::regclass AND object_type ~ 'table');
    END IF;
    PERFORM set_config('reeve_cdc.unpublished_tables', '', false), set_config('reeve_cdc.rewritten_tables', '', false);

    FOR one IN SELECT DISTINCT id FROM unnest(touched || rewritten) AS id WHERE id IS NOT NULL ORDER BY id LOOP
        is_changed := _reeve_agent.cdc_follow(one, one = ANY (rewritten));
        -- A table is also a composite type.
        IF is_changed AND tg_tag = 'ALTER TABLE' THEN
            PERFORM _reeve_agent.cdc_follow(id, true)
            FROM unnest(_reeve_agent.cdc_users_of(ARRAY(SELECT reltype FROM pg_class WHERE oid = one))) AS id;
        END IF;
        CONTINUE WHEN NOT coalesce((SELECT relhassubclass FROM pg_class WHERE oid = one), false);
        -- A parent that is as before has at most gained or lost a child.
        PERFORM _reeve_agent.cdc_follow(id, false) FROM (
            WITH RECURSIVE children (id) AS (
                SELECT inhrelid FROM pg_inherits WHERE inhparent = one
                UNION
                SELECT inhrelid FROM children JOIN pg_inherits ON inhparent = id
            )
            SELECT id FROM (TABLE children UNION ALL SELECT id FROM _reeve_agent.cdc_tables WHERE one = ANY (ancestors)) AS listed
            WHERE id <> ALL (rewritten) GROUP BY id HAVING is_changed OR count(*) = 1 ORDER BY id) AS affected;
    END LOOP;
END $$
