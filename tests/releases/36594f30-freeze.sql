-- What release 0.3 ran to freeze a database for a move.
DO $reeve$ BEGIN
    IF to_regnamespace('_reeve_agent') IS NULL THEN
        -- Two features may be the first at once. Tenants cannot lock a catalog that they may not write.
        LOCK TABLE pg_event_trigger IN SHARE UPDATE EXCLUSIVE MODE;
    END IF;
    IF to_regnamespace('_reeve_agent') IS NULL THEN
        CREATE SCHEMA _reeve_agent;
        ALTER EXTENSION plpgsql ADD SCHEMA _reeve_agent;
    ELSIF (SELECT nspowner FROM pg_namespace WHERE nspname = '_reeve_agent') <> current_user::regrole THEN
        RAISE reserved_name USING MESSAGE = 'the schema _reeve_agent is reserved for Reeve; rename yours in a migration';
    END IF;
END $reeve$;
-- Refuses DDL, also in a transaction that asks for READ WRITE and inside functions. So the tables' owner can neither
-- drop nor disable the triggers that call freeze_refuse_write.
CREATE FUNCTION _reeve_agent.freeze_refuse_ddl() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF session_user <> 'ctl_agent' THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'the database is read-only while it moves to another server';
    END IF;
END $$;
CREATE EVENT TRIGGER reeve_freeze ON ddl_command_start EXECUTE FUNCTION _reeve_agent.freeze_refuse_ddl();

CREATE FUNCTION _reeve_agent.freeze_refuse_write() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE read_only_sql_transaction USING MESSAGE = 'the database is read-only while it moves to another server';
END $$;

-- What can change in spite of the triggers: which tables and materialized views exist, and each sequence's value.
CREATE FUNCTION _reeve_agent.freeze_state() RETURNS TABLE (id oid, sequence_value text)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    kind "char";
BEGIN
    FOR id, kind IN SELECT oid, relkind FROM pg_class
        WHERE relkind IN ('r', 'm', 'S') AND relpersistence <> 't' AND oid >= 16384 AND relnamespace <> '_reeve_agent'::regnamespace
    LOOP
        sequence_value := NULL;
        IF kind = 'S' THEN
            EXECUTE format('SELECT ROW(last_value, is_called)::text FROM %s', id::regclass) INTO sequence_value;
        END IF;
        RETURN NEXT;
    END LOOP;
END $$;
-- The state before the dump. Standbys get it too, so a move can be confirmed after a failover.
CREATE TABLE _reeve_agent.freeze_recorded (id oid NOT NULL, sequence_value text);
DO $reeve$ DECLARE one text; BEGIN
            FOR one IN SELECT name FROM (
        SELECT 1, 'EVENT TRIGGER ' || quote_ident(evtname), proname, pronamespace, e.tableoid, e.oid
            FROM pg_event_trigger e JOIN pg_proc f ON f.oid = evtfoid
        UNION ALL SELECT 2, 'FUNCTION ' || oid::regprocedure, proname, pronamespace, tableoid, oid FROM pg_proc
        UNION ALL SELECT 3, 'TABLE ' || oid::regclass, relname, relnamespace, tableoid, oid FROM pg_class WHERE relkind = 'r'
    ) AS objects (rank, name, short_name, schema, class, id)
    WHERE schema = (SELECT oid FROM pg_namespace WHERE nspname = '_reeve_agent' AND nspowner = current_user::regrole) AND starts_with(short_name, 'freeze_')
                AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (class, id, 'e'))
            LOOP
                EXECUTE 'ALTER EXTENSION plpgsql ADD ' || one;
            END LOOP;
        END $reeve$;
DO $reeve$ DECLARE one record; free text; BEGIN
            FOR one IN SELECT c.oid::regclass AS relation, t.tgname FROM pg_class c
                LEFT JOIN pg_trigger t ON t.tgrelid = c.oid AND t.tgfoid = '_reeve_agent.freeze_refuse_write'::regproc
                WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND c.oid >= 16384
                    AND c.relnamespace NOT IN ('pg_catalog'::regnamespace, '_reeve_agent'::regnamespace)
                    AND (t.oid IS NULL OR t.tgenabled NOT IN ('O', 'A'))
            LOOP
                IF one.tgname IS NOT NULL THEN
                    EXECUTE format('ALTER TABLE ONLY %s ENABLE TRIGGER %I', one.relation, one.tgname);
                    CONTINUE;
                END IF;
                free := 'reeve_freeze_refuse_write';
                WHILE EXISTS (SELECT FROM pg_trigger WHERE tgrelid = one.relation AND tgname = free) LOOP
                    free := 'reeve_freeze_refuse_write_' || left(gen_random_uuid()::text, 8);
                END LOOP;
                EXECUTE format('CREATE TRIGGER %I BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON %s
                    FOR EACH STATEMENT EXECUTE FUNCTION _reeve_agent.freeze_refuse_write()', free, one.relation);
            END LOOP;
        END $reeve$;
-- After a crash or a failover, a sequence continues up to 32 values ahead, which would look like a write. This change of
-- nothing writes its exact value to the WAL, discards the values that sessions have cached, and locks it until the commit.
DO $reeve$ DECLARE one record; BEGIN
    FOR one IN SELECT seqrelid::regclass AS name, seqcache FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid
        WHERE relpersistence <> 't'
    LOOP
        EXECUTE format('ALTER SEQUENCE %s CACHE %s', one.name, one.seqcache);
    END LOOP;
END $reeve$;
INSERT INTO _reeve_agent.freeze_recorded SELECT * FROM _reeve_agent.freeze_state();
