-- What release 0.2 created for streams in a tenant's database, besides the publications.
SET LOCAL allow_system_table_mods = on;
CREATE TABLE pg_catalog.reeve_cdc_schema_changes (change text);
SET LOCAL allow_system_table_mods = off;
ALTER EXTENSION plpgsql ADD TABLE pg_catalog.reeve_cdc_schema_changes;

CREATE FUNCTION pg_catalog.reeve_cdc_tables() RETURNS TABLE (id oid, problem text, is_published boolean, description jsonb)
LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
WITH RECURSIVE roots (id, root) AS (
    SELECT oid, oid FROM pg_class WHERE relkind = 'p' AND NOT relispartition
    UNION ALL
    SELECT i.inhrelid, r.root FROM roots r JOIN pg_inherits i ON i.inhparent = r.id
), ancestors (id, ancestor) AS (
    SELECT i.inhrelid, i.inhparent FROM pg_inherits i JOIN pg_class p ON p.oid = i.inhparent WHERE p.relkind IN ('r', 'f')
    UNION
    SELECT a.id, i.inhparent FROM ancestors a JOIN pg_inherits i ON i.inhrelid = a.ancestor
), inherited AS (
    SELECT a.id, jsonb_agg(jsonb_build_object('schema', n.nspname, 'table', p.relname) ORDER BY p.oid) AS inherits
    FROM ancestors a JOIN pg_class p ON p.oid = a.ancestor JOIN pg_namespace n ON n.oid = p.relnamespace GROUP BY a.id
), bases (id, base, modifier) AS (
    SELECT oid, typbasetype, typtypmod FROM pg_type WHERE typtype = 'd'
    UNION ALL
    SELECT b.id, t.typbasetype, t.typtypmod FROM bases b JOIN pg_type t ON t.oid = b.base WHERE t.typtype = 'd'
), domains AS (
    SELECT b.* FROM bases b JOIN pg_type t ON t.oid = b.base WHERE t.typtype <> 'd'
), tables AS (
    SELECT c.oid AS id, n.nspname, c.relname, k.names AS key, a.stored, a.generated,
        (SELECT jsonb_build_object('schema', pn.nspname, 'table', p.relname) FROM roots r JOIN pg_class p ON p.oid = r.root
            JOIN pg_namespace pn ON pn.oid = p.relnamespace WHERE r.id = c.oid) AS root,
        CASE
            WHEN c.relpersistence = 'u' THEN 'it is unlogged'
            WHEN c.relreplident = 'f' AND a.generated IS NOT NULL AND current_setting('server_version_num')::integer >= 180000
                THEN 'it has REPLICA IDENTITY FULL and a generated column'
            WHEN c.relreplident = 'f' THEN NULL
            WHEN c.relreplident = 'n' THEN 'it has REPLICA IDENTITY NOTHING'
            WHEN k.names IS NULL THEN 'it has no primary key'
            WHEN NOT k.indimmediate THEN 'its primary key is deferrable'
            WHEN k.is_generated THEN 'its key has a generated column'
            WHEN NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = c.oid AND conindid = k.indexrelid AND contype IN ('p', 'u'))
                THEN 'its replica identity is a plain unique index; the index of a UNIQUE constraint works'
        END AS problem
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        CROSS JOIN LATERAL (
            SELECT jsonb_agg(jsonb_build_object('number', a.attnum, 'name', a.attname, 'type_id', a.atttypid::bigint,
                    'type', format_type(coalesce(d.base, a.atttypid), coalesce(d.modifier, a.atttypmod)),
                    'is_filled', a.atthasmissing) ORDER BY a.attnum) FILTER (WHERE a.attgenerated = '') AS stored,
                jsonb_agg(a.attname ORDER BY a.attnum) FILTER (WHERE a.attgenerated <> '') AS generated
            FROM pg_attribute a LEFT JOIN domains d ON d.id = a.atttypid
            WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped) a
        LEFT JOIN LATERAL (
            SELECT i.indexrelid, i.indimmediate, jsonb_agg(a.attname ORDER BY a.attnum) AS names,
                bool_or(a.attgenerated <> '') AS is_generated
            FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey[0:i.indnkeyatts - 1])
            WHERE i.indrelid = c.oid AND i.indisvalid
                AND CASE c.relreplident WHEN 'i' THEN i.indisreplident ELSE i.indisprimary END
            GROUP BY i.indexrelid, i.indimmediate) k ON true
    WHERE c.relkind = 'r' AND c.relpersistence <> 't' AND c.oid >= 16384 AND NOT starts_with(n.nspname, 'pg_')
        AND n.nspname NOT IN ('information_schema', '_reeve')
)
SELECT id, problem,
    id IN (SELECT prrelid FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid
        WHERE pubname = 'reeve_cdc_updates') AS is_published,
    jsonb_build_object('id', id::bigint, 'schema', nspname, 'table', relname, 'partition_of', root,
        'inherits', coalesce(inherits, '[]'), 'key', coalesce(key, '[]'), 'columns', coalesce(stored, '[]'),
        'generated', coalesce(generated, '[]'), 'problem', problem) AS description
FROM tables LEFT JOIN inherited USING (id)

$$;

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
    BEGIN
        LOCK TABLE reeve_cdc_schema_changes IN ACCESS SHARE MODE;
    EXCEPTION WHEN undefined_table THEN
        RETURN;
    END;
    GET DIAGNOSTICS statement = PG_CONTEXT;
    statement := lower(concat(current_query(), ' ', statement));

    IF tg_event = 'table_rewrite' THEN
        PERFORM set_config('reeve_cdc.rewritten',
            concat_ws(',', nullif(current_setting('reeve_cdc.rewritten', true), ''), pg_event_trigger_table_rewrite_oid()), false);
        RETURN;
    ELSIF tg_event = 'ddl_command_start' THEN
        PERFORM set_config('reeve_cdc.tables', coalesce(jsonb_object_agg(id, description), '{}')::text, false) FROM reeve_cdc_tables();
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
